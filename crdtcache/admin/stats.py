"""`Node.stats`: the counts of a node's components in one dict."""

from __future__ import annotations

from crdtcache.cache.state.node_state import NodeState
from crdtcache.core.report import STATS
from crdtcache.loading.loader_api import LoaderApi


def stats_of(state: NodeState, loads: LoaderApi, port_counts: object) -> dict[str, int]:
    """All counts and sizes. `port_counts` has the hits, misses and writes of clients on the node's ports."""
    state.refuse_interrupt("stats()")
    with state.lock:
        counts = dict.fromkeys(STATS, 0) | state.stats()
    hits, misses = state.lookups()
    own = {
        "hits": hits,
        "misses": misses,
        "fetched": state.usage.fetches,
        "writes": state.writes,
        "unreadable": loads.reader.unreadable,
    }
    for name in "hits", "misses", "writes":
        own[name] += getattr(port_counts, name)
    own |= {"unstored": loads.outcomes.unstored, "unstored_in_transaction": loads.outcomes.unstored_in_transaction}
    own |= {"stale_answers": loads.outcomes.stale_answers, "failed_renewals": loads.outcomes.failed_refreshes}
    own |= {"handlers_failed": state.subscriptions.failed}
    return {**own, **counts}
