"""Each rule rejects a history that breaks it, also beside a fault that does not explain it."""

from asyncio import CancelledError
from dataclasses import replace

import pytest

from crdtcache import NoAnswer
from tests.swarm.entry_points.holding import Held
from tests.swarm.history import Call, Start, Trouble
from tests.swarm.plan import SetUp
from tests.swarm.promises import Promises
from tests.swarm.workloads import JUDGES, times


def call(at, host, name, *args, result=None, takes=0.01):
    return Call(f"eu-{host}", 0, "node", name, ("key", *args), at, at + takes, result=result)


def hold(at, host, *, takes=1, owned=True, token=None):
    return call(at, host, "hold", 30, False, 0, takes, result=Held(at, at + takes, owned, token), takes=takes)


def broken(calls, *troubles, **set_up):
    promises = Promises(SetUp(**set_up), list(troubles))
    return sorted({check.rule for workload in JUDGES for check in workload.checks(calls, promises) if not check.holds})


PUT = call(1, 1, "put", "old", None)
LOG_IN = call(1, 1, "log_in")
INCR = call(1, 1, "incr", 4)

# In these, eu-2 has missed something.
UNLESS_CUT_OFF = {
    "the later write wins": [PUT, call(2, 1, "delete"), call(3, 2, "get", "one", result="old")],
    "a value in use stays": [PUT, call(20, 2, "get", "one")],
    "a user stays logged in": [LOG_IN, call(1.1, 2, "visit")],
    "the next request sees a save": [LOG_IN, call(2, 1, "save", 1, result=True), call(3, 2, "visit", result=0)],
    "a log-out is final": [LOG_IN, call(2, 1, "log_out", False), call(3, 2, "visit", result=0)],
    "a confirmed invalidation holds": [call(1, 1, "change", result=1), call(2, 2, "load", result=(0, 0))],
    "a plain add has one winner in its region": [call(1, 1, "claim", result=True), call(1, 2, "claim", result=True)],
    "a plain add has a winner": [call(20, 1, "claim", result=False), call(20, 2, "claim", result=False)],
    "a job has a winner": [call(20, 1, "elect", result=False), call(20, 2, "elect", result=False)],
    "a clear beats an older load": [call(1, 1, "clear", result=1), call(2, 2, "load", result=(0, 0))],
    "a lock has one holder": [hold(1, 1, takes=4), hold(2, 2)],
    "a free lock is granted": [call(20, 2, "hold", 30, False, 0, 0)],
    "a code is redeemed once": [call(1, 1, "redeem", result=True), call(1, 2, "redeem", result=True)],
    "a code has a winner": [call(20, 1, "redeem", result=False), call(20, 2, "redeem", result=False)],
    "increments add up": [INCR, call(20, 2, "count", result=0)],
}
ALWAYS = {
    "a job has one winner in all regions": [call(1, 1, "elect", result=True), call(1, 2, "elect", result=True)],
    "fencing tokens rise": [hold(1, 1, token=7), hold(3, 2, token=7)],
    "a revoked value ends in time": [call(1, 1, "revoke", result=1), call(5.6, 2, "authorize", result=(0, 0))],
    "a lock expires": [hold(1, 2, takes=31)],
    "an idle session ends": [LOG_IN, call(1900, 2, "visit", result=0)],
    "a holder keeps its lock": [hold(1, 2, owned=False)],
    "a read returns only what was written": [PUT, call(2, 2, "get", "one", result="other")],
    "an entry expires": [call(1, 1, "put", "old", 1), call(3.2, 2, "get", "one", result="old")],
    "an increment counts at most once": [INCR, call(2, 2, "count", result=8)],
}


@pytest.mark.parametrize("rule", [*UNLESS_CUT_OFF, *ALWAYS])
def test_only_a_cut_of_the_host_itself_can_be_an_exemption(rule):
    calls = (UNLESS_CUT_OFF | ALWAYS)[rule]
    assert broken(calls) == [rule]
    assert broken(calls, Trouble("cut", "eu-3", 0, 10)) == [rule]
    assert broken(calls, Trouble("cut", "eu-2", 0, 30)) == ([rule] if rule in ALWAYS else [])


@pytest.mark.parametrize(
    ("stop", "cut_ends", "disk", "must_stay"),
    [("crash", 7, False, False), ("crash", 7, True, True), ("deploy", 7, False, True), ("deploy", 20, False, False)],
)
def test_an_unsent_write_needs_a_disk_or_a_close_that_outlasts_the_cut(stop, cut_ends, disk, must_stay):
    troubles = Trouble("cut", "eu-1", 0, cut_ends), Trouble(stop, "eu-1", 5, 21)
    assert bool(broken([PUT, call(40, 2, "get", "one")], *troubles, disk=disk)) == must_stay


