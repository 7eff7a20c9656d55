"""Sessions, locks, one-time codes and rate limits (docs/sessions.md, counters.md, django.md)."""

from time import sleep, time

import limits

import crdtcache.contrib.limits  # noqa: F401 - it registers the storage
from crdtcache import LockError, LockNotOwnedError
from crdtcache.contrib.sessions import SessionEnded, Sessions
from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node, sessions


def a_session_lasts_as_long_as_it_is_used(tour):
    brief = _sessions_named(tour.key, ttl=2)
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


def a_caller_waits_for_a_lock_until_its_timeout(tour):
    holder = tour.meanwhile(tour.here.task, tour.holding(3, ttl=1, renew=True))
    sleep(SPREAD_S)
    with tour.takes(least=1.9, most=2.2), tour.raises(LockError):
        tour.there.task(tour.holding(0, timeout=2))
    with tour.takes(most=1.3):
        tour.there.task(tour.holding(0, timeout=5))
    holder.result()


def a_late_holder_leaves_the_lock_to_its_successor(tour):
    late = tour.meanwhile(tour.here.task, tour.holding(1.7, ttl=1))
    sleep(1.4)
    successor = tour.meanwhile(tour.random.choice([tour.here, tour.there]).task, tour.holding(1, timeout=0))
    with tour.raises(LockNotOwnedError):
        late.result()
    with tour.raises(LockError):
        tour.here.task(tour.holding(0, timeout=0))
    successor.result()


def a_lock_is_free_after_an_error_in_its_block(tour):
    with tour.raises(TypeError):
        tour.here.task(tour.holding("no number", ttl=30, renew=True))
    with tour.takes(most=SPREAD_S):
        tour.there.task(tour.holding(0, timeout=1))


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


def each_change_of_a_session_waits_without_the_middleware(tour):
    own, other = (tour.awaiting(_sessions_named(name)) for name in (tour.key, f"{tour.key}s"))
    elsewhere = tour.here.task(other.log_in(7))
    for is_everywhere in False, True:
        token = tour.here.task(own.log_in(7, {"cart": 0}))
        tour.expect(tour.there.task(own.get(token)), {"user": 7, "cart": 0})
        tour.here.task(own.save(token, {"user": 7, "theme": "dark"}))
        tour.expect(tour.there.task(own.get(token)), {"user": 7, "theme": "dark"})
        tour.here.task(own.log_out_everywhere(7) if is_everywhere else own.log_out(token))
        tour.expect(tour.there.task(own.get(token)), None)
        with tour.raises(SessionEnded):
            tour.there.task(own.save(token, {"user": 7}))
    tour.expect([tour.there.task(own.get(token)) for token in (elsewhere, None, "")], [None] * 3)
    tour.expect(tour.there.task(other.get(elsewhere)), {"user": 7})


def _sessions_named(name, ttl=60):
    return in_each_worker(lambda service: Sessions(service.node, ttl=ttl, name=name))


def a_remembered_session_slides_by_its_own_ttl(tour):
    brief = tour.awaiting(_sessions_named(tour.key, ttl=0.5))
    token = tour.here.post(brief.log_in("ada", ttl=2))
    tour.there.post(brief.log_in("ada"))
    for use in brief.get(token), brief.save(token, {"user": "ada"}):
        sleep(1.6)
        tour.there.post(use)
    for seconds, right in (1.6, {"user": "ada"}), (2.4, None):
        sleep(seconds)
        tour.expect(tour.here.get(brief.get(token)), right)


def a_delete_frees_a_lock_and_no_renewal_takes_it_back(tour):
    holder = tour.meanwhile(tour.here.task, tour.holding(1.5, ttl=1, renew=True))
    sleep(SPREAD_S)
    tour.there.post(node.delete(f"__lock__:{tour.key}"))
    first = tour.there.task(tour.holding(3, timeout=0))
    with tour.raises(LockNotOwnedError):
        holder.result()
    tour.expect(tour.here.task(tour.holding(0, timeout=1)) > first)


def a_rate_limit_counts_costs_for_each_client_and_window(tour):
    strategy = tour.random.choice(["fixed-window", "sliding-window-counter"])
    slack = tour.random.choice([0, 0.25])  # a small limit gets none

    def make(service):
        scheme, package = ("async+crdtcache://", limits.aio) if tour.is_async else ("crdtcache://", limits)
        storage = limits.storage.storage_from_string(scheme, node=service.node, slack=slack)
        return package.strategies.STRATEGIES[strategy](storage)

    def is_admitted(worker, client):
        sleep(0.15)
        return worker.get(limiter.hit(limits.parse("4 per 2 seconds"), tour.key, client, cost=2))

    limiter = in_each_worker(make)
    sleep(-time() % 2)  # a window begins
    tour.expect([is_admitted(worker, "ada") for worker in (tour.here, tour.there, tour.here)], [True, True, False])
    tour.expect(is_admitted(tour.there, "bob"))
    sleep(4)
    tour.expect(is_admitted(tour.there, "ada"))
