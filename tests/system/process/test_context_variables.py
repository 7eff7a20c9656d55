"""A finalizer that runs inside `ContextVar.set` corrupts memory on Python 3.11, unless the package takes care."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import crdtcache

SCRIPT = """
import contextvars, gc
from crdtcache import Node

theirs = contextvars.ContextVar("of the application")
theirs.set(0)
node = Node()
load = node.cached(key="l:{{x}}")(lambda x: [x])
load(-1)

class Garbage:
    gone = 0
    def __init__(self):
        self.me = self
    def __del__(self):
        Garbage.gone += 1
        {finalizer}

gc.freeze()
for n in range(400):
    gc.set_threshold(10_000)
    gc.collect(n % 2 * 2)  # a full collection also empties the free lists
    Garbage()
    gc.set_threshold(1 + n // 2)  # so the next collection comes one allocation later in each second round
    {interrupted}
gc.collect()
print(Garbage.gone)
"""


@pytest.mark.parametrize(
    ("interrupted", "finalizer"),
    [
        ("node['a'] = [n]", "theirs.set(n + 1)"),
        ("assert load(n) == [n]", "theirs.set(n + 1)"),
        ("theirs.set(n + 1)", "node['a'] = [n]; node.get('a'); node.delete('a')"),
    ],
)
def test_a_collection_at_any_allocation_does_no_harm(interrupted, finalizer):
    code = SCRIPT.format(interrupted=interrupted, finalizer=finalizer)
    command = [sys.executable, "-X", "dev", "-c", code]  # that mode overwrites freed memory, so its use crashes
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (0, "400\n"), done.stderr


def test_no_module_sets_a_context_variable_directly():
    source = "\n".join(path.read_text() for path in Path(crdtcache.__file__).parent.rglob("*.py"))
    names = re.findall(r"^(\w+)\b.* = ContextVar\(", source, re.MULTILINE)
    assert "inside" in names
    assert not re.findall(rf"(?<![\w.])(?:{'|'.join(names)})\.(?:set|reset)\(", source)