@pytest.mark.parametrize(
    ("kill", "must_stay"),
    [
        (Trouble("kill", "eu-1", 1.02, 2, process="replica"), True),
        (Trouble("kill", "eu-1", 9, 10, process="replica"), True),
        (Trouble("kill", "eu-1", 12, 13, process="replica"), False),
        (Trouble("kill", "eu-1", 1.02, 2, process=0), False),
        (Trouble("crash", "eu-1", 9, 10), False),
    ],
)
def test_a_worker_that_outlives_its_replica_resends_its_recent_writes(kill, must_stay):
    cut = Trouble("cut", "eu-1", 0, 20)
    assert bool(broken([PUT, call(40, 2, "get", "one")], cut, kill, one_copy_per_host="process")) == must_stay
    elsewhere = Trouble("stall", "eu-3", 1, 11, process=0)
    assert (
        bool(broken([PUT, call(40, 2, "get", "one")], cut, kill, elsewhere, one_copy_per_host="process")) == must_stay
    )


def replica_killed(host, at):
    return Trouble("kill", f"eu-{host}", at, at + 0.2, process="replica")


@pytest.mark.parametrize(
    ("troubles", "must_stay"),
    [
        ([replica_killed(2, 1.02)], False),
        ([replica_killed(2, 0.95)], True),  # it has never had the value
        ([replica_killed(2, 1.02), Trouble("cut", "eu-2", 0, 5)], True),  # nor has this one
        ([Trouble("kill", "eu-2", 1.02, 1.22, process=0)], True),  # only a worker
        ([Trouble("deploy", "eu-2", 1.02, 1.22)], True),
    ],
)
def test_only_a_value_may_end_with_both_replicas_that_had_it(troubles, must_stay):
    def is_broken(*calls):
        return bool(broken(calls, *troubles, replica_killed(1, 1.05), n=2, one_copy_per_host="process"))

    assert is_broken(PUT, call(40, 2, "get", "one")) == must_stay
    assert is_broken(call(0, 1, "put", "old", None), call(1, 1, "delete"), call(40, 2, "get", "one", result="old"))


def counts_at_the_heal(written_at=6, writer=1, healed_at=20, read_at=20.1, cut_off="eu-1", **set_up):
    """Whether the worker of a replica that was killed during a cut must count an increment."""
    troubles = Trouble("cut", cut_off, 5, healed_at), Trouble("kill", "eu-1", 8, 8.2, process="replica")
    calls = [call(written_at, writer, "incr", 4), call(read_at, 1, "count", result=0)]
    return bool(broken(calls, *troubles, n=3, one_copy_per_host="process", disk=True, **set_up))


def test_only_a_neighbour_at_the_heal_may_lack_a_saved_increment():
    assert not counts_at_the_heal()
    assert counts_at_the_heal(read_at=19)  # the worker reaches no neighbour yet
    assert counts_at_the_heal(read_at=24)  # the new replica has had time to join
    assert counts_at_the_heal(join_timeout=2)  # it has got ready alone
    assert counts_at_the_heal(cut_off="eu-2")  # it has joined eu-3
    assert counts_at_the_heal(cut_off="eu-2", writer=3)
    assert counts_at_the_heal(written_at=1)  # the neighbour has the increment
    assert counts_at_the_heal(written_at=9)  # the killed replica has never had it
    assert counts_at_the_heal(regions=("eu", "us", "asia"))  # the host has no neighbour


@pytest.mark.parametrize("preset", [False, True])
def test_a_new_replica_with_a_recent_disk_gets_ready_during_a_long_cut(preset):
    assert counts_at_the_heal(healed_at=60, read_at=60.1, preset=preset)


@pytest.mark.parametrize(("killed_at", "must_stay"), [(8, True), (16, False)])
def test_a_worker_at_a_neighbour_shows_the_writes_that_it_resends(killed_at, must_stay):
    troubles = Trouble("cut", "eu-1", 5, 20), Trouble("kill", "eu-1", killed_at, killed_at + 0.2, process="replica")
    calls = [call(6, 1, "log_in"), call(20.1, 1, "visit")]
    assert bool(broken(calls, *troubles, one_copy_per_host="process", disk=True)) == must_stay


