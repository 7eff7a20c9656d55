"""Keeps a local dict of a namespace's decoded values up to date, for `Namespace.mirror`.

1. An event of the node marks its key as changed. That only adds to a dict, so no event is dropped for lack of room.
2. A thread reads and decodes the marked keys. If the node reports that events were lost, it compares all keys.
3. The results go into the user's dict. Under `async with`, that happens in the event loop, between two awaits.

Decision: an event only names the key to read, and the value in it is not used. That value could be outdated, because a
worker hears of its own writes before those from its replica. And decoding it would run the application's own code while
holding the node's lock.
"""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from queue import Empty, SimpleQueue
from typing import Any, Final

from crdtcache.cache.events.event import Event, stored_key_of
from crdtcache.cache.events.subscriptions import receive_directly
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.core.entry import GHOST, ORIGIN, STAMP, STATE, VALUE, Entry, Key
from crdtcache.core.wire import replica_calls
from crdtcache.errors import CrdtCacheError, EncodeError, NoAnswer, StateError
from crdtcache.loading.namespaces.mirrored_table import FailedRead, Feed, Mirror
from crdtcache.loading.namespaces.whole_reads import FETCHED_TOGETHER, WholeReads
from crdtcache.logger import log
from crdtcache.process.event_loops import caller_in_loop, refuse_loop, sleeper
from crdtcache.process.fork_hooks import watch_forks
from crdtcache.process.threads import start_daemon
from crdtcache.process.wait import now
from crdtcache.timeouts import TIMEOUTS

type _Own = Callable[[Iterable[Any]], Iterator[tuple[Any, Any]]]
"""Selects the stored keys of a namespace, and pairs each with its key within the namespace."""

_KINDS: Final = ("set", "deleted", "expired", "overwritten", "lost")
_FETCH_POLL_S: Final = 0.002
_RETRY_S: Final = 0.5  # the pause before a read that has failed is repeated
_FAILED: Final = object()


def _mark_of(entry: Entry) -> object:
    """A fingerprint of `entry` that differs after each change of its value.

    It includes an integer value, because the sum of a counter can change while its version stays.
    """
    value = entry[VALUE]
    return entry[STAMP], entry[ORIGIN], value if value.__class__ is int else None


