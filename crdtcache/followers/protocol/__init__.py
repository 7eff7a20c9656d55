"""The protocol that keeps a worker's small cache (a follower) consistent with one replica (its upstream).

It is pure, like `core`: no clock, no socket and no thread.

A follower has an origin, a hybrid clock, a cache of the entries that it uses, and a queue of its writes. It is not a
member: it has no context, digest or gossip. One ordered stream connects it to the upstream, which tracks the keys that
it caches.

The rules are under "Followers" in `core/RULES.md`.

- In the follower: `follower` reads and writes, with its `near_cache`.
  `write_queue` keeps its writes, `lost_writes` those that no wait may confirm, and `calls` its open requests.
  `stream_and_lease` talks to the upstream, and `hidden_values` hides the old values of a new one.
- In the replica: `upstream` answers, with the records of `served_followers` and their `lent_origins`. `apply_writes`
  hands their writes to `core.follower_relay`, and `barrier` waits until no follower shows an old value. `deputy`
  chooses the follower that runs event handlers, and `missed_members` the members that a successor need not await.
- On both sides: `messages` has the frames, `value_fetches` the call for an evicted value, and `extensions` the new
  expiries of sliding entries. `core.wire.replica_calls` declares all calls.
- `role_machine` decides when a node changes its role, and `crdtcache.runtime` carries that out.

`crdtcache.followers` has the sockets.
"""