@pytest.mark.parametrize(
    ("value", "small_at", "read_at", "way", "may_miss"),
    [
        (b"large", 5, 5.02, "plain", True),
        (b"large", 5, 5.02, "one", False),
        (b"large", 4, 5.02, "plain", False),
        (b"large", 5, 9, "plain", False),
        ("short", 5, 5.02, "plain", False),
    ],
)
def test_only_a_plain_read_may_miss_while_a_large_value_overwrites_another(value, small_at, read_at, way, may_miss):
    calls = [PUT, call(small_at, 1, "put", "small", None), call(5, 1, "put", value, None), call(read_at, 2, "get", way)]
    assert broken(calls) == ([] if may_miss else ["a value in use stays"])


@pytest.mark.parametrize(("host", "hits"), [(1, []), (2, [call(5.02, 2, "get", "plain", result=b"large")])])
def test_a_process_that_has_had_the_large_value_may_not_miss(host, hits):
    writes = [PUT, call(5, 1, "put", "small", None), call(5, 1, "put", b"large", None)]
    assert broken([*writes, *hits, call(5.04, host, "get", "plain")]) == ["a value in use stays"]


def test_a_full_cache_may_lose_a_value_only_if_it_was_not_used_since_it_filled():
    calls = [PUT, call(2, 1, "crawl", 150), call(20, 2, "get", "one")]
    assert not broken(calls, maxsize=150)
    assert broken([*calls, call(5, 1, "get", "one", result="old")], maxsize=150)


@pytest.mark.parametrize("rival_at", [1.001, 5])
def test_a_paused_call_may_not_free_a_code(rival_at):
    rival = call(rival_at, 3, "redeem", result=False, takes=4)
    calls = [call(1, 1, "redeem", result=True), rival, call(20, 2, "redeem", result=True)]
    assert broken(calls, Trouble("pause", "eu-3", rival_at, rival.ended))


@pytest.mark.parametrize(
    ("sharing", "paused", "total", "is_exempt"),
    [
        ("process", "eu-2", 16, True),
        ("process", "eu-2", 80, False),
        ("process", "eu-3", 16, False),
        (False, "eu-2", 16, False),
    ],
)
def test_only_a_follower_in_an_outage_may_count_on_its_own(sharing, paused, total, is_exempt):
    calls = [INCR, call(2, 1, "incr", 64), call(19, 2, "incr", 16), call(20, 2, "count", result=total)]
    assert bool(broken(calls, Trouble("pause", paused, 10, 19), one_copy_per_host=sharing)) != is_exempt


@pytest.mark.parametrize("rule", UNLESS_CUT_OFF)
@pytest.mark.parametrize(
    "trouble",
    [
        Trouble("delay", "eu-2", 0, 30, by=0.05),
        Trouble("pause", "eu-2", 0.6, 0.9),
        Trouble("stall", "eu-2", 0, 10, process=1),
        Trouble("kill", "eu-2", 0, 10, process=1),
        Trouble("cut", "eu-2", 0, 10, towards="eu-3"),
    ],
    ids=lambda trouble: trouble.kind,
)
def test_a_hiccup_or_the_fault_of_another_worker_or_link_is_no_exemption(rule, trouble):
    assert broken(UNLESS_CUT_OFF[rule], trouble, workers=2, one_copy_per_host="process") == [rule]


def test_a_holder_in_another_region_is_no_exemption():
    calls = [hold(1, 1, takes=4), replace(hold(1.01, 1, takes=0.1), host="us-1"), hold(2, 2)]
    assert not broken(calls[:2], regions=("eu", "us"))
    assert broken(calls, regions=("eu", "us")) == ["a lock has one holder"]


@pytest.mark.parametrize("troubles", [[], [Trouble("crash", "eu-1", 9, 10)]], ids=["calm", "crashed"])
@pytest.mark.parametrize("limit", [{"maxsize": 200}, {"max_bytes": 160_000}], ids=str)
def test_a_full_cache_does_not_justify_the_loss_of_an_idle_session(troubles, limit):
    crawls = [call(6, host, "crawl", 500) for host in (1, 2, 3)]
    assert broken([LOG_IN, *crawls, call(600, 2, "visit")], *troubles, **limit) == ["a user stays logged in"]


@pytest.mark.parametrize(("user", "used_at", "is_exempt"), [(1, 3, True), (1, 9, False), (2, 3, False)])
def test_the_heaviest_writer_may_lose_only_what_it_alone_used_before_its_writes(user, used_at, is_exempt):
    hit = call(used_at, user, "get", "one", result="old")
    calls = [PUT, hit, call(5, 1, "crawl", 100), call(5, 2, "crawl", 30), call(20, 1, "get", "one")]
    assert broken(calls, max_bytes=160_000) == ([] if is_exempt else ["a value in use stays"])


