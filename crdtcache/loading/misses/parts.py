"""Makes a result depend on its parts: the cached results that its run has used.

The entry of each part serves the result as a tag (`cache.tags`). So whatever replaces or deletes a part ends the
result in all regions, and the writer needs to know nothing of it. The result also gets the tags and parts of its parts.

Decision: the expiry of a part ends the result too. Once its entry is gone, nothing tells whether a plain `delete` or
`set` has come since. The tag of its call shows only invalidations, which is enough to keep the result as a fallback.

A result with too many parts is not stored, because each hit would check them all. If its function is recursive, the
outermost call remembers it instead. Otherwise the number of runs could grow exponentially.
"""

from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from crdtcache.cache.special_tag_versions import PLACEHOLDER, TOO_MANY
from crdtcache.cache.state.write_gate import WriteKind
from crdtcache.cache.tags import VOID
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.core.entry import Value, version_of
from crdtcache.core.map.internal_keys import is_tag
from crdtcache.core.map.source_lag import SourceLag
from crdtcache.errors import EncodeError, ValueTooLarge
from crdtcache.loading.keys.releases import call_tag
from crdtcache.loading.misses.shared_tag_versions import SharedTagVersions
from crdtcache.loading.misses.source import Source
from crdtcache.loading.results import Load, encoded_result, suppress_not_saved
from crdtcache.loading.runs import MOST_RESULTS, Run, innermost_load, running
from crdtcache.values.tag_envelope import TagVersions

_UNKNOWN_LASTING_MS: Final = 3_600_000  # of a placeholder, if the `ttl` of its function depends on the result


def depend_on_loads(source: Source, loads: Sequence[Load], lists: SharedTagVersions) -> None:
    """Make the running function, if there is one, depend on the values that its call of `source` has got."""
    run = innermost_load(source.cache)
    if run is None:
        return
    inherited = lists.expanded(tuple(each for load in loads for each in load.tag_versions))
    run.learn(inherited)
    for load in loads:
        if load.version is not None:
            depend_on_entry(run, source, load.key, load.version)
        elif TOO_MANY in load.tag_versions:
            _remember(source, load)
        elif run.results is None:  # a page is never stored without its parts
            _depend_on_unstored(run, source, load)
    if run.has_fallback:
        parts = [*(load.key for load in loads), *(key for key, _, _ in inherited if not is_tag(key))]
        run.add_tags(source.cache.converter.tag_keys([*map(call_tag, parts)]))


def depend_on_entry(run: Run, source: Source, key: Hashable, version: tuple[int, int]) -> None:
    """End the result of `run` as soon as `key`, which has a result of `source`, has another `version`."""
    cache = source.cache
    run.learn(((cache.converter.as_key(key), *version),))
    if lag_ms := source.rule.lag_ms:
        in_cut_ms = inf if run.has_lag else cache.lag_after_cuts.for_whole_ms(lag_ms)
        run.until_ms = min(run.until_ms, in_cut_ms, cache.lag_after_cuts.of_value_ms(key, lag_ms))


def _depend_on_unstored(run: Run, source: Source, load: Load) -> None:
    """A part that is not stored, as one that is too large, needs an entry that a `delete` or `set` of its key ends."""
    cache = source.cache
    key = cache.converter.as_key(load.key)
    as_of = load.as_of or cache.began(key)
    lag = SourceLag(source.rule.lag_ms, run.began.wall_ms, shortens=False) if source.rule.lag_ms else None
    hidden = cache.reader.visible(key)
    is_outdated = load.is_private or cache.changes.since([key], run.began, full_wait=True)
    is_unsure = is_outdated or cache.presence_of(key).is_unanswered or cache.reader.peek(key) is not MISSING
    version = None
    if hidden is not None and not is_unsure:
        version = version_of(hidden)
    elif not is_unsure:
        lasting_ms = source.lasting_ms()
        ttl = None if lasting_ms is None else (lasting_ms or _UNKNOWN_LASTING_MS) / 1_000
        with suppress_not_saved(cache, source.rule.name):
            _, version = cache.store_loaded(key, PLACEHOLDER, ttl, as_of, lag=lag, kind=WriteKind.RESULT)
    run.learn((VOID if version is None else (key, *version),))
    if lag is not None and not run.has_lag:
        run.until_ms = min(run.until_ms, cache.lag_after_cuts.for_whole_ms(lag.lag_ms))


def within_limit(run: Run) -> TagVersions:
    """What `run` has learned; or tag versions that keep its result from being stored, if it has too many parts."""
    learned = run.learned or {}
    if len(learned) > MOST_RESULTS and sum(not is_tag(key) for key, _, _ in learned) > MOST_RESULTS:
        text = f"a result of {run.name} has over {MOST_RESULTS:,} cached parts, so it is not stored"
        run.cache.note_once(f"parts {run.name}", text)
    elif TOO_MANY not in learned:
        return tuple(learned)
    return VOID, TOO_MANY


def _outermost(source: Source) -> Run | None:
    return next((run for run in running() if run.name == source.rule.name and run.cache is source.cache), None)


def _remember(source: Source, load: Load) -> None:
    if load.value is not MISSING and (run := _outermost(source)) is not None:
        run.unstored = run.unstored or {}
        with suppress(EncodeError, ValueTooLarge):
            run.unstored[load.key] = encoded_result(source.cache, load.key, load.value, None)


def remembered(source: Source) -> Mapping[Hashable, Value]:
    """The results with too many parts that a running recursion of the function has already got, by their keys."""
    run = _outermost(source)
    return (run and run.unstored) or {}
