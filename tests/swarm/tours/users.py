"""Sessions, locks, one-time codes and rate limits (docs/sessions.md, counters.md, django.md)."""

from __future__ import annotations

from time import sleep

import limits

import crdtcache.contrib.limits  # noqa: F401 - it registers the storage
from crdtcache import LockError, LockNotOwnedError
from crdtcache.contrib.sessions import SessionEnded, Sessions
from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node, sessions


def a_session_lasts_as_long_as_it_is_used(tour):
    brief = in_each_worker(lambda service: Sessions(service.node, ttl=2, name=tour.key))
    read = brief.aget if tour.is_async else brief.get
    token = tour.here.task(brief.log_in("ada"))
    remembered = tour.here.task(brief.log_in("ada", ttl="1h"))
    tour.there.task(brief.save(remembered, {"user": "ada", "cart": 1}))
    for worker in tour.there, tour.here:
        sleep(1.8)
        tour.expect(worker.get(read(token)), {"user": "ada"})
    sleep(2.4)
    tour.expect(tour.there.get(read(token)), None)
    tour.expect(tour.there.get(read(remembered)), {"user": "ada", "cart": 1})


def a_log_out_ends_only_the_sessions_that_it_names(tour):
    users = [tour.key, tour.key, tour.key, f"{tour.key}-other"]
    tokens = [tour.random.choice([tour.here, tour.there]).task(sessions.log_in(user)) for user in users]

    def are_valid():
        return [tour.there.task(sessions.get(token)) is not None for token in tokens]

    tour.there.task(sessions.save(tokens[1], {"cart": 1}))
    tour.here.post((sessions.alog_out if tour.is_async else sessions.log_out)(tokens[0]))
    tour.expect(are_valid(), [False, True, True, True])
    with tour.raises(SessionEnded):
        tour.there.task(sessions.save(tokens[0], {"user": tour.key}))
    tour.here.post((sessions.alog_out_everywhere if tour.is_async else sessions.log_out_everywhere)(tour.key))
    tokens.append(tour.here.task(sessions.log_in(tour.key)))
    tour.expect(are_valid(), [False, False, False, True, True])


def _holding(tour, seconds, **options):
    def hold(service):
        with service.node.lock(tour.key, **options):
            sleep(seconds)

    return hold


def a_caller_waits_for_a_lock_until_its_timeout(tour):
    holder = tour.meanwhile(tour.here.task, _holding(tour, 3, ttl=1, renew=True))
    sleep(SPREAD_S)
    with tour.takes(least=1.9, most=2.2), tour.raises(LockError):
        tour.there.task(_holding(tour, 0, timeout=2))
    with tour.takes(most=1.3):
        tour.there.task(_holding(tour, 0, timeout=5))
    holder.result()


def a_late_holder_leaves_the_lock_to_its_successor(tour):
    late = tour.meanwhile(tour.here.task, _holding(tour, 1.7, ttl=1))
    sleep(1.4)
    successor = tour.meanwhile(tour.random.choice([tour.here, tour.there]).task, _holding(tour, 1, timeout=0))
    with tour.raises(LockNotOwnedError):
        late.result()
    with tour.raises(LockError):
        tour.here.task(_holding(tour, 0, timeout=0))
    successor.result()


def a_lock_is_free_after_an_error_in_its_block(tour):
    with tour.raises(TypeError):
        tour.here.task(_holding(tour, "no number", ttl=30, renew=True))
    with tour.takes(most=SPREAD_S):
        tour.there.task(_holding(tour, 0, timeout=1))


def a_code_has_one_winner_in_each_ttl(tour):
    redeem = (node.aadd if tour.is_async else node.add)(tour.key, True, ttl=2, confirm="region")
    for winners in 1, 0, 1:
        tour.expect(sum(tour.at_once(redeem)), winners)
        sleep(1.3)


def a_counter_keeps_the_ttl_of_its_first_increment(tour):
    for worker, total in (tour.here, 1), (tour.there, 2), (tour.here, 1):
        tour.expect(worker.post(node.incr(tour.key, ttl=2)), total)
        sleep(1.2)
    tour.there.post(node.delete(tour.key))
    tour.expect(tour.here.post(node.incr(tour.key)), 1)


def taken_counts_add_up(tour):
    counter = in_each_worker(lambda service: service.node.counter(tour.key))
    tour.here.post(node.incr(tour.key, 5))
    tour.there.task(node.incr(tour.key, 2))
    first = tour.here.post(counter.take())
    sleep(SPREAD_S)
    tour.expect(first + tour.here.post(counter.take()), 7)


def a_rate_limit_admits_at_most_its_slack_more(tour):
    slack = tour.random.choice([0, 0.25, 0.25])

    def make(service):
        storage = limits.storage.storage_from_string("crdtcache://", node=service.node, slack=slack)
        return limits.strategies.FixedWindowRateLimiter(storage)

    hit = in_each_worker(make).hit(limits.parse("40/day"), tour.key)
    admitted = 0
    for worker in [tour.here, tour.there] * 8:
        admitted += worker.task(lambda service: sum(hit(service) for _ in range(4)))
        sleep(SPREAD_S)
    tour.expect(admitted, min(max(admitted, 40), 40 * (1 + slack)))