@pytest.mark.parametrize("loses_disk", [False, True])
def test_an_evicted_value_outlives_all_hosts_on_their_disks(loses_disk):
    calls = [PUT, call(2, 1, "crawl", 200), call(20, 2, "get", "one")]
    crash = Trouble("power", "all", 9, 10, loses_disk=loses_disk)
    assert bool(broken(calls, crash, maxsize=200, disk=True)) != loses_disk


def test_a_cancelled_delete_takes_effect():
    delete = replace(call(2, 1, "delete"), ok=False, error=CancelledError())
    assert broken([PUT, delete, call(3, 2, "get", "one", result="old")]) == ["the later write wins"]


@pytest.mark.parametrize(("until", "is_exempt"), [(4.5, True), (6, False)])
def test_a_stalled_follower_trusts_its_entries_only_for_its_lease(until, is_exempt):
    calls = [PUT, call(2.5, 1, "delete"), call(until, 2, "get", "plain", result="old")]
    assert bool(broken(calls, Trouble("stall", "eu-2", 2, until, process=0), one_copy_per_host="process")) != is_exempt


@pytest.mark.parametrize(("second", "rules"), [("old", []), ("rival", ["nodes converge"])])
def test_either_of_two_crossing_writes_may_win_but_not_both(second, rules):
    reads = [call(5, 1, "get", "one", result="old"), call(5, 2, "get", "one", result=second)]
    assert broken([PUT, call(1, 2, "put", "rival", None), *reads]) == rules


@pytest.mark.parametrize(("wait_for", "rules"), [("region", []), ("all", ["the later write wins"])])
def test_the_delete_of_an_adapter_waits_as_far_as_its_option_says(wait_for, rules):
    delete = replace(call(2, 1, "delete"), entry_point="flask")
    read = replace(call(2.02, 1, "get", "one", result="old"), host="us-1")
    assert broken([PUT, delete, read], regions=("eu", "us"), wait_for=wait_for) == rules


def test_a_lock_that_a_neighbour_has_granted_after_a_stall_is_renewed_there():
    holder = call(5, 1, "hold", 2.5, True, 0, 3, result=Held(5, 8, True), takes=3)
    assert not broken([holder], Trouble("stall", "eu-1", 1, 9, process="replica"), one_copy_per_host="process")


@pytest.mark.parametrize(("stalled_at", "rules"), [(2, ["a lock expires"]), (3, [])])
def test_a_lock_is_not_renewed_while_its_replica_stands_still(stalled_at, rules):
    holder = call(1, 1, "hold", 2.5, True, 0, 4, result=Held(1, 5, True), takes=4)
    stall = Trouble("stall", "eu-1", stalled_at, 9, process="replica")
    assert broken([holder], stall, one_copy_per_host="process") == rules
    assert not broken([holder], stall, Trouble("kill", "eu-1", 3, 3.2, process="replica"), one_copy_per_host="process")


def test_a_healthy_cache_does_not_repeat_a_query():
    assert broken([call(at, 1, "load", result=(0, at)) for at in (1, 3)]) == ["a result is reused"]


def test_nor_does_a_full_one_that_has_recovered():
    loads = [call(at, 1, "load", result=(0, at)) for at in (10, 12)]
    assert broken(loads, Trouble("crash", "eu-1", 1, 2), maxsize=100) == ["a result is reused"]
    assert not broken(loads, Trouble("crash", "eu-1", 10.5, 11), maxsize=100)


def test_the_stall_of_a_worker_neither_delays_nor_saves_a_write_that_its_replica_has_acknowledged():
    calls = [LOG_IN, call(2, 1, "save", 1, result=True), call(4, 2, "visit", result=0), call(30, 2, "visit", result=0)]
    stall = Trouble("stall", "eu-1", 2.02, 6, process=0)
    power = Trouble("power", "eu-1", 2.02, 3)
    alone_in_its_region = {"regions": ("eu", "us"), "n": 2, "one_copy_per_host": "process"}
    calls = [replace(each, host="us-1") if each.name == "visit" else each for each in calls]
    assert broken(calls[:3], stall, **alone_in_its_region) == ["the next request sees a save"]
    assert not broken(calls, stall, power, **alone_in_its_region)


