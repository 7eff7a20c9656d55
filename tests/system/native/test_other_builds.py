"""Other builds than the usual one: with musl, under the sanitizers, and without the extension."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from crdtcache.native import SWITCH
from tests.tables import needs_native

pytestmark = [needs_native, pytest.mark.slow]

TOP = Path(__file__).parents[3]
NO_SANITIZERS = 77


def run(*command, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV_"))}
    return subprocess.run(command, cwd=TOP, env=inherited | variables, capture_output=True, text=True, check=False)


def test_the_sources_include_no_header_of_the_kernel():
    """Alpine's `musl-dev` has none of them."""
    sources = [path.read_text() for path in TOP.glob("crdtcache/native/*.[ch]")]
    assert sources
    assert re.findall(r"#\s*include <(?:linux|asm|asm-generic)/.*", "".join(sources)) == []


@pytest.mark.long
def test_the_sanitizers_find_nothing():
    done = run("bash", ".ci/sanitizers", PYTHON=sys.executable)
    if done.returncode == NO_SANITIZERS:
        pytest.skip("needs GCC with its sanitizers")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
def test_the_tests_of_the_cache_pass_on_the_python_table():
    tests = "tests/unit/cache", "tests/protocol/test_order_of_use.py", "-m", "not slow", "-k", "not follower"
    done = run(sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *tests, **{SWITCH: "1"})
    assert done.returncode == 0, done.stdout + done.stderr
