"""Which values other than sessions a full cache must still find (docs/guarantees.md, docs/memory.md)."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from math import inf

from tests.swarm.history import Call, Trouble, named
from tests.swarm.plan import KILLS, OF_LINKS, RESTARTS, region_of
from tests.swarm.promises import SAVED_S, SPREAD_S, Promises

_REPORT_S = 1.2  # a worker reports its hits once a second
_DENIAL_S = 1.5  # beside followers, a replica and its worker each remember a failed search for half a second
_SLACK_PAGES = 80  # so many fit beside all keys of the workloads
_INDEXED_PAGES = 380  # the keys of so many take half of `max_bytes`


class Keeping:
    def __init__(self, calls: list[Call], promises: Promises) -> None:
        self._promises = promises
        set_up = self._set_up = promises.set_up
        self._has_disk = set_up.disk and (set_up.one_copy_per_host or set_up.workers == 1)  # each replica has one
        self._traffic = named(calls, "crawl", "browse")
        self._misses = [call for call in named(calls, "get") if call.result is None]

    def is_full(self, read: Call) -> bool:
        pages = sum(call.args[1] for call in self._traffic if call.began <= read.ended)
        return self._set_up.fills and pages > _SLACK_PAGES

    def may_forget(self, write: Call, read: Call) -> bool:
        """Whether keys fill the memory, and so many have followed that of `write` that it may be gone by `read`."""
        pages = sum(call.args[1] for call in named(self._traffic, "crawl") if call.began <= read.ended)
        if not self._set_up.max_bytes or pages <= _INDEXED_PAGES:
            return False
        return sum(self._pages(write, read).values()) > _SLACK_PAGES

    def keeps(self, write: Call, hits: list[Call], read: Call) -> bool:
        """Whether `read` must find the value of `write`, which `hits` have returned."""
        if not self.is_full(read):
            return True
        if write.ended > read.began or not write.ok or self._remembers_a_miss(read):
            return False
        uses = self._uses(write, self._hits_that_count(write, hits))
        uses = [use for use in uses if use.ended <= read.began and self._is_reported(use, read)]
        for host in self._asked_by(read):
            if self._is_on_disk(host, write, read):
                return True
            own = [use for use in uses if use.host == host]
            ranked = [use for use in own if use is write or not self._is_outranked_in_a_heal(use, own, read)]
            if any(self._stays(host, write, use, read) for use in reversed(ranked)):
                return True
        return False

    def _is_outranked_in_a_heal(self, hit: Call, uses: list[Call], read: Call) -> bool:
        """The order of eviction is approximate (docs/memory.md): a hit soon after another use may not change it.

        That matters when a heal brings so many keys at once that values shrink to their quarter of `max_bytes`.
        """
        if not self._set_up.max_bytes:
            return False
        if not any(self._brings_many_keys(each, hit, read) for each in self._promises.of_hosts(hit.began, read.ended)):
            return False
        earlier = [use for use in uses if use.began < hit.began]
        if not earlier:
            return False
        previous = max(earlier, key=lambda use: use.began)
        return self._pages(previous, hit)[hit.host] <= _SLACK_PAGES < self._pages(previous, read)[hit.host]

    def _brings_many_keys(self, trouble: Trouble, hit: Call, read: Call) -> bool:
        """Whether a cut ends before `read`, beyond which others have written enough pages to fill the index."""
        if trouble.kind != "cut" or trouble.ended > read.ended:
            return False
        crawls = [call for call in named(self._traffic, "crawl") if trouble.began <= call.began <= trouble.ended]
        return sum(call.args[1] for call in crawls if trouble.separates(call.host, hit.host)) > _INDEXED_PAGES

    def _hits_that_count(self, write: Call, hits: list[Call]) -> list[Call]:
        """A hit in shared memory leaves no copy in the worker, which cannot give back a value that is evicted next.

        So the value may be lost before the worker has reported that hit (docs/guarantees.md).
        """
        if not (self._set_up.shared_memory and self._set_up.one_copy_per_host):
            return hits
        counted = []
        for hit in hits:
            if not self._may_be_evicted_unreported(hit, [write, *counted]):
                counted.append(hit)
        return counted

    def _may_be_evicted_unreported(self, hit: Call, earlier: list[Call]) -> bool:
        """Whether pages overfill the cache before the report of `hit`, and no earlier use on its host protects it."""
        report = replace(hit, ended=hit.ended + _REPORT_S)
        if not (self.is_full(report) and self._pages(hit, report)):
            return False
        return not any(use.host == hit.host and self._lasts_until(use, report) for use in earlier)

    def _uses(self, write: Call, hits: list[Call]) -> list[Call]:
        """Key GC may forget an idle value before a follower has reported a hit on its copy (docs/guarantees.md)."""
        if not (self._set_up.max_bytes and self._set_up.one_copy_per_host):
            return [write, *hits]
        uses = [write]
        for hit in hits:
            if not any(self._lasts_until(use, hit) for use in reversed(uses)):
                break
            uses.append(hit)
        return uses

    def _lasts_until(self, use: Call, hit: Call) -> bool:
        """Whether the host of `use` still has the value at `hit`, or at its report if it is on another host."""
        if hit.host != use.host:
            hit = replace(hit, ended=hit.ended + _REPORT_S)
        return self._pages(use, hit)[use.host] <= _SLACK_PAGES

    def _asked_by(self, read: Call) -> list[str]:
        """The hosts from which `read` gets an evicted value (docs/regions.md)."""
        promises = self._promises
        span = read.began, read.ended
        is_hasty = read.entry_point not in ("node", "async")
        if promises.in_outage(read) or (is_hasty and promises.lag(*span)):
            return []
        if promises.of_hosts(*span):  # the way to any other may lead through the trouble
            return [read.host] if promises.connected(read.host, read.host, *span) else []
        return [host for host in promises.hosts if not is_hasty or region_of(host) == region_of(read.host)]

    def _remembers_a_miss(self, read: Call) -> bool:
        """A replica that has found a value nowhere does not ask again for a while. That miss is judged itself."""
        since = read.began - (_DENIAL_S if self._set_up.one_copy_per_host == "process" else 60)
        return any(
            (miss.host, miss.key) == (read.host, read.key) and since < miss.ended < read.began for miss in self._misses
        )

    def _is_reported(self, use: Call, read: Call) -> bool:
        """Whether the replica has the value of `use` again, if that was a hit on a worker's last copy."""
        if not self._set_up.one_copy_per_host:
            return True
        reported = use.ended
        if use.name == read.name:
            reported += _REPORT_S + self._promises.lag(use.began, read.began)
        return reported <= read.began and not self._promises.of_process(use, use.began, reported)

    def _pages(self, use: Call, read: Call) -> Counter[str]:
        """How many pages each host has used between these calls."""
        pages = Counter()
        for call in self._traffic:
            if call.began <= read.ended and use.began <= call.ended + SPREAD_S:
                pages[call.host] += call.args[1]
        return pages

    def _stays(self, host: str, write: Call, use: Call, read: Call) -> bool:
        """Whether the value stays in the memory of `host`, or of those that it hands the value to."""
        pages = self._pages(use, read)
        restarts = [each for each in self._promises.of_hosts(use.began, read.ended) if each.kind in RESTARTS]
        if any(each.kind == "deploy" for each in restarts) and pages:  # the heirs get those pages too
            return False
        is_killed = any(each.kind in KILLS and each.strikes(host) for each in restarts)
        if is_killed and self._set_up.max_bytes and self._pages(write, read)[host] > _SLACK_PAGES:
            return False  # only the latest writes return to memory, and key GC forgets the others (docs/guarantees.md)
        if all(self._is_restored(each, use, read) for each in restarts if each.strikes(host)):
            return pages[host] <= _SLACK_PAGES
        if any(each.kind in KILLS for each in restarts) or self._promises.of_hosts(read.began, read.ended):
            return False
        return all(region_of(each.place) in map(region_of, self._promises.heirs(each)) for each in restarts)

    def _is_restored(self, restart: Trouble, use: Call, read: Call) -> bool:
        """Whether a host has its memory back from its disk. The order of eviction may be another."""
        if not self._has_disk or restart.loses_disk or restart.began < use.ended + _REPORT_S + SAVED_S:
            return False
        if any(restart.began < call.ended and call.began < read.ended for call in self._traffic):
            return False
        return all(each is restart or each.kind in OF_LINKS for each in self._promises.of_hosts(use.began, read.ended))

    def _is_on_disk(self, host: str, write: Call, read: Call) -> bool:
        """Each disk also saves the values that its host has only received. Key GC forgets them."""
        if not self._has_disk or self._set_up.max_bytes:
            return False
        saved = write.ended + SPREAD_S + SAVED_S
        if host != write.host and (self._promises.troubles(write.began, saved) or read.began < saved):
            return False
        own = [each for each in self._promises.of_hosts(write.began, read.ended) if each.strikes(host)]
        if any(each.loses_disk for each in own):
            return False
        first_kill = min((each.began for each in own if each.kind in KILLS), default=inf)
        return first_kill == inf or not self._promises.of_process(write, write.began, saved)