@pytest.mark.parametrize(("is_cut_off", "at", "is_exempt"), [(True, 12, True), (True, 12.6, False), (False, 12, False)])
def test_a_paused_replica_may_ignore_its_followers_only_while_it_waits_for_a_peer(is_cut_off, at, is_exempt):
    change = replace(call(at, 1, "change", result=1), worker=1)
    troubles = [Trouble("stall", "eu-1", 4, 8, process=0), *[Trouble("cut", "eu-2", 5, 20)] * is_cut_off]
    found = broken([change, call(at + 0.02, 1, "load", result=(0, 0))], *troubles, one_copy_per_host=True, workers=2)
    assert found == ([] if is_exempt else ["a confirmed invalidation holds"])


@pytest.mark.parametrize(("rival_at", "must_wait"), [(1.02, False), (1.6, True)])
def test_a_deploy_during_a_call_does_not_make_a_claim_cross_regions_sooner(rival_at, must_wait):
    rival = replace(hold(rival_at, 1, takes=3), host="us-1")
    found = broken([hold(1, 1, takes=2), rival], Trouble("deploy", "us-1", 4, 6), n=2, regions=("eu", "us"))
    assert found == (["a lock has one holder"] if must_wait else [])


@pytest.mark.parametrize(("clear_at", "is_exempt"), [(1, False), (4, True)])
def test_only_a_clear_that_a_winner_has_not_seen_may_free_its_code(clear_at, is_exempt):
    tries = [call(6, 1, "redeem", result=False), call(6, 2, "redeem", result=True), call(30, 1, "redeem", result=True)]
    found = broken([call(clear_at, 1, "clear", result=1), *tries], Trouble("cut", "eu-1", 3, 10))
    assert found == ([] if is_exempt else ["a code is redeemed once"])


@pytest.mark.parametrize(("host", "rules"), [("eu-2", ["the later write wins"]), ("us-1", [])])
def test_the_middleware_confirms_a_plain_write_only_in_its_region(host, rules):
    put = replace(call(2, 1, "put", "new", None), is_confirmed=True)
    read = replace(call(2.02, 1, "get", "one", result="old"), host=host)
    assert broken([PUT, put, read], regions=("eu", "us")) == rules


def test_a_process_may_not_go_back_to_an_older_value_even_in_a_cut():
    reads = [call(at, 2, "get", "one", result=result) for at, result in [(2.1, "new"), (4, "old")]]
    found = broken([PUT, call(2, 1, "put", "new", None), *reads], Trouble("cut", "eu-2", 2.05, 9))
    assert found == ["a process reads no older value than before", "nodes converge", "the later write wins"]


@pytest.mark.parametrize(("place", "freed_at", "may_miss"), [("all", 21, True), ("all", 9, False), ("eu-1", 21, False)])
def test_full_disks_may_end_a_session_but_undo_no_log_out(place, freed_at, may_miss):
    troubles = Trouble("full", place, 3, freed_at), Trouble("crash", "all", 20, 22)
    assert bool(broken([LOG_IN, call(40, 2, "visit")], *troubles, disk=True)) != may_miss
    revived = [LOG_IN, call(5, 1, "log_out", False), call(40, 2, "visit", result=0)]
    assert broken(revived, *troubles, disk=True) == ["a log-out is final"]


@pytest.mark.parametrize(("editions", "is_lost"), [({2: 9}, False), ({2: 8, 1: 1}, True), ({2: 8, None: 1}, True)])
def test_a_bulk_job_may_leave_neither_an_old_row_nor_a_gap(editions, is_lost):
    calls = [call(1, 1, "store_rows", 60, 2), call(9, 2, "audit", 60, result=editions)]
    assert broken(calls) == ["a bulk job loses no write"] * is_lost


@pytest.mark.parametrize(("seen_at", "is_late"), [(1.02, False), (1.1, True), (None, True)])
def test_a_write_must_reach_its_region_within_milliseconds(seen_at, is_late):
    calls = [call(1, 1, "announce", "new"), call(1, 2, "watch", "new", result=seen_at)]
    assert broken(calls) == ["a write arrives one network delay later"] * is_late


def test_only_a_fault_justifies_a_wait_and_none_a_longer_one_than_its_timeout():
    cut = Trouble("cut", "eu-2", 0, 9)
    assert broken([call(1, 1, "delete", takes=1)]) == ["a change waits only for its region"]
    assert not broken([call(1, 1, "delete", takes=1)], cut)
    assert broken([call(1, 1, "delete", takes=2)], cut) == ["a wait ends at its timeout"]


