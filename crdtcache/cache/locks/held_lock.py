"""Keeps a lock held while its `with` block runs: renews it, notices its loss, and gives its fencing token.

Decision: a thread renews the lock, also for `async with`. A task would let the lock expire whenever the job blocks its
event loop, although the job goes on.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from crdtcache.cache.locks.lock_entry import Grant, LockEntry
from crdtcache.config.times_and_sizes import Seconds, span_ms
from crdtcache.errors import ConfigError, CrdtCacheError
from crdtcache.process.steps import StepsTo
from crdtcache.process.threads import start_daemon
from crdtcache.telemetry.redaction import without_tokens

_log = logging.getLogger("crdtcache")

_RENEWS_AT: Final = 2 / 3  # the share of the TTL that is left when a renewal is due
_RETRIES_AFTER: Final = 1 / 20  # the share of the TTL between two attempts, while a replica does not answer


def renewal_ms(key: Any, ttl: Seconds | None, renew: object) -> int:
    """The TTL that the lock `key` is renewed for, or 0. Raises `ConfigError` for arguments that make no sense."""
    if not isinstance(renew, bool):
        raise ConfigError(f"lock({key!r}, renew={renew!r}): True or False; the interval is a third of ttl=")
    if renew and ttl is None:
        raise ConfigError(f"lock({key!r}, ttl=None, renew=True): give the ttl after which a dead holder loses it")
    return span_ms(ttl, "ttl") if renew else 0


class Holding:
    """Acquires the lock once, tracks whether it is still held, and with `renews_ms` keeps it so for that TTL.

    The caller must call `abandon` after any exception in `acquire` or `release`.
    """

    grant: Grant

    def __init__(self, entry: LockEntry, renews_ms: int, secret: str | bytes | None = None) -> None:
        #: The value of the entry.
        self.secret = secret or os.urandom(16).hex()
        #: Whether the holder has been told, or would be, that the lock is lost. It never turns False again.
        self.is_lost = False
        #: Whether the block is over.
        self.has_ended = False
        self._entry = entry
        self._renews_ms = renews_ms
        self._ends_ms = 0.0
        # Whether an entry with the secret is this holder's to release. A secret of the user's may be a rival's too.
        self._may_hold = not secret
        # The renewal sleeps on this. An `Event` stays locked if a signal handler raises in its `set`.
        self._asleep = threading.Lock()
        self._asleep.acquire()

    def acquire(
        self, ttl: Seconds | None, pause_s: float, longest_s: float, holder: Callable[[], object]
    ) -> StepsTo[bool]:
        """As `LockEntry.acquire`. `holder` is a weak reference, and the renewals end with its object."""
        grant = yield from self._entry.acquire(self.secret, ttl, pause_s, longest_s)
        self._may_hold = grant is not None
        if grant is None:
            return False
        self.grant = grant
        self._ends_ms = grant.ends_ms
        if self._renews_ms:
            start_daemon(lambda: self._renew(holder), "crdtcache lock renewal")
        return True

    def release(self) -> bool:
        """Give the lock up, and return whether it was held until now."""
        self.end()
        was_held = self._entry.release(self.secret)
        self._may_hold = False
        return was_held and not self.is_lost

    def abandon(self) -> None:
        """Give the lock up without a wait, if it may be held."""
        self.end()
        if self._may_hold:
            self._may_hold = False
            self._entry.release_later(self.secret)

    def end(self) -> None:
        """End the renewals."""
        if not self.has_ended:
            self.has_ended = True
            self._asleep.release()

    def is_valid(self) -> bool:
        """Whether the block still runs and still has the lock."""
        if self.is_lost or self.has_ended:
            return False
        ends_ms = self._entry.ends_ms(self.grant)
        # The entry of a renewed lock may show an expiry that has not reached any replica, so `_renew` keeps that time.
        if ends_ms is not None and not self._renews_ms:
            self._ends_ms = ends_ms
        now_ms = self._entry.now_ms()
        is_over = now_ms >= self._ends_ms or (ends_ms is not None and now_ms >= ends_ms)
        if is_over and not self.has_ended:  # else it is the release that has removed the entry
            self.is_lost = True
        return not is_over

    def _renew(self, holder: Callable[[], object]) -> None:
        entry = self._entry
        ttl_ms = self._renews_ms
        least_ms = 0.0
        while True:
            pause_ms = max(least_ms, self._ends_ms - _RENEWS_AT * ttl_ms - entry.now_ms())
            self._asleep.acquire(timeout=min(pause_ms / 1_000, threading.TIMEOUT_MAX))
            if holder() is None or not self.is_valid():
                break
            ends_ms = entry.now_ms() + ttl_ms
            least_ms = _RETRIES_AFTER * ttl_ms
            with suppress(CrdtCacheError):  # as when the disk has failed; the next attempt may succeed in time
                if entry.extend(self.grant, ttl_ms):
                    self._ends_ms = ends_ms
        if self.is_lost:
            self._warn("was lost while its block runs; another caller may hold it now")
        elif not self.has_ended:
            self._warn("is no longer renewed, because its holder has gone without releasing it")

    def _warn(self, what: str) -> None:
        _log.warning("the lock %s %s", without_tokens(repr(self._entry.key)), what)


class HeldLock:
    """Lets the block of `Node.lock`, which gets it by `as`, check that it still has the lock, and read its token.

    >>> with cache.lock("report") as first:
    ...     first.owned()
    True
    >>> with cache.lock("report") as second:
    ...     first.owned(), second.token > first.token
    (False, True)
    """

    __slots__ = ("__weakref__", "_holding")

    def __init__(self, holding: Holding) -> None:
        self._holding = holding

    @property
    def token(self) -> int:
        """The fencing token: greater than that of every earlier holder that this node knew, and less than 2**63.

        Store it with what the lock protects, and refuse writes that bring a smaller one. Renewals do not change it.
        """
        return self._holding.grant.token

    def owned(self) -> bool:
        """Whether this block still holds the lock, as far as this node knows. Once False, it stays False.

        It waits no more than `get` does, so an event loop may call it.
        """
        return self._holding.is_valid()

    def __repr__(self) -> str:
        return f"<HeldLock token={self.token}>"
