"""`overflow=`: `threads` sends evicted values as `records` through a `client` to the `shards`."""
