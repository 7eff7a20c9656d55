"""Ends the results that have read a table when a statement changes it (`invalidate_on_commit`).

A declared table has two tags, and a result that has read it gets one of them:

    the tag of     is given to                                            is invalidated by
    each change    a result without a tag of its own                      each change
    bulk changes   one with such a tag, if the declaration has `tags=`    each change whose rows are unknown

The save of one object invalidates the user's tags of its old and its new state instead of the second one. All are
invalidated in their plain form, which reaches all tenants, because a table may be shared.

Decision: the old state is the one that the object was loaded with. A query for it would slow each save by a third. It
counts as unknown if it is older than `_TRUSTED_S`, or if this process may have given the row other tags since.
"""

import functools
import re
import weakref
from collections.abc import Callable, Collection, Hashable, Iterable
from math import inf
from typing import Any, Final

from crdtcache.cache.tags import PREFIX, tag_keys
from crdtcache.errors import ArgumentTypeError, EncodeError
from crdtcache.loading.keys.releases import OWN
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.runs import Run, conclusions, running
from crdtcache.loading.transactions.sql import first_word, may_write
from crdtcache.loading.transactions.tracking import Transaction, at_end, log
from crdtcache.process import request_scope
from crdtcache.process.wait import now
from crdtcache.values.registry import is_result

type RowTags = Callable[[Any], Iterable[str]]
#: The user's tags for one state of a row. They are empty if the row does not exist, and None if they are unknown.
type StateTags = set[str] | None

_ALL_ROWS: Final = object()
_TRUSTED_S: Final = 5.0
_MOST_MOVES: Final = 10_000
_LONGEST_REMEMBERED: Final = 20_000  # characters of a statement; a bulk insert may have millions
_WORD: Final = re.compile(r"\w+")
_ESCAPED_SPACE: Final = re.compile(r"\\[nrt]")  # the text of bytes, or of a composed query of psycopg, is its repr
#: The beginning of a statement that changes only the table which it names there.
_PLAIN_WRITE: Final = re.compile(
    r"""\s*(?:INSERT\s+INTO|DELETE\s+FROM|UPDATE)\s+([\w."`]++)\s*(?:\(|(?:SET|WHERE|VALUES|DEFAULT)\b|$)""",
    re.IGNORECASE,
)

#: The tables that each run has read, and each request outside of any run.
_read_by: Final[weakref.WeakKeyDictionary[object, set[DeclaredTable]]] = weakref.WeakKeyDictionary()


class DeclaredTable:
    """One declaration. A subclass for each ORM finds its cache, and the names of its tables."""

    def __init__(self, model: Any, name: str, tags: RowTags | None) -> None:
        if tags is not None and not callable(tags):
            raise ArgumentTypeError(
                f"tags={tags!r:.100}: a function is needed, such as lambda row: [f'shop:{{row.id}}']"
            )
        self.model = model
        self.tags = tags
        self._of_each_change = f"__table__:{name}"
        self._of_bulk_changes = f"__table__:{name}:bulk"
        #: When this process last gave other tags to a row, by its primary key or `_ALL_ROWS`.
        self._moved_s: dict[Hashable, float] = {}
        if _add_table_tags not in conclusions:
            conclusions.append(_add_table_tags)

    def cache(self) -> LoaderApi | None:
        """The cache, if there is one at present."""
        raise NotImplementedError

    def names(self) -> Iterable[str]:
        """The tables that hold the rows of the model."""
        raise NotImplementedError

    def tag_prefix(self) -> str | None:
        """What the cache puts before a user's tag. None if a writer cannot tell how each reader spells it."""
        return ""

    def note_read(self) -> None:
        """Give the table's tag to the running function, or to a page that the caller's request may render later."""
        cache = self.cache()
        if cache is not None and is_result.get():
            raise EncodeError("it queries a table of invalidate_on_commit while it is stored: use list(queryset)")
        loads = [run for run in running() if run.is_load and run.cache is cache]
        if (reader := loads[-1] if loads else request_scope.current()) is not None:
            _read_by.setdefault(reader, set()).add(self)

    def tag_for(self, run: Run) -> str:
        """The tag for the results of `run`, which has read the table."""
        prefix = self.tag_prefix()
        if self.tags is None or prefix is None:
            return self._of_each_change

        def has_own(tags: Iterable[str]) -> bool:
            return any(tag.startswith(prefix) and not tag.startswith(OWN) for tag in tags)

        is_tagged = has_own(run.added_tags) or (bool(run.loads) and all(has_own(load.tags) for load in run.loads))
        return self._of_bulk_changes if is_tagged else self._of_each_change

    def tags_of(self, row: object) -> set[str]:
        """The user's tags for an object. Raises `KeyTypeError` unless they are a list of texts."""
        return {key.removeprefix(PREFIX) for key in tag_keys(self.tags(row) if self.tags else [])}

    def trusts(self, row: Hashable, loaded_s: float) -> bool:
        """Whether the row with this primary key is taken to have the tags with which it was loaded at `loaded_s`."""
        moved_s = max(self._moved_s.get(row, -inf), self._moved_s.get(_ALL_ROWS, -inf))
        return self.tags is not None and loaded_s > max(moved_s, now() - _TRUSTED_S)

    def note_save(self, transaction: Transaction | None, row: Hashable, old: StateTags, new: StateTags) -> None:
        """Note the insert, update or delete of one object. Its primary key is `row`, which is None for an insert."""
        if self.tags is not None and row is not None and (old is None or old != new):
            self._note_move(transaction, row)
        if old is None or new is None:
            self._invalidate(transaction, [self._of_bulk_changes])
        else:
            prefix = self.tag_prefix() if old or new else None
            self._invalidate(transaction, [] if prefix is None else [prefix + tag for tag in old | new])

    def note_write(self, transaction: Transaction | None) -> None:
        """Note a statement that may have changed any row."""
        self.note_save(transaction, _ALL_ROWS, None, None)

    def _note_move(self, transaction: Transaction | None, row: Hashable) -> None:
        if len(self._moved_s) >= _MOST_MOVES:
            self._moved_s = {_ALL_ROWS: now()}
        self._moved_s[row] = now()
        if transaction is not None:  # a rollback moves it back, and other threads see it only from the commit on
            at_end((transaction,), self, row, functools.partial(self._note_move, None, row))

    def _invalidate(self, transaction: Transaction | None, narrow_tags: list[str]) -> None:
        """Invalidate now and at the end of `transaction`, except the tags that it has invalidated already."""
        cache = self.cache()
        if cache is None:
            return
        due = [self._of_each_change, *(narrow_tags if self.tags else ())]
        if transaction is not None:
            keys = {tag: cache.converter.as_key(PREFIX + tag) for tag in due}
            due = [tag for tag, key in keys.items() if (cache, key) not in transaction.changes]
            for tag in due:
                at_end((transaction,), cache, keys[tag], functools.partial(cache.invalidations.invalidate_tags, [tag]))
        try:
            if due:
                cache.invalidations.invalidate_tags(due)
        except Exception:  # noqa: BLE001 - the write may be committed, and its caller would repeat it after an error
            log.exception("the results that have read %s could not be invalidated", self.model.__name__)


