"""Every example of every page runs as it stands, and prints what the page says."""

from __future__ import annotations

import contextlib
import doctest
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

import pytest
from prometheus_client import REGISTRY, generate_latest

from crdtcache import Node
from crdtcache.contrib import first_use
from sim.__main__ import main
from sim.__main__ import parser as commandline
from sim.engine.faults import KINDS, SHAPES
from tests.pages import PAGES, TOP, examples, needs_a_host, section
from tests.ports import free_port


@pytest.fixture
def world(monkeypatch):
    """The variables of an example. The environment names a node that is already there."""
    with Node(listen="127.0.0.1:0", secret="k3-Vq8_example_secret_of_the_tests", name="peer") as peer:
        monkeypatch.setenv("CRDTCACHE_PEERS", peer.status()["address"])
        monkeypatch.setenv("CRDTCACHE_LISTEN", "127.0.0.1:0")
        monkeypatch.setenv("CRDTCACHE_SECRET", "k3-Vq8_example_secret_of_the_tests")
        monkeypatch.setattr(first_use, "_shared", {})
        variables = {"__name__": "readme"}
        collectors = set(REGISTRY._collector_to_names)
        yield variables
        for collector in set(REGISTRY._collector_to_names) - collectors:
            REGISTRY.unregister(collector)
        # The node of an adapter would call the port of `peer` for the rest of the run, whoever has it by then.
        for value in [*variables.values(), *(each._node for each in first_use._shared.values())]:
            if isinstance(value, Node):
                value.close()


def promised(example: str) -> list[str]:
    """The output that the comments beside `print(...)` promise; three spaces begin a remark."""
    return [text.partition("   ")[0] for text in re.findall(r"^ *print\(.*\) +# (.*)$", example, re.MULTILINE)]


def run(example: str, variables: dict[str, object], port: int = 0) -> None:
    """Run an example as it stands; "localhost" gets a port that no other process uses."""
    there = f'"localhost:{port or free_port()}"'
    source = example.replace('peers=["localhost"]', f"peers=[{there}], listen={there}")
    exec(compile(source, "<example>", "exec", dont_inherit=True), variables)


@pytest.mark.parametrize("page", [page for page in PAGES if examples(page)])
def test_the_examples_run_in_order_and_print_what_the_page_says(page, world, capsys):
    for example in examples(page):
        if needs_a_host(example):
            continue
        before = [value for value in world.values() if isinstance(value, Node)]
        run(example, world)
        for node in before:
            if not any(value is node for value in world.values()):
                node.close()  # the example has made another one of the same name
        for name in [name for name in world if name.startswith("test_")]:
            world.pop(name)()
        said = capsys.readouterr().out.splitlines()
        wanted = promised(example)
        if "# terminal" in example:  # see `test_the_first_example`
            continue
        assert len(said) == len(wanted), example
        for got, want in zip(said, wanted, strict=True):
            assert doctest.OutputChecker().check_output(f"{want}\n", f"{got}\n", doctest.ELLIPSIS), (got, want)


def test_the_first_example(capsys):
    """In two nodes, as in two terminals; the output is the block below it."""
    both, write, read = examples("README.md")[0].split("\n\n")
    port, one, other = free_port(), {}, {}
    try:
        for variables in (one, other):
            run(both, variables, port)
        run(write, one)
        end = time.monotonic() + 10
        while not other["cache"] and time.monotonic() < end:
            time.sleep(0.005)
        run(read, other)
    finally:
        for variables in (one, other):
            variables["cache"].close()
    value, sentence = examples("README.md", language="")[0].splitlines()
    said = capsys.readouterr().out.splitlines()
    assert said[0] == value

    def shape(text: str) -> str:
        """Without names and numbers."""
        return re.sub(r"\d+ m?s|by \S+|version \S+", "", text)

    assert shape(said[1]) == shape(sentence)


def test_prometheus_gets_every_counter(world):
    [example] = [text for text in examples("docs/monitoring.md") if "prometheus" in text]
    run(example, world)
    world["cache"]["a"] = 1
    reported = generate_latest().decode()
    assert "# TYPE crdtcache_values gauge\ncrdtcache_values 1.0" in reported
    assert "# TYPE crdtcache_writes_total counter\ncrdtcache_writes_total 1.0" in reported


def test_the_simulators_example_is_the_file_that_runs():
    folder = TOP / "sim" / "examples"
    assert examples("sim/README.md", language="toml") == [(folder / "three-regions.toml").read_text()]
    assert f"```\n{(folder / 'three-regions.csv').read_text()}```" in PAGES["sim/README.md"]


def test_the_simulators_commands_exist_and_its_faults_are_all_there():
    commands = re.findall(r"^\.venv/bin/python -m sim (.*?) *(?:#|$)", PAGES["sim/README.md"], re.MULTILINE)
    assert len(commands) >= 6
    for command in commands:
        assert commandline().parse_args(command.split()).command
    faults = section("sim/README.md", "## Faults")
    assert [kind for kind in KINDS if f"`{kind}`" not in faults] == []
    assert [shape for shape in SHAPES if shape not in faults] == []


def test_the_executor_of_a_cluster(monkeypatch):
    """With a stand-in for Dask, which is no dependency of the tests: `sweep` takes the example's executor."""
    host, distributed = ModuleType("dask"), ModuleType("dask.distributed")
    distributed.Client = lambda address: type("", (), {"get_executor": staticmethod(lambda: ThreadPoolExecutor(1))})
    monkeypatch.setitem(sys.modules, "dask", host)
    monkeypatch.setitem(sys.modules, "dask.distributed", distributed)
    cluster = ModuleType("cluster")
    [example] = examples("sim/README.md")
    exec(example, cluster.__dict__)
    monkeypatch.setitem(sys.modules, "cluster", cluster)
    with contextlib.redirect_stdout(sys.stderr):
        assert main(["sweep", "calm-sea", "--seeds", "1", "--nodes", "2", "--executor", "cluster:executor"]) == 0
