"""Every style check, given a violation that it must catch and a neighbour that it must not."""

import subprocess
import sys

import pytest

from tests.pages import TOP
from tests.style import checks


@pytest.mark.parametrize(
    "source", ["from random import Random, choice", "import random\nrandom.random()", "order = hash('key')", "open(p)"]
)
def test_impure_calls(source):
    assert checks.impure_calls(source)


@pytest.mark.parametrize("source", ["import random\nrng: random.Random", "from random import Random", "link.open()"])
def test_pure_calls(source):
    assert not checks.impure_calls(source)


@pytest.mark.parametrize(
    ("folder", "banned"), [("core/map", True), ("followers/protocol", True), ("followers", False), ("network", False)]
)
def test_ruff_bans_clocks_in_the_pure_folders_only(folder, banned):
    command = [sys.executable, "-m", "ruff", "check", "--no-cache", "--stdin-filename", f"crdtcache/{folder}/new.py"]
    done = subprocess.run(command, input="import time\n", cwd=TOP, capture_output=True, text=True, check=False)
    assert "`time` imported but unused" in done.stdout, done.stderr
    assert ("`time` is banned" in done.stdout) == banned


@pytest.mark.parametrize(
    "source",
    [
        "for x in {1, 2}: pass",
        "for x in set(y): pass",
        "s = set()\nfor x in s: pass",
        "s: set[int] = make()\nt = list(s)",
        "class A:\n    def __init__(self):\n        self.s = set()\n    def f(self):\n        [x for x in self.s]",
        "class A:\n    def f(self):\n        return tuple(self.s)\n    def g(self):\n        self.s = {1} | self.s",
        "def f(s: frozenset[str]): return ','.join(s)",
        "def f(s: 'set[str] | None'): return [*s]",
        "for x in a.keys() & b.keys(): pass",
        "for x in a.keys() - b: pass",
        "s = {1}\ns.pop()",
        "class Reader:\n    used: set[str]\nreader.used.pop()",
        "s = {1}\nd = {x: 0 for x in s}",
        "s = {1}\nd = dict.fromkeys(s)",
        "s = {1}\nfirst = next(iter(s))",
        "s = {1, 2}\na, b = s",
        "s = a.union(b)\nrows.extend(s)",
        "s = {1}\nf(x for x in s)",
        "s = {1}\nfor i, x in enumerate(s): pass",
        "s = {1} if y else {2}\nfor x in s: pass",
    ],
)
def test_order_of_a_set(source):
    assert checks.set_iteration(source)


@pytest.mark.parametrize(
    "source",
    [
        "s = {1}\nfor x in sorted(s): pass",
        "s = {1}\nt = sorted(x + 1 for x in s)",
        "s = {1}\nt = sorted(map(str, s))",
        "s = {1}\nt = {*s, 2}\nu = {x for x in s}",
        "s = {1}\nn = len(s) + max(s) + sum(s) if any(x for x in s) else 3 in s",
        "for x in {1: 2}: pass\nfor k in d.keys(): pass",
        "d = {}\nd.pop()\nl = [1]\nl.pop()",
        "a, b = c",
    ],
)
def test_no_order_of_a_set(source):
    assert not checks.set_iteration(source)


def test_a_module_that_says_nothing():
    assert checks.no_docstring("# a comment\nx = 1\n")
    assert checks.no_docstring("")
    assert not checks.no_docstring('"""An idea."""\n')


def test_a_foreign_import():
    assert checks.foreign_imports("import numpy.random", ("trio",), sys.stdlib_module_names)
    assert checks.foreign_imports("def f():\n    from attrs import define", ("trio",), sys.stdlib_module_names)
    assert checks.foreign_imports("import typing_extensions", (), sys.stdlib_module_names)
    typed = "if TYPE_CHECKING:\n    from typing_extensions import TypeVar"
    assert not checks.foreign_imports(typed, (), sys.stdlib_module_names)
    assert not checks.foreign_imports("import trio.abc\nimport heapq", ("trio",), sys.stdlib_module_names)


@pytest.mark.parametrize("folder", ["work", "home", "root", "farm", "Users"])
def test_a_path_of_a_machine(folder):
    assert checks.machine_paths(f"first\nsee /{folder}/somebody/notes")
    assert checks.machine_paths(f'"/{folder}/x"')
    assert not checks.machine_paths(f"the net{folder}/x, a/{folder}/x and ./{folder}/x are relative")


def test_a_host_of_a_registry():
    assert checks.machine_paths("--index" + "-url x")
    assert checks.machine_paths("https:" + "//host/some-1.0.whl")
    assert checks.machine_paths("https:" + "//host/some-1.0.tar.gz")
    assert not checks.machine_paths("https:" + "//host/a/page")


def test_loaded_too_much():
    assert checks.loaded_too_much(["sys", "trio._core"], ("trio",))
    assert not checks.loaded_too_much(["sys", "triode"], ("trio",))


COMMAND = "python3 -m venv .venv && .venv/bin/pip install -q -e '.[dev]' && .venv/bin/python -m pytest"
README = f"# Title\n\n## Tests\n\nSome words.\n\n```sh\n{COMMAND}\n```\n\n## Next\n"


def test_the_readme_command():
    assert checks.readme_command(README) == COMMAND
    assert not checks.readme_command_faults(README, COMMAND + "\n", "eval it")
    assert checks.readme_command_faults(README.replace("## Tests", "## Checks"), COMMAND, "")
    assert checks.readme_command_faults(README, "python3 -m pytest", "")
    assert checks.readme_command_faults(README, COMMAND, f"set -e\n{COMMAND}\n")
    assert checks.readme_command_faults(README.replace(COMMAND, "pytest"), "pytest", "")
    assert checks.readme_command_faults(README.replace(COMMAND, COMMAND + "\npytest"), COMMAND, "")


@pytest.mark.parametrize(
    "source",
    [
        "from crdtcache.core.clock import STEP",
        "kind = clock.PIN",
        "kind = entry[STAMP] % 64",
        "ms = version.stamp >> 16",
        "as_of |= 63",
        "began = wall_ms << 16",
        "was_set = entry[AS_OF] == entry[STAMP]",
        "slack = tuning.max_drift_ms // 2",
    ],
)
def test_bits_of_stamps(source):
    assert checks.bits_of_stamps(source)


@pytest.mark.parametrize(
    "source",
    ["from crdtcache.core.clock import stamp_ms", "tag[AS_OF] > value[STAMP]", "'%x' % stamp", "size = 1 << 16"],
)
def test_stamps_as_plain_numbers(source):
    assert not checks.bits_of_stamps(source)


def test_bits_of_stamps_in_c():
    assert len(checks.bits_of_stamps_in_c("#define STEP 64\nreturn record->stamp % 64 == 32;")) == 2
    assert not checks.bits_of_stamps_in_c("#define STEP_BYTES 64\nreturn entry.stamp && stamp_kind(entry.stamp);")