class DeclaredTables:
    """The declarations for one ORM. They learn from the text of a statement whether it concerns them."""

    def __init__(self) -> None:
        self.declared: list[DeclaredTable] = []
        self._concerned = functools.lru_cache(maxsize=1_024)(self._find_concerned)

    def add(self, table: DeclaredTable) -> None:
        """Add a declaration."""
        self.declared.append(table)
        self.refresh()

    def refresh(self, *_: object, **_details: object) -> None:
        """Ask the declarations for their tables again, because a new model may have added one."""
        self._concerned.cache_clear()

    def changed_by(self, sql: str) -> Collection[DeclaredTable]:
        """Note the tables that a statement reads, and return those that it may change."""
        is_loading = may_be_loading()
        if not (is_loading or may_write(sql)):
            return ()  # it may come between two models, and SQLAlchemy cannot name the tables until it has all
        find = self._concerned if len(sql) <= _LONGEST_REMEMBERED else self._find_concerned
        read, changed = find(sql)
        if is_loading:
            for table in read:
                table.note_read()
        return changed

    def _find_concerned(self, sql: str) -> tuple[list[DeclaredTable], list[DeclaredTable]]:
        named = self._named_in(sql)
        if (plain := _PLAIN_WRITE.match(sql)) is not None and ";" not in sql:
            return named, self._named_in(plain[1])
        if first_word(sql) in ("CALL", "DO", "EXEC", "EXECUTE"):  # a procedure may use any table
            return self.declared, self.declared
        return named, named if may_write(sql) else []

    def _named_in(self, sql: str) -> list[DeclaredTable]:
        """The last word of a name stands for it, whatever its schema and its quotes are."""
        words = set(_WORD.findall(_ESCAPED_SPACE.sub(" ", sql).lower()))
        return [
            each for each in self.declared if any(_WORD.findall(name.lower())[-1] in words for name in each.names())
        ]


def may_be_loading() -> bool:
    """Whether what the caller reads may become part of a cached result or page."""
    return bool(running()) or request_scope.RequestScope.notes_results or is_result.get()


def _add_table_tags(run: Run) -> None:
    """It is done at the end of `run`, because the function may add a tag of its own after its query."""
    tables = _read_by.pop(run, set())
    if run.is_page and (request := request_scope.current()) is not None:
        tables.update(each for each in tuple(_read_by.get(request, ())) if each.cache() is run.cache)
    if tables:
        run.add_tags(run.cache.converter.tag_keys([table.tag_for(run) for table in tables]))
