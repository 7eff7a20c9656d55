"""Mutation testing of `core/` and `followers/protocol/`: `python -m tests.mutation --count 200 --seed 1`.

Each mutant is one small change in a copy of the tree. It is caught if a test or a run of `kitchen-sink` fails or hangs.
The tests that are named after the module run first, so most mutants take seconds, and a survivor takes minutes.
A survivor needs a test, or its code is not needed, or it changes no behaviour: read each one.

Decision: a driver of our own. The tools on PyPI run one command for each mutant of a file, in order. This needs a
random sample of many thousands, and commands in stages.
"""

from __future__ import annotations

import argparse
import ast
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
PACKAGES = ("crdtcache/core", "crdtcache/followers/protocol")
TESTS = ("tests/unit/core", "tests/protocol", "tests/unit/regions", "tests/unit/sim/test_followers.py")
OPPOSITES = [(ast.Lt, ast.GtE), (ast.LtE, ast.Gt), (ast.Eq, ast.NotEq), (ast.In, ast.NotIn), (ast.Add, ast.Sub)]
SWAPS = dict(OPPOSITES) | {second: first for first, second in OPPOSITES}


class Mutant(NamedTuple):
    """One node of a file, and the source that takes its place."""

    path: Path
    node: ast.expr | ast.stmt
    source: str

    def __str__(self) -> str:
        return f"{self.path}:{self.node.lineno}: {ast.unparse(self.node):.90}  ->  {self.source:.90}"

    def applied(self, text: bytes) -> bytes:
        """The file with this change. Columns count bytes."""
        lines, node = text.splitlines(keepends=True), self.node
        head = b"".join(lines[: node.lineno - 1]) + lines[node.lineno - 1][: node.col_offset]
        tail = lines[node.end_lineno - 1][node.end_col_offset :] + b"".join(lines[node.end_lineno :])
        return head + (self.source if isinstance(node, ast.stmt) else f"({self.source})").encode() + tail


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


def mutants(path: Path) -> Iterator[Mutant]:
    """All mutants of one file. Assertions, messages of errors and constructors are left alone."""
    waiting: list[ast.AST] = [ast.parse((ROOT / path).read_bytes())]
    while waiting:
        node = waiting.pop()
        if isinstance(node, ast.Assert | ast.Raise | ast.JoinedStr) or getattr(node, "name", "") in (
            "__init__",
            "check",
        ):
            continue
        yield from (Mutant(path, node, source) for source in changes(node))
        waiting += ast.iter_child_nodes(node)


def stages(path: Path, seeds: int) -> Iterator[list[str]]:
    """The commands that may catch a mutant of `path`, the most likely first."""
    pytest = ["-m", "pytest", "-x", "-q", "-p", "no:cacheprovider", "-m", "not slow"]
    files = [file for folder in TESTS for file in (ROOT / folder).rglob(f"test_{path.stem.rstrip('s')}*.py")]
    if files:
        yield [*pytest, *(str(file.relative_to(ROOT)) for file in files)]
    yield ["-m", "sim", "sweep", "kitchen-sink", "--seeds", "2", "--first", "1"]
    yield [*pytest, *TESTS]
    yield ["-m", "sim", "sweep", "kitchen-sink", "--seeds", str(seeds), "--first", "3"]


def catcher(tree: Path, path: Path, seeds: int, timeout: float) -> str:
    """The command that fails in `tree`; "" if none does."""
    for command in stages(path, seeds):
        try:
            failed = subprocess.run(
                [sys.executable, "-B", *command], cwd=tree, capture_output=True, timeout=timeout, check=False
            )
        except subprocess.TimeoutExpired:
            return f"{command[1]}, which hangs"
        if failed.returncode:
            return command[1]
    return ""


def main() -> int:
    """The command. Returns 0 if every mutant was caught."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("files", nargs="*", type=Path, help="relative to the root; default: all of both packages")
    parser.add_argument("--count", type=int, default=200, help="mutants, drawn at random")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=13, help="further runs of kitchen-sink for a survivor")
    parser.add_argument("--timeout", type=float, default=900, help="seconds after which a stage counts as hanging")
    parser.add_argument("--trust", action="store_true", help="do not check first that the tree passes as it is")
    given = parser.parse_args()
    paths = given.files or sorted(path.relative_to(ROOT) for name in PACKAGES for path in (ROOT / name).rglob("*.py"))
    possible = [mutant for path in paths for mutant in mutants(path)]
    drawn, survivors = random.Random(given.seed).sample(possible, min(given.count, len(possible))), 0
    with tempfile.TemporaryDirectory() as folder:
        tree = Path(shutil.copytree(ROOT, Path(folder, "tree"), ignore=shutil.ignore_patterns(".*", "__pycache__")))
        if not given.trust and (command := catcher(tree, paths[0], given.seeds, given.timeout)):
            sys.exit(f"{command} fails without a mutant")
        for mutant in drawn:
            original = (tree / mutant.path).read_bytes()
            (tree / mutant.path).write_bytes(mutant.applied(original))
            command = catcher(tree, mutant.path, given.seeds, given.timeout)
            (tree / mutant.path).write_bytes(original)
            survivors += not command
            print(f"caught by {command}" if command else "SURVIVED", mutant, flush=True)
    print(f"{len(drawn) - survivors} of {len(drawn)} caught, drawn from {len(possible):,}")
    return int(survivors > 0)


if __name__ == "__main__":
    sys.exit(main())