def test_a_deployed_host_must_have_a_log_out_as_soon_as_it_serves():
    calls = [LOG_IN, call(5, 1, "log_out", False), call(5.1, 2, "visit", result=0)]
    deploy = Trouble("deploy", "eu-2", 3, 5.05)
    assert broken(calls, deploy) == ["a log-out is final"]
    assert not broken(calls, deploy, Trouble("cut", "eu-2", 4, 9))


def test_a_cut_does_not_exempt_a_process_that_wavers_between_two_concurrent_writes():
    writes = [call(1, 1, "put", "a", None), call(1, 2, "put", "b", None)]
    reads = [call(at, 2, "get", "one", result=value) for at, value in enumerate("abab", start=2)]
    cut = Trouble("cut", "eu-2", 1.005, 30)
    assert broken(writes + reads, cut) == ["nodes converge"]
    assert broken(writes + reads[1:3], cut) == []


@pytest.mark.parametrize(("place", "is_broken"), [("eu-2", True), ("all", False)])
def test_a_restarted_process_reads_no_older_value_if_a_peer_has_kept_the_newer(place, is_broken):
    reads = [call(at, 2, "get", "one", result=result) for at, result in [(3, "new"), (20, "old")]]
    found = broken([PUT, call(2, 1, "put", "new", None), *reads], Trouble("crash", place, 5, 6))
    assert ("a process reads no older value than before" in found) == is_broken


# ---- outages ------------------------------------------------------------------------------------------------------

SHARING = {"one_copy_per_host": "process", "disk": True}
ALONE = {**SHARING, "n": 1}  # eu-2 then has no neighbour
KILL = Trouble("kill", "eu-2", 5, 5.2, process="replica")
STALL = Trouble("stall", "eu-2", 5, 35, process="replica")
ISSUE = call(1, 1, "issue", "valid")
GONE = call(50, 1, "look_up")


@pytest.mark.parametrize(
    "calls",
    [
        [ISSUE, call(9, 2, "take"), GONE],
        [ISSUE, replace(call(9, 2, "take"), ok=False, error=NoAnswer()), GONE],
        [ISSUE, call(9, 2, "offer", "forged", result="forged"), replace(GONE, result="forged")],
    ],
)
def test_a_call_in_an_outage_may_not_destroy_a_token(calls):
    assert broken(calls, STALL, **SHARING) == ["a call without an answer destroys nothing"]
    assert not broken(calls, STALL, Trouble("cut", "eu-2", 0, 30), **SHARING)


def test_a_token_is_gone_exactly_if_it_was_taken():
    take = call(6, 1, "take", result="valid")
    assert not broken([ISSUE, take, GONE], KILL, **SHARING)
    assert broken([ISSUE, take, replace(GONE, result="valid")], KILL, **SHARING) == ["a taken token is gone"]


def test_a_token_has_one_taker():
    take, rival = call(6, 1, "take", result="valid"), call(6, 2, "take")
    assert not broken([ISSUE, take, rival])
    assert "a token has one taker in a region" in broken([ISSUE, take, replace(rival, result="valid")])


@pytest.mark.parametrize(("outage", "read_at", "is_exempt"), [(KILL, 7, False), (STALL, 7, True), (STALL, 9, False)])
def test_only_a_lease_justifies_an_old_result_in_an_outage(outage, read_at, is_exempt):
    calls = [call(6, 1, "change", result=1), call(read_at, 2, "load", result=(0, 5.5))]
    assert broken(calls, outage, **SHARING) == ([] if is_exempt else ["no result is kept without a lease"])


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_a_response_in_an_outage_confirms_only_what_outlives_its_worker(is_confirmed):
    change = replace(call(6, 2, "change", result=1), is_confirmed=is_confirmed)
    kill = Trouble("kill", "eu-2", 6.02, 6.2, process=0)
    assert bool(broken([change, call(20, 1, "load", result=(0, 0))], KILL, kill, **SHARING)) == is_confirmed


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_an_import_may_lose_rows_only_if_its_wait_fails(is_confirmed):
    calls = [call(4, 2, "import_rows", 70, 2, result=is_confirmed), call(20, 2, "audit", 70, result={1: 3, 2: 7})]
    assert broken(calls, KILL, **SHARING) == ["a wait confirms no lost write"] * is_confirmed


