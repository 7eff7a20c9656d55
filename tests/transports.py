"""Lets the nodes that a task starts use a transport without sockets.

A transport has the `bind` and the `call` of `tcp_sockets`. It belongs to one run of trio, so its nodes see no other
process and copy no folder. The import of this module wraps the functions that would do so.
"""

from contextvars import ContextVar

from crdtcache.network.connecting import neighbours, tcp_sockets
from crdtcache.runtime import roles

TRANSPORT = ContextVar("transport", default=None)


def _replace(module, name, with_transport):
    real = getattr(module, name)

    def either(*args, **kwargs):
        function = real if TRANSPORT.get() is None else with_transport
        return function(*args, **kwargs)

    setattr(module, name, either)


async def _no_replicas(_):
    return []


_replace(tcp_sockets, "bind", lambda *args, **kwargs: TRANSPORT.get().bind(*args, **kwargs))
_replace(tcp_sockets, "call", lambda *args: TRANSPORT.get().call(*args))
_replace(tcp_sockets, "is_own_host", lambda _: False)
_replace(neighbours, "_replicas", _no_replicas)
_replace(roles, "may_copy", lambda _: False)
