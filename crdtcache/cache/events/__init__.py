"""Tells the application when keys or peers change: `Node.on` and `Node.watch`.

`subscriptions` hands each `event` to a `handler_thread` or a `watch`.
"""
