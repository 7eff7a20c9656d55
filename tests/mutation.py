"""Mutation testing of `core/` and `followers/protocol/`: `python -m tests.mutation --count 200 --seed 1`.

A mutant is one small mistake in a function. It is caught if a test or a simulated run fails or hangs with it. A
survivor needs a test, or its code is not needed, or it changes no behaviour: read each one.

All drawn mutants are compiled into the modules at import, each behind a switch. A first pass notes which tests reach
which switch. Then a forked child turns one switch on and runs only those tests, so most mutants take under a second.

Decision: a driver of our own. The tools on PyPI try all mutants of a file in order. This needs a random sample of many
thousands, and simulated runs beside the tests.
"""

import argparse
import ast
import builtins
import multiprocessing
import os
import random
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).parents[1]
PACKAGES = ("crdtcache/core", "crdtcache/followers/protocol")
TESTS = ("tests/unit/core", "tests/protocol", "tests/unit/regions", "tests/unit/cache")
SCENARIOS = ("kitchen-sink", "followers", "slow-link", "rolling-deploy", "large-values", "full-cache", "counting")
OPPOSITES = [(ast.Lt, ast.GtE), (ast.LtE, ast.Gt), (ast.Eq, ast.NotEq), (ast.In, ast.NotIn), (ast.Add, ast.Sub)]
SWAPS = dict(OPPOSITES) | {second: first for first, second in OPPOSITES}
MOST_BYTES = 4_000_000_000  # a mutant may fill a list for ever


class Mutant(NamedTuple):
    """One node of a file, and the source that takes its place."""

    path: Path
    node: ast.expr | ast.stmt
    source: str
    text: str


def changes(node: ast.AST) -> Iterator[str]:
    """The mistakes that could stand in the place of `node`."""
    match node:
        case ast.Compare(left, [operator], right) if type(operator) in SWAPS:
            yield ast.unparse(ast.Compare(left, [SWAPS[type(operator)]()], right))
        case ast.BinOp(left, operator, right) if type(operator) in SWAPS:
            yield ast.unparse(ast.BinOp(left, SWAPS[type(operator)](), right))
        case ast.BoolOp(operator, values):
            for left_out in values:
                yield ast.unparse(ast.BoolOp(operator, [value for value in values if value is not left_out]))
        case ast.UnaryOp(ast.Not(), operand):
            yield ast.unparse(operand)
        case ast.Call(ast.Name("min" | "max" as name), arguments, keywords):
            yield ast.unparse(ast.Call(ast.Name({"min": "max", "max": "min"}[name]), arguments, keywords))
        case ast.Expr(ast.Call()) | ast.AugAssign() | ast.Delete() | ast.Assign([ast.Attribute() | ast.Subscript()]):
            yield "pass"


def mutants(path: Path, node: ast.AST, *, runs: bool = False) -> Iterator[Mutant]:
    """All mutants in the functions below `node`. Assertions, messages of errors and constructors are left alone."""
    if isinstance(node, ast.Assert | ast.Raise | ast.JoinedStr) or getattr(node, "name", "") in ("__init__", "check"):
        return
    for source in changes(node) if runs else ():
        yield Mutant(path, node, source, f"{path}:{node.lineno}: {ast.unparse(node):.110}  ->  {source:.110}")
    for child in ast.iter_child_nodes(node):
        yield from mutants(path, child, runs=runs or isinstance(node, ast.FunctionDef | ast.Lambda))


class Switches(ast.NodeTransformer):
    """Compiles the mutants into their modules. `on` is the number of the active one."""

    def __init__(self, drawn: dict[int, Mutant]) -> None:
        self.drawn, self.on, self.reached = drawn, -1, set()

    def is_on(self, number: int) -> bool:
        self.reached.add(number)
        return number == self.on

    def visit(self, node: ast.AST) -> ast.AST:
        switched = self.generic_visit(node)
        for number, mutant in self.drawn.items():
            if mutant.node is node:
                test, wrong = (ast.parse(text).body[0] for text in (f"__mutant__({number})", mutant.source))
                if isinstance(node, ast.stmt):
                    switched = ast.If(test.value, [wrong], [switched])
                else:
                    switched = ast.IfExp(test.value, wrong.value, switched)
                ast.copy_location(switched, node)
        return switched

    def install(self, trees: dict[Path, ast.Module]) -> None:
        """Let later imports get the switched modules. No file is changed."""
        paths, get_code = {mutant.path for mutant in self.drawn.values()}, SourceFileLoader.get_code
        codes = {str(ROOT / path): compile(self.visit(trees[path]), ROOT / path, "exec") for path in paths}
        SourceFileLoader.get_code = lambda loader, name: codes.get(loader.path) or get_code(loader, name)
        builtins.__mutant__ = self.is_on