def test_the_calls_of_an_outage_neither_wait_anew_nor_spin():
    assert not broken([call(6, 2, "get", "one", takes=21)], STALL, **ALONE)
    late = call(20, 2, "get", "one", takes=10)
    assert broken([late], STALL, **ALONE) == ["the calls of an outage share its timeout"]
    assert broken([replace(late, began=29, wake_ups=10_000)], STALL, **ALONE) == ["no call spins"]


@pytest.mark.parametrize(("outage", "failover_at"), [(KILL, 6), (STALL, 9.1)])
def test_an_outage_beside_a_healthy_neighbour_exempts_nothing_after_the_failover(outage, failover_at):
    def rules(at, *further, **set_up):
        calls = [PUT, call(at, 2, "get", "plain"), call(at, 2, "count", takes=3)]
        return broken(calls, outage, *further, **{**SHARING, "n": 2, **set_up})

    assert rules(failover_at + 0.1) == ["a failover ends an outage", "a value in use stays"]
    assert not rules(failover_at - 0.2)
    assert not rules(failover_at + 0.1, Trouble("cut", "eu-1", 4, 30))
    assert not rules(failover_at + 0.1, one_copy_per_host=True)


@pytest.mark.parametrize(
    ("further", "set_up", "has_one"),
    [
        ([], {}, True),
        ([Trouble("stall", "eu-2", 5, 10, process=0)], {}, True),
        ([Trouble("power", "eu-3", 0, 30)], {"n": 3}, True),
        ([Trouble("power", "eu-1", 0, 30)], {}, False),
        ([Trouble("cut", "eu-2", 0, 30)], {}, False),
        ([], {"one_copy_per_host": True}, False),
    ],
)
def test_a_request_may_fail_only_without_a_healthy_replica(further, set_up, has_one):
    promises = Promises(SetUp(**{**SHARING, "n": 2, **set_up}), [STALL, *further])
    assert promises.has_a_healthy_replica(call(6, 2, "incr", 1)) == has_one


def test_a_fresh_code_outlasts_a_failover():
    calls = [call(5.5, 2, "redeem", result=False, takes=2)]
    assert broken(calls, STALL, **SHARING) == ["a code has a winner", "a fresh code is accepted"]
    assert not broken(calls, STALL, Trouble("cut", "eu-2", 0, 30), **SHARING)


@pytest.mark.parametrize(("kind", "is_exempt"), [("deploy", False), ("crash", False), ("power", True)])
def test_among_following_hosts_only_a_silent_replica_exempts_a_read_and_only_briefly(kind, is_exempt):
    def rules(at):
        calls = [LOG_IN, call(at, 1, "log_out", False), call(at + 0.1, 2, "visit", result=0)]
        return broken(calls, Trouble(kind, "eu-3", 5, 30), n=2, replicas=2, clock_errors=(-0.3, 0.3))

    assert bool(rules(5.5)) != is_exempt
    assert rules(9.5) == ["a log-out is final"]


@pytest.mark.parametrize(
    ("counted_at", "read_at", "is_exempt"), [(6, 10, True), (6, 14.5, False), (9.5, 10.5, False), (3, 10, False)]
)
def test_an_increment_may_wait_at_a_paused_replica_until_that_goes_on(counted_at, read_at, is_exempt):
    calls = [call(counted_at, 1, "incr", 4), call(read_at, 2, "count", result=0)]
    rules = broken(calls, Trouble("pause", "eu-3", 5, 11), n=2, replicas=2)
    assert rules == ([] if is_exempt else ["increments add up"])


@pytest.mark.parametrize(
    ("how", "second_at", "read_at", "is_exempt"),
    [("written", 1.005, 2, True), ("written", 1.005, 2.3, False), ("written", 1.1, 2, False), ("tag", 1.005, 2, False)],
)
def test_only_the_row_of_an_overlapped_save_may_stay_and_only_until_its_recheck(how, second_at, read_at, is_exempt):
    changes = [call(1, 1, "change", how, result=1), call(second_at, 2, "change", how, result=2)]
    rules = broken([*changes, call(read_at, 3, "load", how, result=(1, 1.006))])
    assert bool(rules) != is_exempt


@pytest.mark.parametrize(
    ("trouble", "holds"),
    [(replica_killed(2, 6.5), True), (replica_killed(2, 5), False), (replica_killed(1, 6.5), False), (STALL, False)],
)
def test_a_connect_may_fail_only_if_its_own_replica_is_killed_meanwhile(trouble, holds):
    checks = times.of_starts([Start("eu-2", 6, 7, ValueError())], Promises(SetUp(**SHARING), [trouble]))
    assert all(check.holds for check in checks) == holds


