"""Tells the application when keys or peers change: `Node.on` and `Node.watch`.

`subscriptions` hands each `event` to a `handler_thread` or a `watch`.
"""

from crdtcache.cache.events.event import Event

__all__ = ["Event"]  # values that were stored up to 0.9.0 name it here
