"""Makes a result depend on its parts: the cached results that its run has used.

The entry of each part serves the result as a tag (`cache.tags`). So whatever replaces or deletes a part ends the
result in all regions, and the writer needs to know nothing of it. The result also gets the tags and parts of its parts.

Decision: the expiry of a part ends the result too. Once its entry is gone, nothing tells whether a plain `delete` or
`set` has come since. The tag of its call shows only invalidations, which is enough to keep the result as a fallback.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from math import inf

from crdtcache.cache.tags import VOID
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.core.map.internal_keys import TAG, is_tag
from crdtcache.loading.keys.releases import CALL, OWN, call_tag
from crdtcache.loading.misses.shared_tag_versions import SharedTagVersions
from crdtcache.loading.misses.source import Source
from crdtcache.loading.results import Load
from crdtcache.loading.runs import MOST_RESULTS, Run, innermost_load, is_of_a_region
from crdtcache.values.tag_envelope import TagVersions


def depend_on_loads(source: Source, loads: Sequence[Load], lists: SharedTagVersions) -> None:
    """Make the running function, if there is one, depend on the values that its call of `source` has got."""
    run = innermost_load(source.cache)
    if run is None:
        return
    run.is_recursive |= run.name == source.rule.name
    inherited = lists.expanded(tuple(each for load in loads for each in load.tag_versions))
    run.learn(inherited)
    for load in loads:
        if load.version is not None:
            depend_on_entry(run, source, load.key, load.version)
        elif run.results is None:  # a page is never stored without its parts
            _depend_on_unstored(run, source, load)
        _add_lacking_tags(run, source, load)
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
    """A part that is not stored, as one that is too large, can still be invalidated by the tag of its call."""
    cache = source.cache
    is_outdated = cache.invalidations.may_have_changed(cache.converter.as_key(load.key), run.began)
    if load.is_private or is_outdated or cache.reader.peek(load.key) is not MISSING:
        run.learn((VOID,))
    elif source.own_tags is not None:
        run.add_tags(cache.converter.tag_keys([call_tag(load.key)]))


def _add_lacking_tags(run: Run, source: Source, load: Load) -> None:
    """A value from `set` lacks the tags of its function, whose `cache_clear` ends it all the same."""
    if source.own_tags is None or any(each[0] == source.own_tags.names().first_key for each in load.tag_versions[:1]):
        return
    run.add_tags(source.cache.converter.tag_keys([tag for tag in load.tags if tag.startswith(OWN)]))


def within_limit(run: Run) -> TagVersions:
    """What `run` has learned. With too many parts, the result is not stored, because each hit would check them all.

    That of a recursive function is stored without its parts, or the number of its runs could grow exponentially.
    """
    learned = tuple(run.learned or ())
    if len(learned) <= MOST_RESULTS or sum(not is_tag(key) for key, _, _ in learned) <= MOST_RESULTS:
        return learned
    cache = run.cache
    outcome = "only its tags and cache_clear reach it" if run.is_recursive else "it is not stored"
    cache.note_once(f"parts {run.name}", f"a result of {run.name} has over {MOST_RESULTS:,} cached parts, so {outcome}")
    if not run.is_recursive:
        return (VOID,)
    tags = [each for each in learned if is_tag(each[0]) and not str(each[0]).startswith(TAG + CALL)]
    return (*tags, *(each for each in learned if is_of_a_region(cache, each[0])))