@pytest.mark.parametrize(("other", "is_judged"), [(Trouble("power", "eu-1", 0, 30), True), (STALL, False)])
def test_only_a_fault_of_its_own_host_may_delay_a_reload(other, is_judged):
    troubles = [other, Trouble("reload", "eu-2", 6, 16)]
    checks = times.of_reloads(troubles, Promises(SetUp(**SHARING), troubles))
    assert [check.holds for check in checks] == [False] * is_judged


@pytest.mark.parametrize(("takes", "holds"), [(20, True), (27, False)])
def test_a_worker_connects_in_time_beside_a_stalled_replica(takes, holds):
    [check] = times.of_starts([Start("eu-2", 6, 6 + takes)], Promises(SetUp(**SHARING), [STALL]))
    assert check.holds == holds


@pytest.mark.parametrize(
    ("further", "read_at", "is_exempt"),
    [((), 12, True), ((), 14, False), ([Trouble("cut", "eu-2", 8, 10)], 16, True), ([STALL], 44, False)],
)
def test_a_restart_exempts_misses_until_its_start_is_over(further, read_at, is_exempt):
    calls = [PUT, call(read_at, 2, "get", "plain")]
    assert bool(broken(calls, KILL, *further, read_s=4, one_copy_per_host=True, disk=True)) != is_exempt


def test_a_wrong_clock_does_not_exempt_a_confirmed_write():
    skew = Trouble("skew", "eu-2", 0, 30, by=-0.2)
    first = call(1, 1, "put", "old", None, "region", result=True)
    later = [call(1.02, 2, "delete"), call(1.04, 1, "get", "one", result="old")]
    assert broken([first, *later], skew) == ["a confirmed write holds"]
    assert broken([call(1, 1, "put", "old", None, "one"), *later], skew) == []


SLOW_CLOCK = Trouble("skew", "eu-1", 0, 30, by=-0.2)
CHANGE = call(1, 1, "change", result=1)


@pytest.mark.parametrize("regions", [("eu",), ("eu", "us")])
@pytest.mark.parametrize("faults", [[], [Trouble("cut", "eu-3", 0, 30)]], ids=["calm", "cut"])
def test_neither_a_clock_nor_a_third_host_exempts_a_confirmed_invalidation(regions, faults):
    calls = [call(0.985, 2, "load", result=(0, 0.99)), CHANGE, call(1.02, 2, "load", result=(0, 0.99))]
    assert broken(calls, SLOW_CLOCK, *faults, n=5, regions=regions) == ["a confirmed invalidation holds"]


@pytest.mark.parametrize(
    ("host", "read_at", "clocks", "is_exempt"),
    [(3, 1.02, [SLOW_CLOCK], True), (1, 1.02, [SLOW_CLOCK], False), (3, 3, [SLOW_CLOCK], False), (3, 1.02, [], False)],
)
def test_only_a_bystander_may_serve_a_crossed_result_until_it_hears_of_its_end(host, read_at, clocks, is_exempt):
    calls = [call(0.985, 2, "load", result=(0, 0.99)), CHANGE, call(read_at, host, "load", result=(0, 0.99))]
    assert broken(calls, *clocks, n=3) == ([] if is_exempt else ["a confirmed invalidation holds"])


def test_a_fault_long_after_a_confirmed_invalidation_exempts_no_bystander():
    calls = [call(0.985, 2, "load", result=(0, 0.99)), CHANGE, call(25, 3, "load", result=(0, 0.99))]
    assert broken(calls, SLOW_CLOCK, Trouble("cut", "eu-5", 24, 30), n=5) == ["a confirmed invalidation holds"]


@pytest.mark.parametrize(
    ("read_at", "faults", "is_exempt"),
    [
        (1.1, [], True),
        (1.6, [], False),
        (5, [Trouble("cut", "us", 0.999, 6)], True),
        (12, [Trouble("cut", "us", 0.999, 6)], False),
        (12, [Trouble("crash", "us-1", 1.01, 2)], True),
        (12, [Trouble("crash", "eu-2", 5, 6)], False),
    ],
)
def test_a_host_that_has_confirmed_nothing_must_end_its_older_row_when_it_can(read_at, faults, is_exempt):
    abroad = replace(call(0.985, 1, "load", result=(0, 0.99)), host="us-1")
    calls = [abroad, CHANGE, call(read_at, 1, "load", result=(0, 0.99))]
    rules = broken(calls, SLOW_CLOCK, *faults, regions=("eu", "us"))
    assert rules == ([] if is_exempt else ["an invalidation beats an older load"])
