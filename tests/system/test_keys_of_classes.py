"""A class that a function makes has the same key in every process."""

import os
import subprocess
import sys
from pathlib import Path

from tests.extras import needed

needed("pydantic")

PROGRAM = """
import sys
from crdtcache.loading.keys.class_definitions import class_name
from tests.unit.loading.test_classes_in_keys import FACTORIES
print(sorted((kind, word, class_name(make(word))) for kind, make in FACTORIES.items() for word in sys.argv[1:]))
"""


def names(seed, *words):
    environment = {**os.environ, "PYTHONHASHSEED": seed}
    command = [sys.executable, "-c", PROGRAM, *words]
    return subprocess.check_output(command, env=environment, cwd=Path(__file__).parents[2], text=True, timeout=120)


def test_neither_the_hash_seed_nor_the_order_of_use_matters():
    needed("attrs")
    found = names("1", "spam", "ham")
    assert "Answer#" in found
    assert found == names("2", "ham", "spam")
