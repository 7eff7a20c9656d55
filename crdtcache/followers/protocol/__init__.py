"""Followers: near caches of one replica, their upstream. Pure, like `core`: no clock, no socket and no thread.

A follower has an origin, a hybrid clock, the entries that it uses, and a queue of its writes. It is no member: it has
no context, digest or gossip. One ordered stream joins it to the upstream, which notes the keys that it holds.

The rules are N1 to N8 in `core/RULES.md`.

`follower` and `queue` are one side, `upstream` is the other, and `messages` is between them. The replica's part is
`core.follower_relay`. `crdtcache.runtime` has the sockets, and decides which process follows.
"""
