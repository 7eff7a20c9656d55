"""Gives the entry of a lock a key of its own, so that a lock and a value may have the same name."""

from functools import cached_property
from typing import Any

from crdtcache.cache.locks.lock_entry import Grant, LockEntry
from crdtcache.config.times_and_sizes import Seconds
from crdtcache.process.steps import Poll, StepsTo
from crdtcache.process.wait import now


def lock_key(name: Any) -> Any:
    """The key of the entry of the lock `name`.

    >>> lock_key("report"), lock_key(("user", 42))
    ('__lock__:report', ('__lock__', 'user', 42))
    """
    if isinstance(name, str):
        return "__lock__:" + name
    return ("__lock__", *name) if isinstance(name, tuple) else ("__lock__", name)


class NamedLock(LockEntry):
    """The entry of a lock, which gets the lock's name in place of a key."""

    def _key_of(self, name: Any) -> Any:
        return lock_key(name)

    # Only for a rolling upgrade with 0.13.0, which locks the name itself: all that follows.

    _has_used_former = False

    @cached_property
    def _former(self) -> LockEntry:
        return LockEntry(self._cache, self._waiting, self.name, self._wait_s, self._wait_policy)

    def _needs_former(self) -> bool:
        return self._has_used_former or self._state.backend.may_run_0_13

    def acquire(self, secret: object, ttl: Seconds | None, pause_s: float, longest_s: float) -> StepsTo[Grant | None]:
        """Take the former key, unless it has a value, which keeps all holders out. Then take the own one."""
        end_s = now() + longest_s
        has_former = False
        while self._state.backend.may_run_0_13:
            has_former = (yield from self._former.acquire(secret, ttl, pause_s, min(longest_s, 0))) is not None
            if has_former or self._former.holds_value():
                break
            if now() + pause_s > end_s:
                return None
            yield Poll(self._state.waiters, bool, pause_s)
        self._has_used_former |= has_former
        grant = None
        try:
            grant = yield from super().acquire(secret, ttl, pause_s, max(min(longest_s, 0), end_s - now()))
        finally:
            # A node that was not ready has had to assume an older release.
            if has_former and (grant is None or not self._state.backend.may_run_0_13):
                self._former.release_later(secret)
        return grant

    def find(self, secret: object) -> StepsTo[Grant | None]:
        """Look up both keys."""
        grant = yield from super().find(secret)
        if grant is None or not self._needs_former():
            return grant
        return grant._replace(former=(yield from self._former.find(secret)))

    def is_taken(self) -> bool:
        """Whether any process holds one of the keys."""
        return super().is_taken() or (
            self._needs_former() and self._former.is_taken() and not self._former.holds_value()
        )

    def touch(self, grant: Grant, ttl_ms: int) -> bool:
        """Extend both keys."""
        if grant.former is not None:
            self._former.touch(grant.former, ttl_ms)
        return super().touch(grant, ttl_ms)

    def release(self, secret: object) -> bool:
        """Release both keys. The holder may be an older process, which has given its token away."""
        was_held = super().release(secret)
        return (self._needs_former() and self._former.release(secret)) or was_held

    def release_later(self, secret: object) -> None:
        """Release both keys in the background."""
        super().release_later(secret)
        if self._needs_former():
            self._former.release_later(secret)
