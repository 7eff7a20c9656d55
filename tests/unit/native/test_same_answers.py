"""The native table answers every call as the Python table does. TABLE_SEEDS=500 makes a long run."""

import os
import random

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from crdtcache.core.entry import live_entry
from tests.tables import POLICIES_IN_C, needs_native
from tests.unit.native.table_pair import ODD_KEYS, STEPS, TablePair

pytestmark = needs_native


class BothTables(RuleBasedStateMachine):
    tables = None

    @initialize(
        maxsize=st.sampled_from([None, 1, 3, 8, 1_001]),
        max_bytes=st.sampled_from([None, 700, 3_000, 2**70]),
        policy=st.sampled_from(POLICIES_IN_C),
        seed=st.sampled_from([None, 0, 2**64 - 1]),
    )
    def begin(self, maxsize, max_bytes, policy, seed):
        self.tables = TablePair(maxsize, max_bytes, policy, seed=seed, keys=8)

    @rule(step=st.sampled_from(list(STEPS)), choices=st.integers(0, 2**20))
    def take(self, step, choices):
        step(self.tables, random.Random(choices))

    @rule(choices=st.integers(0, 2**20))
    def write_and_evict(self, choices):
        self.tables.write(random.Random(choices))
        self.tables.evict(random.Random(choices))

    @invariant()
    def agree(self):
        self.tables.compare_content()

    def teardown(self):
        if self.tables is not None:
            self.tables.compare_digests()


TestBothTables = BothTables.TestCase


@pytest.mark.sampled
@pytest.mark.parametrize("policy", POLICIES_IN_C)
@pytest.mark.parametrize("seed", range(int(os.environ.get("TABLE_SEEDS", "4"))))
def test_a_long_life_with_thousands_of_keys(seed, policy):
    """Sizes at which values become old, the hand skips 64 in a row, and the index grows and shrinks."""
    rng = random.Random(seed)
    maxsize, max_bytes, keys = [(1_001, None, 2_500), (None, 300_000, 2_500), (70, None, 100), (5, 9_000, 9)][seed % 4]
    tables = TablePair(maxsize, max_bytes, policy, keys=keys, index_bytes=rng.choice([110, 250]))
    for number, step in enumerate(rng.choices(list(STEPS), list(STEPS.values()), k=8_000)):
        step(tables, rng)
        tables.compare_figures()
        if not number % 500:
            tables.compare_content()
    tables.compare_digests()
    keys = list(tables.reference.entries)
    rng.shuffle(keys)
    for number, key in enumerate(keys):
        tables.replace(key, None)
        if not number % 400:
            tables.compare_content()
    tables.compare_digests()


def test_every_form_of_a_key_has_the_same_hash():
    tables = TablePair(None, None, "lru")
    for key in [*ODD_KEYS, tuple(ODD_KEYS[:28]), tuple(range(65_536))]:
        tables.replace(key, live_entry(5, 7, 0, "v"))
        tables.compare_figures()
    tables.compare_digests()
