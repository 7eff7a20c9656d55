"""Where the time of the tests goes.

`python -m pytest -p tests.costs --costs=FILE` appends a line for each test to FILE, and `python -m tests.costs FILE`
prints the dearest folders, files and tests. The CPU time includes the processes that a test has waited for.
"""

import os
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

_SHOWN = 15


def pytest_addoption(parser):
    parser.addoption("--costs", type=Path, required=True, help="the file that gets the seconds of each test")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    cpu_before = _cpu_s()
    began = time.monotonic()
    try:
        return (yield)
    finally:
        with item.config.getoption("costs").open("a") as file:
            print(f"{_cpu_s() - cpu_before:.2f} {time.monotonic() - began:.2f} {item.nodeid}", file=file)


def _cpu_s():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def _print_dearest(title, rows, group_of):
    cpu = Counter()
    elapsed = Counter()
    for cpu_s, elapsed_s, test in rows:
        cpu[group_of(test)] += float(cpu_s)
        elapsed[group_of(test)] += float(elapsed_s)
    print(f"\n  CPU s  elapsed s  {title}")
    for group, cpu_s in cpu.most_common(_SHOWN):
        print(f"{cpu_s:7.0f}  {elapsed[group]:9.0f}  {group}")
    print(f"{cpu.total():7.0f}  {elapsed.total():9.0f}  all")


def main(path):
    rows = [line.split(" ", 2) for line in Path(path).read_text().splitlines()]
    _print_dearest("folder", rows, lambda test: Path(test.partition("::")[0]).parent)
    _print_dearest("file", rows, lambda test: test.partition("::")[0])
    _print_dearest("test", rows, lambda test: test.partition("[")[0])


if __name__ == "__main__":
    main(sys.argv[1])
