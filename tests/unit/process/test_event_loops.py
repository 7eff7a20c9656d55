"""Event loops are told apart, also while another thread imports one."""

import sys
from types import ModuleType

import pytest

from crdtcache.process.event_loops import event_loop


@pytest.mark.parametrize("name", ["trio", "asyncio"])
def test_a_loop_that_another_thread_is_importing_runs_nowhere(monkeypatch, name):
    monkeypatch.setitem(sys.modules, name, ModuleType(name))
    assert event_loop() is None


async def test_a_loop_is_found_while_another_one_is_imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "asyncio", ModuleType("asyncio"))
    assert event_loop() == "trio"
