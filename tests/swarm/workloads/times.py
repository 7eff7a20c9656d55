"""A write arrives one network delay later, and no call waits for longer than the manual says (docs/waiting.md).

`announce` writes outside a request and waits for nobody, so nothing hurries its write. `watch` runs in a worker of
another host, which has a copy of the old value. It returns the time at which it first saw the new one, or None.
"""

from __future__ import annotations

from tests.swarm.history import Check, answered, named
from tests.swarm.plan import region_of

# One way takes under 1 ms within a region, and 40 ms between two. Writes may wait for others, to share a frame.
_NEAR_S = 0.03
_FAR_S = 0.13
_WATCH_S = 0.25

_CONFIRMED = ("put", "delete", "change", "revoke", "log_in", "log_out", "incr")
_CALM_S = 0.05  # a few round trips within a region
_LIMITS_S = {"delete": 1, "change": 1, "revoke": 1, "incr": 1, "log_in": 1, "redeem": 2}


def requests(clients):
    random = clients.random
    for number in range(4):
        key = f"node-news-{number}"
        at = round(random.uniform(1, clients.set_up.busy_s), 3)
        writer, reader = random.sample(clients.set_up.hosts, 2)
        news = random.choice(["new", None])
        yield clients.request(at - 0.5, "announce", key, "old")._replace(host=writer)
        yield clients.request(at - 0.002, "watch", key, news, _WATCH_S)._replace(host=reader)
        yield clients.request(at, "announce", key, news)._replace(host=writer)


def checks(calls, promises):
    if not (named(calls, "clear") or promises.set_up.max_bytes):  # either may remove the news
        yield from _of_arrivals(calls, promises)
    for call in answered(calls, *_CONFIRMED, "redeem"):
        if not _waits_for_more(call, promises.set_up):
            yield from _of_a_wait(call, promises)


def _of_arrivals(calls, promises):
    for watch in answered(calls, "watch"):
        for write in answered(calls, "announce", key=watch.key):
            if write.args[1] == watch.args[1] and promises.is_calm(0, watch.ended):
                way_s = _NEAR_S if region_of(write.host) == region_of(watch.host) else _FAR_S
                holds = watch.result is not None and watch.result <= write.ended + way_s
                yield Check("a write arrives one network delay later", holds, (write, watch))


def _waits_for_more(call, set_up):
    """Whether `call` may wait for more than its region: for all regions, a disk or an evicted value."""
    asks_all = "all" in call.args or (set_up.wait_for == "all" and call.entry_point not in ("node", "async"))
    shares_a_blocked_loop = set_up.django and call.entry_point in ("async", "adjango")
    return asks_all or shares_a_blocked_loop or set_up.durable or (set_up.fills and call.name not in ("put", "delete"))


def _of_a_wait(call, promises):
    took_s = call.ended - call.began
    if call.name in _CONFIRMED and promises.is_calm(0, call.ended) and not promises.set_up.job_bytes:
        yield Check("a change waits only for its region", took_s <= _CALM_S, (call,))
    elif call.name in _LIMITS_S and promises.is_healthy(call):
        allowed_s = _LIMITS_S[call.name] + _CALM_S
        if call.is_confirmed and call.name in ("log_in", "redeem"):
            allowed_s += 1  # after a wait in vain, the middleware waits too
        yield Check("a wait ends at its timeout", took_s <= allowed_s, (call,))
