"""Packages and programs that `.ci/run` installs. Without them a test is skipped, or fails if `.ci/run` runs it."""

import importlib
import os
import re
from types import ModuleType
from typing import NoReturn

import pytest

# A skip names the test's file and not this one. Of modules that skip at the same place, xdist reports only the first.
__tracebackhide__ = True


def missing(what: str) -> NoReturn:
    if os.environ.get("TEST_DATA_INSTALLED"):
        pytest.fail(what)
    pytest.skip(what, allow_module_level=True)


def without_warnings(stderr: str) -> str:
    """The output of a process without the warnings of its nodes. Errors and tracebacks stay."""
    return re.sub(r"(?m)^crdtcache\[\d+] WARNING: .*\n", "", stderr)


def needed(name: str) -> ModuleType:
    """The module `name` of the extra `test-data`."""
    try:
        return importlib.import_module(name)
    except ImportError:
        missing(f"needs {name}: pip install -e '.[test-data]'")
