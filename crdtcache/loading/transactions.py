"""Transactions of a database: the cache changes when the database does, and never shows a row that is not committed.

- An invalidation inside a transaction is made at once, and again at its end. In between, other readers still see the
  old row and may cache it.
- A write-through deletes its key at once, and stores its value after the commit.
- A transaction that has written reads past the cache for the keys that it changed, and its loads are not stored.
- A transaction may read from a snapshot. So its load is not stored if the key has changed since the transaction began.

Decision: a transaction that has only read uses the cache as usual. With Django's `ATOMIC_REQUESTS` or a session for
each request, all code runs inside a transaction, and a rule that kept all loads out would switch the cache off.

The transactions of a caller are in a context variable, so its tasks and its `sync_to_async` calls share them.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from crdtcache.process.wait import now

__all__ = [
    "Transaction",
    "at_end",
    "current",
    "deferred",
    "entered",
    "finders",
    "has_changed",
    "is_changing",
    "still_open",
]

log = logging.getLogger("crdtcache")

Action = Callable[[], object]

entered: Final[ContextVar[tuple[Transaction, ...]]] = ContextVar("crdtcache_transactions", default=())
"""The transactions that this context has used. Some may have ended."""

finders: Final[list[Callable[[Iterable[object]], None]]] = []
"""Each calls `enter` of the caller's transactions that have not run a statement. It gets the arguments of the call."""

_FIRST_WORD: Final = re.compile(r"(?:[\s(]|--[^\n]*\n|/\*.*?\*/)*+(\w+)", re.DOTALL)
_READING: Final = frozenset({"SELECT", "SHOW", "SET", "BEGIN", "SAVEPOINT", "RELEASE", "ROLLBACK", "PRAGMA", "VALUES"})
_WRITING: Final = re.compile(r"\b(?:INSERT|(?<!FOR )(?<!KEY )UPDATE|DELETE|MERGE)\b", re.IGNORECASE)


class Transaction:
    """One transaction, and the changes of caches that wait for its end.

    `wrote`: it has changed the database. `intact`: no part of it has failed or was rolled back to a savepoint.
    `began_s`: when it ran its first statement.
    """

    def __init__(self, *, wrote: bool = False) -> None:
        self.wrote = wrote
        self.intact = True
        self.ended = False
        self.began_s: float | None = None
        # (cache, key) -> the invalidation, and the write that takes its place after a commit
        self.changes: dict[tuple[object, Hashable], tuple[Action, Action | None]] = {}

    def is_open(self) -> bool:
        """Whether it goes on."""
        return not self.ended

    def is_dirty(self) -> bool:
        """Whether it may see rows that others do not see."""
        return self.wrote or bool(self.changes)

    def enter(self) -> None:
        """Note that the caller works in this transaction."""
        if self not in entered.get():
            entered.set((*still_open(), self))

    def note(self, statement: object) -> None:
        """Note a statement that is about to run. One that is not known to only read counts as a write."""
        self.enter()
        if self.began_s is None:
            self.began_s = now()
        first = _FIRST_WORD.match(statement) if isinstance(statement, str) else None
        word = first[1].upper() if first else ""
        if word == "ROLLBACK":
            self.intact = False
        if word == "WITH" or (word in _READING and ";" in str(statement)):
            self.wrote = self.wrote or _WRITING.search(str(statement)) is not None
        elif word not in _READING:
            self.wrote = True

    def end(self, *, committed: bool) -> None:
        """Make the changes that have waited. Never raises: the caller would take its commit for failed."""
        self.ended = True
        changes, self.changes = self.changes, {}
        for invalidate, write in list(changes.values()):
            try:
                (write if write is not None and committed and self.intact else invalidate)()
            except Exception:
                log.exception("a change of the cache at the end of a transaction failed")


def still_open() -> tuple[Transaction, ...]:
    """The open transactions that this context has entered. `current` also looks for new ones."""
    known = entered.get()
    if not known:
        return ()
    found = tuple(each for each in known if each.is_open())
    if len(found) < len(known):
        entered.set(found)
    return found


def current(arguments: Iterable[object] = ()) -> tuple[Transaction, ...]:
    """The open transactions of the caller. `arguments`: those of its call, which may name a session."""
    for find in finders:
        find(arguments)
    return still_open()


def at_end(
    transactions: tuple[Transaction, ...], cache: object, key: Hashable, invalidate: Action, write: Action | None = None
) -> None:
    """Call `invalidate` when each of `transactions` ends, or `write` if the one that has written commits.

    If several have written, nothing says which of them holds the row. Then `write` is never called.
    """
    if write is not None:
        transactions = tuple(each for each in transactions if each.is_dirty()) or transactions
    for each in transactions:
        each.changes[cache, key] = invalidate, write if len(transactions) == 1 else None


def is_changing() -> bool:
    """Whether an open transaction of the caller has changed any key."""
    for each in entered.get():
        if each.changes or each.ended:
            return any(each.changes for each in still_open())
    return False


def has_changed(cache: object, keys: Iterable[Hashable]) -> bool:
    """Whether an open transaction of the caller has changed one of `keys`. The cache may hold its old value."""
    changing = [each for each in still_open() if each.changes]
    return bool(changing) and any((cache, key) in each.changes for key in keys for each in changing)


class _Block(Transaction):
    """A `with cache.deferred()`. Its statements are not seen, so it counts as having written."""


@contextmanager
def deferred() -> Iterator[None]:
    """The block is a transaction that commits unless it raises. A block inside another one is part of that."""
    outer = next((each for each in still_open() if isinstance(each, _Block)), None)
    block = outer or _Block(wrote=True)
    block.enter()
    try:
        yield
    except BaseException:
        block.intact = False
        raise
    finally:
        if outer is None:
            block.end(committed=True)
