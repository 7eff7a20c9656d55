"""The protocol that keeps a worker's small cache (a follower) consistent with one replica (its upstream).

It is pure, like `core`: no clock, no socket and no thread.

A follower has an origin, a hybrid clock, a cache of the entries that it uses, and a queue of its writes. It is not a
member: it has no context, digest or gossip. One ordered stream connects it to the upstream, which tracks the keys that
it caches.

The rules are under "Followers" in `core/RULES.md`.

`follower`, `write_queue` and `stream_and_lease` are the follower's side, `upstream` is the replica's, and `messages`
has the frames between them. The replica applies the writes in `core.follower_relay`. `crdtcache.followers` has the
sockets, and `crdtcache.runtime` changes the role of a process.
"""