def forked(work: Callable[[], object]) -> object:
    """The result of `work` in a child process; None if that dies."""

    def child() -> None:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        os.dup2(1, 2)
        resource.setrlimit(resource.RLIMIT_DATA, (MOST_BYTES, MOST_BYTES))
        sender.send(work())
        os._exit(0)

    receiver, sender = multiprocessing.Pipe(duplex=False)
    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    sender.close()
    try:
        return receiver.recv()
    except EOFError:
        return None
    finally:
        process.join()


def passes(item: pytest.Item) -> bool:
    failed = item.session.testsfailed
    item.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
    return item.session.testsfailed == failed


class Hunt:
    """A plugin that takes over pytest's loop, once the tests are collected."""

    def __init__(self, switches: Switches, given: argparse.Namespace) -> None:
        self.switches, self.given, self.survivors = switches, given, None
        self.tests: dict[str, Callable[[], bool]] = {}

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        from sim.search.sweep import one

        self.tests = {item.nodeid: partial(passes, item) for item in session.items}
        for run in ((name, seed) for seed in range(1, self.given.seeds + 1) for name in SCENARIOS):
            self.tests["{} --seed {}".format(*run)] = lambda run=run: not one(*run).violation
        survey, self.survivors = forked(self._survey), 0
        print(f"{len(survey)} of {len(self.tests)} tests pass without a mutant", flush=True)
        for number, mutant in self.switches.drawn.items():
            stem = f"test_{mutant.path.stem.rstrip('s')}"
            tests = sorted((stem not in name, seconds, name) for name, seconds, reached in survey if number in reached)
            catcher = forked(partial(self._catcher, number, [(name, seconds) for _, seconds, name in tests]))
            verdict = "caught: it hangs" if catcher is None else f"caught by {catcher}" if catcher else "SURVIVED"
            self.survivors += catcher == ""
            print(f"{number} {mutant.text}\n    {verdict} ({len(tests)} tests reach it)", flush=True)
        return True

    def _survey(self) -> list[tuple[str, float, set[int]]]:
        """Each test that passes without a mutant: its name, its CPU time, and the switches that it reaches."""
        survey = []
        for name, test in self.tests.items():
            began, self.switches.reached = time.process_time(), set()
            if test():
                survey.append((name, time.process_time() - began, self.switches.reached))
        return survey

    def _catcher(self, number: int, tests: list[tuple[str, float]]) -> str:
        """The first of `tests` that fails with this mutant; "" if none does within the budget. A hang is fatal."""
        self.switches.on = number
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        for name, seconds in tests:
            signal.setitimer(signal.ITIMER_PROF, 5 * seconds + 3)
            signal.alarm(300)
            if not self.tests[name]():
                return name
            if time.process_time() > self.given.budget:
                break
        return ""


def main() -> int:
    """The command. Returns 0 if every mutant was caught."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("files", nargs="*", type=Path, help="relative to the root; default: all of both packages")
    parser.add_argument("--count", type=int, default=200, help="mutants, drawn at random")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--only", type=int, nargs="+", metavar="NUMBER", help="try only these of the drawn mutants")
    parser.add_argument("--tests", nargs="+", default=TESTS, help="files and folders; slow tests are left out")
    parser.add_argument("--seeds", type=int, default=1, help=f"simulated runs of each of {', '.join(SCENARIOS)}")
    parser.add_argument("--budget", type=float, default=60, help="CPU seconds after which a mutant has survived")
    given = parser.parse_args()
    paths = given.files or sorted(path.relative_to(ROOT) for name in PACKAGES for path in (ROOT / name).rglob("*.py"))
    trees = {path: ast.parse((ROOT / path).read_bytes()) for path in paths}
    possible = [mutant for path, tree in trees.items() for mutant in mutants(path, tree)]
    sample = enumerate(random.Random(given.seed).sample(possible, min(given.count, len(possible))))
    switches = Switches({number: mutant for number, mutant in sample if number in (given.only or [number])})
    switches.install(trees)
    hunt = Hunt(switches, given)
    pytest.main(["-qs", "--tb=no", "--assert=plain", "-p", "no:cacheprovider", "-m", "not slow", *given.tests], [hunt])
    if hunt.survivors is None:
        return 2
    print(f"{len(switches.drawn) - hunt.survivors} of {len(switches.drawn)} caught, drawn from {len(possible):,}")
    return int(hunt.survivors > 0)


if __name__ == "__main__":
    sys.exit(main())
