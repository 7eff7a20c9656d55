"""Each public call keeps its row of the manual's table in each state of a worker, and so the rules of an outage."""

from functools import cache

import pytest

from tests.pages import rows
from tests.system.outages import states, table
from tests.system.outages.calls import NEW, Call, all_calls
from tests.system.outages.states import Cell, cells
from tests.system.outages.table import OWN_TIMEOUTS, ROWS, TABLE

CALLS = all_calls()
# These would remove the entries of the other calls, or their node. So each has a run of its own.
ALONE = (
    "Node.clear",
    "Node.popitem",
    "Node.close",
    "Node.aclose",
    "Node.connect",
    "limits.reset",
    "async limits.reset",
)
TOGETHER = tuple(call for call in CALLS if str(call) not in ALONE)
STATISTICS = ROWS["Node.__len__"]
LONG_S = 24  # longer than each wait, and too short for the workers to kill a stalled replica
SLACK_S = 0.5


@cache
def healthy(calls: tuple[Call, ...]) -> dict[str, Cell]:
    return cells("healthy", 0, calls)


def endings(cell: Cell, usual: Cell) -> set[str]:
    """The endings that describe `cell`. `usual` is that of the same call while the replica runs."""
    raises = cell.result == states.RAISES
    facts = {
        table.MISSES: not raises and cell.after == cell.before,
        table.IS_QUEUED: not raises and cell.after == usual.after,
        table.RAISES: raises and cell.after == cell.before,
        table.RAISES_AND_IS_QUEUED: raises and cell.after == usual.after,
        table.RAISES_MIDWAY: raises and cell.after in (cell.before, usual.after),
        table.REPLACES: not raises and cell.after in (None, usual.after),
        table.DELETES: not raises and cell.after in (None, (None, None)),
    }
    return {ending for ending, holds in facts.items() if holds}


def works(cell: Cell, usual: Cell) -> bool:
    return (cell.result, cell.after) == (usual.result, usual.after)


def faults(state: str, calls: tuple[Call, ...], found: dict[str, Cell]) -> str:
    """The calls that have not kept their rows in a long outage."""
    broken = []
    for name, cell in found.items():
        row, usual = ROWS[name], healthy(calls)[name]
        allowed = {row.ending}
        if state == "full_queue" and (usual.after != usual.before or row.ending != table.MISSES):
            allowed.add(table.DELETES if name == "Node.writes" else table.RAISES)  # its function has run by then
        # A successor that loads takes writes and the results of cached functions, and shows tags and counters.
        is_result = "cached" in name and cell.after == NEW
        may_work = state == "loading" and (works(cell, usual) or is_result)
        if not (may_work or allowed & endings(cell, usual)) or cell.took_s > row.limit_s + SLACK_S:
            broken.append(f"{name}: not '{row.ending}' within {row.limit_s} s, but {cell}")
    return "\n".join(broken)


def test_each_public_call_has_one_row():
    assert sorted(map(str, CALLS)) == sorted(
        name for row in (*TABLE, *OWN_TIMEOUTS, table.LOCAL) for name in row.calls()
    )


def test_the_manual_has_this_table():
    wanted = [[row.title, f"{row.limit_s} s", row.answer or row.ending] for row in TABLE]
    assert rows("docs/waiting.md", "in an outage") == wanted
    assert [row.title for row in TABLE if row.ending == table.MISSES and not row.answer] == []


@pytest.mark.parametrize("state", ["killed", "stalled", "loading", pytest.param("full_queue", marks=pytest.mark.long)])
def test_all_calls_together_wait_no_longer_than_one(state):
    calls = tuple(call for call in TOGETHER if ROWS[str(call)] not in OWN_TIMEOUTS)
    found = cells(state, LONG_S, calls, in_turn=True)
    assert faults(state, TOGETHER, found) == ""
    paused_host_s = 1 if state == "loading" else 0  # the first log-out waits for it
    assert sum(cell.took_s for cell in found.values()) <= 20 + paused_host_s + SLACK_S


@pytest.mark.long
def test_each_call_waits_as_its_row_says_after_a_kill():
    found = cells("killed", LONG_S, TOGETHER)
    assert faults("killed", TOGETHER, found) == ""
    waiting = [row for row in TABLE if row not in (STATISTICS, ROWS["Node.get_or_set"])]  # these need a lease to wait
    longest = [round(max(found[name].took_s for name in row.calls() & found.keys())) for row in waiting]
    assert longest == [row.limit_s for row in waiting]


@pytest.mark.long
@pytest.mark.parametrize("state", ["stalled", "loading"])
def test_the_first_call_of_each_row_keeps_it(state):
    """All calls at once would take minutes here, because each thread polls."""
    calls = tuple({ROWS[str(call)].title: call for call in reversed(TOGETHER)}.values())
    assert faults(state, TOGETHER, cells(state, LONG_S, calls)) == ""


@pytest.mark.long
@pytest.mark.parametrize("state", ["killed", "stalled"])
def test_each_call_that_concerns_all_entries_keeps_its_row(state):
    runs = [(call,) for call in CALLS if str(call) in ALONE]
    assert "\n".join(filter(None, (faults(state, calls, cells(state, LONG_S, calls)) for calls in runs))) == ""


@pytest.mark.long
@pytest.mark.parametrize(("state", "lasts_s"), [("killed", 2), ("stalled", 1.2), ("slow_link", 10)])
def test_a_call_that_outwaits_the_outage_works_as_usual(state, lasts_s):
    waiting = [row for row in TABLE if row.limit_s >= 10 and row is not STATISTICS]
    found = cells(state, lasts_s, tuple(call for call in TOGETHER if ROWS[str(call)] in waiting))
    # A delete is queued at once, so it cannot tell whether its key had a value.
    usual = {name: healthy(TOGETHER)[name] for name in found}
    usual |= {name: usual[name]._replace(result=cell.result) for name, cell in found.items() if "delete" in name}
    assert [f"{name}: {cell}" for name, cell in found.items() if not works(cell, usual[name])] == []
