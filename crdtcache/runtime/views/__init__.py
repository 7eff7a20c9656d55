"""The cluster as each role sees it. A follower asks the `replica_view` of its upstream."""
