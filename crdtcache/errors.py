"""Every error that this package raises on purpose.

Each docstring names whose fault the error is, the state afterwards, and the cure. The message holds the wrong number or
name, and the limit. A bug of the package itself raises `AssertionError`, never one of these.
"""

from __future__ import annotations

__all__ = [
    "ArgumentTypeError",
    "ConfigError",
    "CounterError",
    "CrdtCacheError",
    "EncodeError",
    "JoinRefused",
    "KeyTypeError",
    "LockError",
    "LockNotOwnedError",
    "NoAnswer",
    "NotSaved",
    "StateError",
    "ValueTooLarge",
    "WouldBlock",
]


class CrdtCacheError(Exception):
    """Fault: see the subclass.

    State: unchanged by the call that raised. Do: catch this one to catch everything the package raises on purpose.

    >>> try:
    ...     cache["a"] = object()
    ... except CrdtCacheError as error:
    ...     print(type(error).__name__)
    EncodeError
    """


class ConfigError(CrdtCacheError, ValueError):
    """Raised when a setting, a decorator's option or an argument of a call has an invalid value.

    Nothing was opened, started or written. Change the argument that the message names.

    >>> Node(ttl="soon")
    Traceback (most recent call last):
        ...
    crdtcache.errors.ConfigError: ttl='soon': not a time; ...
    """


class ArgumentTypeError(CrdtCacheError, TypeError):
    """Raised when an argument is missing, or of a kind that the call cannot use. Nothing was written.

    >>> cache.on("set", prefix=5)
    Traceback (most recent call last):
        ...
    crdtcache.errors.ArgumentTypeError: prefix=5: ...
    """


class StateError(CrdtCacheError, RuntimeError):
    """Raised when a valid call comes at the wrong time, as from a signal handler that interrupts a change.

    The call has done nothing. The message says what stands in its way.

    >>> from crdtcache.testing import LocalCluster
    >>> LocalCluster(2)[0]
    Traceback (most recent call last):
        ...
    crdtcache.errors.StateError: a LocalCluster has its nodes from its `with` on...
    """


class WouldBlock(CrdtCacheError, RuntimeError):
    """Fault: the caller's: a blocking call was made inside a running event loop.

    State: unchanged; the call did not wait. Do: await the `a`-prefixed twin that the message names.

    >>> import asyncio
    >>> async def main():
    ...     cache.wait_ready()
    >>> asyncio.run(main())
    Traceback (most recent call last):
        ...
    crdtcache.errors.WouldBlock: wait_ready() would block the asyncio loop...
    """


class EncodeError(CrdtCacheError, TypeError):
    """Fault: the caller's: a value (or a key) has no encoding.

    State: the cache is unchanged; the old value, if any, is still there.

    Do: convert the value to one of the built-in types, or `register` its class, or give the node a `pickle_key=`.

    >>> cache["a"] = object()
    Traceback (most recent call last):
        ...
    crdtcache.errors.EncodeError: ...
    """


class ValueTooLarge(CrdtCacheError, ValueError):
    """Fault: the caller's: a value is larger than the limit in the message.

    State: the cache is unchanged; the old value, if any, is still there. Do: store less under one key, or raise the
    limit that the message names. A node with a lower limit passes the value on and does not keep it.

    >>> cache["a"] = "x" * 65_000_000
    Traceback (most recent call last):
        ...
    crdtcache.errors.ValueTooLarge: a value of ... bytes is above the limit of ...
    """

    @classmethod
    def of_value(cls, length: int, limit: int, *, at_least: bool = False) -> ValueTooLarge:
        """The error for a value of `length` bytes. `at_least`: it was not measured to its end."""
        size = f"at least {length}" if at_least else length
        return cls(
            f"a value of {size} bytes is above the limit of {limit} bytes: store it in parts or keep a reference to "
            "it, or raise max_value_bytes= (and max_bytes= if that is smaller) on the nodes that use it"
        )


class CounterError(CrdtCacheError, TypeError, OverflowError):
    """Fault: the caller's, in `incr`: the key holds no whole number, or the sum would not fit 64 bits.

    State: the cache is unchanged. Do: `set` a whole number first, or count under another key.

    >>> cache["user:42"] = "Ada"
    >>> cache.incr("user:42")
    Traceback (most recent call last):
        ...
    crdtcache.errors.CounterError: 'user:42' holds no whole number...
    """


class KeyTypeError(CrdtCacheError, TypeError):
    """Fault: the caller's: keys are str, bytes, int (64 bits) and tuples of these.

    State: the cache is unchanged. Do: convert the key; `True` and `1` would be one key here and two on the wire.

    >>> cache[1.5] = "a"
    Traceback (most recent call last):
        ...
    crdtcache.errors.KeyTypeError: ...
    """


class LockError(CrdtCacheError):
    """Raised when a lock was not acquired within its `timeout`. The block has not run: skip the work, or try later.

    >>> with cache.lock("report"), cache.lock("report", timeout=0):
    ...     pass
    Traceback (most recent call last):
        ...
    crdtcache.errors.LockError: the lock 'report' was not acquired...
    """


class LockNotOwnedError(CrdtCacheError):
    """Raised at the end of a block whose lock has expired or was removed. Give the lock a longer `ttl`.

    The block has run, perhaps beside another holder. It is no `LockError`, so that a retry does not run it twice.

    >>> with cache.lock("report"):
    ...     del cache["report"]
    Traceback (most recent call last):
        ...
    crdtcache.errors.LockNotOwnedError: the lock 'report' expired...
    """


class NoAnswer(CrdtCacheError, TimeoutError):
    """Fault: the replica's: it was silent, or still being filled, for the whole `OUTAGE_TIMEOUT` of an adapter.

    State: unchanged, and the key may well exist. Do: fail the request, and do not replace the value.

    >>> from crdtcache import NoAnswer
    >>> issubclass(NoAnswer, TimeoutError)
    True
    """


class NotSaved(CrdtCacheError, OSError):
    """Fault: the disk's, with `durability="safe"`: it is full or fails, or another process saves in this `path=`.

    State: the change was made in memory and goes to the peers, but it is not on disk. Do: see `status()["conditions"]`.

    >>> with Node(path="cache", listen=None) as first, Node(path="cache", durability="safe", listen=None) as second:
    ...     second["a"] = 1
    Traceback (most recent call last):
        ...
    crdtcache.errors.NotSaved: ...
    """


class JoinRefused(CrdtCacheError):
    """Fault: the configuration of one of two nodes (cluster name, secret or version differ); from `wait_ready`.

    State: the link is closed, nothing was exchanged but the handshake; the node goes on alone, and dials again. Do:
    compare `cluster=` and `secret=` of both; both logs hold the same reason.

    >>> with Node(cluster="shop", listen="127.0.0.1:0") as shop:
    ...     with Node([shop.status()["address"]], cluster="blog", listen="127.0.0.1:0") as blog:
    ...         blog.wait_ready()
    Traceback (most recent call last):
        ...
    crdtcache.errors.JoinRefused: ...
    """
