"""The soak, for some seconds. `python -m tests.system.chaos.soak --minutes 10` is the real one."""

import random
from pathlib import Path
from typing import Any

import pytest

from tests.system.chaos.crew import sized
from tests.system.chaos.network import Network, unavailable
from tests.system.chaos.soak import NAMES, Soak, soak

_OLD, _NEW = "0000000000000001-000000000000000a", "0000000000000002-000000000000000a"


@pytest.mark.long
@pytest.mark.chaos
@pytest.mark.slow
async def test_six_nodes_with_faults_lose_nothing_and_bring_nothing_back():
    reason = unavailable()
    if reason is not None:
        pytest.skip(reason)
    assert await soak(sized(1, 600), seed=22, say=print) == []


@pytest.mark.parametrize(
    ("kind", "shown", "wrong"),
    [
        ("set", {"k:1": [_NEW, "hash"]}, []),
        ("set", {"k:1": [_OLD, "hash"]}, ["lost"]),
        ("set", {}, ["lost"]),
        ("deleted", {}, []),
        ("deleted", {"k:1": [_OLD, "hash"]}, ["resurrected"]),
        ("deleted", {"ttl:1": [_OLD, "hash"]}, ["ttl:1 has not expired"]),
    ],
)
def test_the_verdict_names_what_is_lost_and_what_is_back(kind: str, shown: dict[str, Any], wrong: list[str]):
    said: list[str] = []
    run = Soak(Network(*NAMES), None, Path(), random.getrandbits(8), said.append)  # type: ignore[arg-type]
    run.note({"wrote": [], "saw": [["k:1", kind, _NEW]]}, "a1")
    found = run.compare({name: {"contents": shown, "hits": 0} for name in NAMES})
    assert list(dict.fromkeys(text.partition(": ")[0] for text in found)) == wrong
