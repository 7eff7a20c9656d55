"""The manual names a check of the swarm for each of its guarantees."""

import re

from tests.swarm.patching import ROOT
from tests.swarm.tours import TOURS

PROMISES = (ROOT / "docs/guarantees.md").read_text()
TABLE = (ROOT / "tests/CHECKS.md").read_text().partition("## The limits")[0]


def test_each_named_check_exists():
    workloads = "".join(path.read_text() for path in (ROOT / "tests/swarm/workloads").glob("*.py"))
    rules = re.findall(r'"([^"]+)"', TABLE)
    assert rules
    assert [rule for rule in rules if f'"{rule}"' not in workloads and rule.replace(" ", "_") not in TOURS] == []


def test_each_section_with_promises_has_a_check():
    sections = re.findall(r"^##+ (.*)", PROMISES.partition("## Limits")[0], re.MULTILINE)
    assert [each for each in sections if f"guarantees.md#{each.lower().replace(' ', '-')})" not in TABLE] == []
