"""Keeps a worker from evicting the entries that a running call, such as `add`, has fetched and still needs.

Such calls are `NodeState.decide` and `Prefetch`.
"""

from collections.abc import Iterable

from crdtcache.core.entry import Key


class HeldKeys:
    """Tells which keys running calls still need, so that a worker's cache does not evict them.

    Each holder is a set of keys. Thousands of tasks may hold keys at once, so they are indexed by key.

    Callers hold the node's lock, except for `release`. That only leaves a note, because a finalizer may call it.
    """

    __slots__ = ("_holders", "_released")

    def __init__(self) -> None:
        self._holders: dict[Key, set[int]] = {}
        self._released: list[set[Key]] = []

    def __contains__(self, key: Key) -> bool:
        if self._released:
            self._drop_released()
        return key in self._holders

    def __len__(self) -> int:
        self._drop_released()
        return len(self._holders)

    def hold(self, holder: set[Key], keys: Iterable[Key]) -> None:
        """Add `keys` to `holder`, and keep them until it is released."""
        if self._released:
            self._drop_released()
        for key in keys:
            holder.add(key)
            self._holders.setdefault(key, set()).add(id(holder))

    def release(self, holder: set[Key]) -> None:
        """Let go of all keys of `holder`."""
        self._released.append(holder)

    def _drop_released(self) -> None:
        # A note is removed last, so that the next call goes on if a signal handler raises here.
        released = self._released[:]
        for holder in released:
            for key in sorted(holder, key=repr):
                others = self._holders.get(key, set())
                others.discard(id(holder))
                if not others:
                    self._holders.pop(key, None)
        del self._released[: len(released)]