class Mirroring[K, V]:
    """The context manager that `Namespace.mirror` returns. During its `with` or `async with` block, a thread keeps a
    local dict equal to the namespace, whose values must be protected from eviction (`pin=True`).

    The namespace's keys are those that begin with `tenant`, the prefix of a tenant, and then with `prefix`.
    """

    def __init__(self, reads: WholeReads, tenant: str, prefix: str, own: _Own) -> None:
        self._reads = reads
        self._prefix = tenant + prefix
        self._own = own
        self._feed = Feed()
        self._subscription = reads.state.subscriptions.subscribe(_KINDS, prefix, None)
        self._subscription.kinds += ("blind_delete",)
        self._subscription.tenant = tenant
        self._in_place: Callable[[Callable[[], object]], object] | None = None  # runs a call where the table changes
        self._error: BaseException | None = None
        self._is_closed = False
        # What events have asked of the thread.
        self._signals: SimpleQueue[None] = SimpleQueue()
        self._marked: dict[Key, bool | None] = {}  # each with whether this process has changed it
        self._has_gap = True
        # Only the thread uses these.
        self._marks: dict[Key, object] = {}  # for each key of the table, the `_mark_of` its entry, or `_FAILED`
        self._updates: dict[Key, object] = {}
        self._evicted: dict[Key, Entry] = {}  # the ghosts whose values have yet to be fetched
        self._asked: list[Key] = []
        self._asked_s = 0.0
        self._to_retry: dict[Key, None] = {}
        self._retry_s = 0.0

    # ---- the block --------------------------------------------------------------------------------------------------

    def __enter__(self) -> Mirror[K, V]:
        refuse_loop("with namespace.mirror()", "async with namespace.mirror()")
        opened = threading.Event()
        self._begin(lambda call: call(), opened.set)
        try:
            opened.wait()
            return self._table()
        except BaseException:
            self._close()
            raise

    async def __aenter__(self) -> Mirror[K, V]:
        wake, asleep = sleeper()
        self._begin(caller_in_loop(), wake)
        try:
            await asleep()
            return self._table()
        except BaseException:
            self._close()
            raise

    def __exit__(self, *_: object) -> None:
        self._close()

    async def __aexit__(self, *_: object) -> None:
        self._close()

    def _begin(self, in_place: Callable[[Callable[[], object]], object], opened: Callable[[], object]) -> None:
        if self._in_place is not None:
            raise StateError("this mirror has had its block; call mirror() again")
        self._in_place = in_place
        self._reads.state.use()
        watch_forks(self)
        start_daemon(partial(self._run, opened), "crdtcache mirror")

    def _table(self) -> Mirror[K, V]:
        if self._error is not None:
            raise self._error
        return self._feed.table

    def _close(self) -> None:
        self._is_closed = True
        self._signals.put(None)
        self._feed.end()

    def before_fork(self) -> list[Any]:
        """The locks to hold during a fork: none, because the child does not use the parent's copy of the namespace."""
        return []

    def at_fork(self) -> None:
        """Do nothing at the moment of a fork. The child's copy of the namespace is disabled in `after_fork`."""

    def after_fork(self) -> None:
        """In a forked child, make reads of the namespace's copy raise, because only the parent updates it."""
        if not self._is_closed:
            self._is_closed = True
            self._feed.abandon(StateError("this mirror was opened before a fork; open one in each worker"))
            self._subscription.forget()

    def _hear(self, event: Event) -> None:
        """Queue the key of a cache `event` for the updating thread to read again, and wake that thread.

        An event without a key makes it compare the whole namespace. This runs under the node's lock, perhaps in a
        finalizer.
        """
        if (key := stored_key_of(event)) is None:
            self._has_gap = True
        else:
            self._marked[key] = not event.remote
        if self._signals.empty():
            self._signals.put(None)

    # ---- the thread -------------------------------------------------------------------------------------------------

    def _run(self, opened: Callable[[], object]) -> None:
        try:
            self._open()
        except BaseException as error:  # noqa: BLE001 - the block raises it
            self._error = error
            self._close()
        opened()
        while not self._is_closed:
            self._wait()
            try:
                self._step()
            except Exception as error:
                if not isinstance(error, CrdtCacheError):  # else the replica is away, and the table stays as it is
                    log.exception("a mirror has failed to read its namespace, and tries again")
                self._has_gap = True
                self._retry_s = now() + _RETRY_S
            if self._updates and self._in_place is not None:
                self._in_place(partial(self._feed.apply, self._take_updates()))
        self._subscription.close()

    def _open(self) -> None:
        """Subscribe to the namespace's changes, and only then copy all its entries, so that no change is missed.

        Raises if an entry cannot be read.
        """
        receive_directly(self._subscription, self._hear, at_end=self._close)
        self._step()
        while self._evicted and not (self._is_closed or self._to_retry):
            self._wait()
            self._step()
        values = {key: value for key, value in self._take_updates().items() if value is not MISSING}
        for value in values.values():
            if isinstance(value, FailedRead):
                value.fail()
        if self._to_retry or self._is_closed:
            raise NoAnswer("a mirror cannot read all entries, because the replica is silent or the node is closed")
        dict.update(self._feed.table, values)

    def _wait(self) -> None:
        timeout_s = _FETCH_POLL_S if self._evicted else _RETRY_S if self._to_retry or self._has_gap else None
        with suppress(Empty):
            self._signals.get(timeout=timeout_s)

    def _take_updates(self) -> dict[Any, object]:
        updates = self._updates
        self._updates = {}
        return {key: updates[stored] for stored, key in self._own(updates)}

    def _step(self) -> None:
        """Do one pass of the thread that updates the namespace's copy.

        It reads the keys that have changed, fetches evicted values and retries failed reads. If events were lost, it
        compares all keys.
        """
        is_retry_due = now() >= self._retry_s
        if is_retry_due and not self._evicted:
            self._marked |= self._to_retry
            self._to_retry = {}
        self._read_marked()
        self._fetch()
        if self._has_gap and is_retry_due:
            self._mark_all()
            self._read_marked()

    def _mark_all(self) -> None:
        self._has_gap = False
        listed = self._reads.keys(self._prefix)
        if self._reads.state.disabled:
            raise StateError("a mirror cannot work inside disabled()")
        self._marked |= dict.fromkeys([*self._marks, *(stored for stored, _ in self._own(listed))])

    def _read_marked(self) -> None:
        keys = dict(reversed([self._marked.popitem() for _ in range(len(self._marked))]))
        if any(keys.values()):
            self._reads.state.rpc(replica_calls.sync())  # the upstream of a follower may know a later write or clear
        for key, live in self._reads.live_entries(keys, confirm=True):
            try:
                self._evicted.pop(key, None)
                self._read(key, live or self._reads.entry(key))
            except EncodeError as error:
                self._fail(key, error)
            except CrdtCacheError:  # while the replica is silent, the former value is the best that is known
                self._retry(key)

    def _retry(self, key: Key) -> None:
        self._to_retry[key] = None
        self._retry_s = now() + _RETRY_S

    def _fail(self, key: Key, error: CrdtCacheError) -> None:
        """Note that the new value of `key` cannot be read. Lookups raise `error` until a retry works."""
        self._note(key, _FAILED, FailedRead(error))
        self._retry(key)

    def _read(self, key: Key, entry: Entry | None) -> None:
        if entry is None:
            self._note(key, None, MISSING)
        elif (mark := _mark_of(entry)) == self._marks.get(key):
            return
        elif entry[STATE] == GHOST:
            self._evicted[key] = entry
        else:
            self._note(key, mark, self._reads.value(key, entry))

    def _note(self, key: Key, mark: object, value: object) -> None:
        """Queue the `value` of `key` for the namespace's copy, unless its fingerprint `mark` is unchanged.

        MISSING queues the removal of the key.
        """
        if value is MISSING:
            if self._reads.state.disabled:
                raise StateError("all lookups of this node miss now")
            if self._marks.pop(key, None) is not None:
                self._updates[key] = MISSING
        elif self._marks.get(key) != mark:
            self._marks[key] = mark
            self._updates[key] = value

    def _fetch(self) -> None:
        """Ask the disk or other nodes for evicted values that the namespace's copy needs, or take those that have come.

        It does not wait for the answers, so a slow source holds up no other change.
        """
        if not self._asked:
            self._asked = [*islice(self._evicted, FETCHED_TOGETHER)]
            self._asked_s = now()
            self._reads.request(self._asked)
        until_s = now() + TIMEOUTS.successor_s
        is_over = now() - self._asked_s >= TIMEOUTS.answer_s
        for key in filter(self._evicted.__contains__, self._asked):
            if is_over or not self._reads.is_fetching(key):
                self._read_fetched(key, until_s)
        self._asked = [key for key in self._asked if key in self._evicted]

    def _read_fetched(self, key: Key, until_s: float) -> None:
        ghost = self._evicted.pop(key)
        try:  # the value may have been evicted again, so this can be another fetch
            self._note(key, _mark_of(ghost), self._reads.fetched(key, until_s - now()))
        except CrdtCacheError as error:
            self._fail(key, error)
