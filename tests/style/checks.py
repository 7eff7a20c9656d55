"""The style rules that ruff and import-linter (see pyproject.toml) cannot express: source in, complaints out.

They work on text, so that `test_checks.py` can give each of them a violation and see it caught.
"""

import ast
import functools
import re
from collections.abc import Sequence
from collections.abc import Set as AbstractSet


@functools.lru_cache(maxsize=1)
def parsed(source: str) -> ast.Module:
    """The syntax tree of `source`; most files are read by several rules."""
    return ast.parse(source)


@functools.lru_cache(maxsize=1)
def nodes(source: str) -> list[ast.AST]:
    """All nodes of that tree. To walk it takes longer than to parse it."""
    return list(ast.walk(parsed(source)))


@functools.lru_cache(maxsize=1)
def imports(source: str) -> list[tuple[int, str]]:
    """(line, full module name) of every import, wherever it stands; `from a import b` counts as both a and a.b."""
    found = []
    for node in nodes(source):
        if isinstance(node, ast.Import):
            found += [(node.lineno, alias.name) for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            found.append((node.lineno, node.module))
            found += [(node.lineno, f"{node.module}.{alias.name}") for alias in node.names]
    return found


@functools.lru_cache(maxsize=1)
def for_types_only(source: str) -> list[int]:
    """The lines inside `if TYPE_CHECKING:`, which never run."""
    return [
        line
        for node in nodes(source)
        if isinstance(node, ast.If) and ast.unparse(node.test).endswith("TYPE_CHECKING")
        for statement in node.body
        for line in range(statement.lineno, (statement.end_lineno or 0) + 1)
    ]


def impure_calls(source: str) -> list[str]:
    """What pure code must not use although it needs no banned import: the global generator, `hash`, files."""
    found = [
        f"line {line}: {name}: take a random.Random as an argument"
        for line, name in imports(source)
        if name.startswith("random.") and name != "random.Random"
    ]
    for node in nodes(source):
        match node:
            case ast.Attribute(value=ast.Name(id="random"), attr=name) if name != "Random":
                found.append(f"line {node.lineno}: random.{name}: take a random.Random as an argument")
            case ast.Call(func=ast.Name(id="hash")):
                found.append(f"line {node.lineno}: hash() differs per process: use xxh3_64 with the seed")
            case ast.Call(func=ast.Name(id="open" | "input" as name)):
                found.append(f"line {node.lineno}: {name}(): pure code does no input or output")
    return found


def foreign_imports(source: str, allowed: Sequence[str], standard: AbstractSet[str]) -> list[str]:
    """Third-party packages that are imported and are no dependency. Type checkers bring typing_extensions."""
    found = {}
    typed = for_types_only(source)
    for line, name in imports(source):
        top = name.partition(".")[0]
        if top == "typing_extensions" and line in typed:
            continue
        if top not in standard and top not in allowed:
            found[line, top] = f"line {line}: imports {top}: the dependencies are {', '.join(allowed)} and no others"
    return list(found.values())


def no_docstring(source: str) -> list[str]:
    """A module that does not say its one idea."""
    if ast.get_docstring(parsed(source)):
        return []
    return ["no docstring: say the one idea of the file, and the decision it rests on"]


# -- sets ------------------------------------------------------------------------------------------------------------

_SET_NAMES = ("set", "frozenset", "Set", "FrozenSet", "AbstractSet", "MutableSet")
_ORDERED = ("sorted", "len", "min", "max", "sum", "any", "all", "set", "frozenset", "bool")
_IN_TURN = ("list", "tuple", "iter", "enumerate", "map", "filter", "zip", "reversed", "next", "dict")
_IN_TURN_METHODS = ("extend", "join", "fromkeys")
_SET_METHODS = ("union", "intersection", "difference", "symmetric_difference")


class _SetFinder(ast.NodeVisitor):
    """Names and attributes that hold a set anywhere in the file, by assignment or annotation."""

    def __init__(self) -> None:
        self.names: list[str] = []

    def visit_Assign(self, node: ast.Assign) -> None:
        if is_set(node.value, self.names):
            self.names.extend(name for target in node.targets if (name := _name(target)))
        self.generic_visit(node)

    def visit_AnnAssign(self, node: ast.AnnAssign) -> None:
        if _annotates_set(node.annotation) and (name := _name(node.target)):
            self.names.append(name)
        self.generic_visit(node)

    def visit_ClassDef(self, node: ast.ClassDef) -> None:
        fields = _SetFinder()
        for statement in node.body:
            if isinstance(statement, ast.Assign | ast.AnnAssign):
                fields.visit(statement)
        self.names.extend(f".{name}" for name in fields.names)
        self.generic_visit(node)

    def visit_arg(self, node: ast.arg) -> None:
        if node.annotation is not None and _annotates_set(node.annotation):
            self.names.append(node.arg)


def _name(node: ast.expr) -> str | None:
    if isinstance(node, ast.Name):
        return node.id
    return f".{node.attr}" if isinstance(node, ast.Attribute) else None


def _annotates_set(node: ast.expr) -> bool:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        node = ast.parse(node.value, mode="eval").body
    if isinstance(node, ast.BinOp):
        return _annotates_set(node.left) or _annotates_set(node.right)
    if isinstance(node, ast.Subscript):
        node = node.value
    return isinstance(node, ast.Name) and node.id in _SET_NAMES


def is_set(node: ast.expr, names: Sequence[str]) -> bool:
    """Whether `node` is plainly a set."""
    if isinstance(node, ast.Set | ast.SetComp):
        return True
    if isinstance(node, ast.Call):
        if isinstance(node.func, ast.Name):
            return node.func.id in ("set", "frozenset")
        return isinstance(node.func, ast.Attribute) and node.func.attr in _SET_METHODS
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr | ast.BitAnd | ast.Sub | ast.BitXor):
        return any(is_set(side, names) or _is_keys_view(side) for side in (node.left, node.right))
    if isinstance(node, ast.IfExp):
        return is_set(node.body, names) or is_set(node.orelse, names)
    return _name(node) in names if _name(node) else False


def _is_keys_view(node: ast.expr) -> bool:
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in ("keys", "items")


def set_iteration(source: str) -> list[str]:
    """Places where the order of a set decides something: it changes with the hash seed."""
    tree = parsed(source)
    finder = _SetFinder()
    finder.visit(tree)
    finder.visit(tree)  # a name may be used above the assignment that shows what it holds
    names = finder.names
    settled: list[ast.AST] = []  # comprehensions whose consumer does not care about order
    lines = []
    for node in nodes(source):
        iterated: list[ast.expr] = []
        if isinstance(node, ast.Set):
            settled.extend(node.elts)
        elif isinstance(node, ast.Call):
            called = node.func.id if isinstance(node.func, ast.Name) else None
            method = node.func.attr if isinstance(node.func, ast.Attribute) else None
            if called in _ORDERED:
                settled.extend(node.args)
            elif (called in _IN_TURN and node not in settled) or method in _IN_TURN_METHODS:
                iterated += node.args
            elif method == "pop" and not node.args:
                iterated.append(node.func.value)
        elif isinstance(node, ast.For):
            iterated.append(node.iter)
        elif isinstance(node, ast.Starred) and node not in settled:
            iterated.append(node.value)
        elif isinstance(node, ast.ListComp | ast.GeneratorExp | ast.DictComp) and node not in settled:
            iterated += [generator.iter for generator in node.generators]
        elif isinstance(node, ast.Assign) and any(isinstance(target, ast.Tuple | ast.List) for target in node.targets):
            iterated.append(node.value)
        lines += [item.lineno for item in iterated if is_set(item, names)]
    return [
        f"line {line}: the order of a set decides something, and changes with the hash seed: "
        "iterate sorted(...), or keep a dict"
        for line in sorted(lines)
    ]


# -- text ------------------------------------------------------------------------------------------------------------

_MACHINE = re.compile(
    r"(?<![\w.*])/(?:work|farm|root|home|Users)/\w"
    r"|https?://[^ ]+\.(?:whl|tar\.gz|tgz|deb)\b"
    r"|\bindex[-]url\b|\bfiles[.]python(?:hosted)\b|\bpypi[.]org/(?:simple)\b"
)


def machine_paths(text: str) -> list[str]:
    """Paths of somebody's machine and hosts of a registry."""
    return [
        f"line {number}: {found.group()!r} is a path of one machine or a registry's host: "
        "use a path relative to the checkout, and package names"
        for number, line in enumerate(text.splitlines(), 1)
        if (found := _MACHINE.search(line))
    ]


def readme_command(readme: str) -> str | None:
    """The one line of the first fenced block under the heading "Tests"."""
    section = re.search(r"^## Tests\n(.*?)(?=^## |\Z)", readme, re.MULTILINE | re.DOTALL)
    block = re.search(r"^```\w*\n(.*?)^```", section[1], re.MULTILINE | re.DOTALL) if section else None
    lines = block[1].splitlines() if block else []
    return lines[0] if len(lines) == 1 else None


def readme_command_faults(readme: str, shown: str, script: str) -> list[str]:
    """Where README.md and .ci/run do not promise the same; `shown` is what `.ci/run --show` prints."""
    command = readme_command(readme)
    if command is None:
        return ["README.md: under '## Tests' put one fenced block with the one line that passes the tests"]
    found = []
    if shown.strip() != command:
        found.append(f".ci/run would run {shown.strip()!r}, README.md says {command!r}: read it from README.md")
    if command in script:
        found.append(".ci/run has its own copy of the README's test command: read it from README.md")
    found.extend(
        f"the README's test command lacks {part!r}: on a bare machine it must set up everything itself"
        for part in ("python3 -m venv .venv", ".venv/bin/pip install", "'.[dev]'", ".venv/bin/python -m pytest")
        if part not in command
    )
    return found


# -- the package as a whole ------------------------------------------------------------------------------------------


def loaded_too_much(loaded: Sequence[str], forbidden: Sequence[str]) -> list[str]:
    """Modules that an import must not have loaded."""
    return [
        f"{name} was loaded: import it inside the function that needs it"
        for name in loaded
        if any(name == top or name.startswith(f"{top}.") for top in forbidden)
    ]


_LAYOUT = {
    "COUNTER_BITS",
    "STEP",
    "PIN",
    "HAS_TAGS",
    "GUARDING",
    "REPEATED",
    "LOAD",
    "FILL",
    "FILL_AFTER_CHANGE",
    "SAVE",
}
_ON_BITS = (ast.BitAnd, ast.BitOr, ast.LShift, ast.RShift, ast.Mod)
_OF_STAMP = re.compile(r"(\[(STAMP|AS_OF|TOUCH)\]|(\b|_)(stamp|as_of))$")


def bits_of_stamps(source: str) -> list[str]:
    """What only `core` may do: to take a stamp apart, to guess the kind of a write, or to allow for a slow clock."""
    found = []
    for node in nodes(source):
        match node:
            case ast.ImportFrom(module="crdtcache.core.clock" | "crdtcache.core.order"):
                is_fault = any(alias.name in _LAYOUT for alias in node.names)
            case ast.Attribute(value=ast.Name(id="clock" | "order")):
                is_fault = node.attr in _LAYOUT
            case ast.BinOp(left=ast.Constant(value=str() | bytes())):
                is_fault = False  # a format
            case ast.BinOp(left=left, right=right) | ast.AugAssign(target=left, value=right):
                is_fault = _computes_with_a_stamp(node.op, left, right)
            case ast.Compare(left=ast.Subscript() as left, comparators=[ast.Subscript() as right]):
                fields = {ast.unparse(left.slice), ast.unparse(right.slice)}
                is_fault = fields == {"AS_OF", "STAMP"} and ast.unparse(left.value) == ast.unparse(right.value)
            case _:
                continue
        if is_fault:
            found.append(f"line {node.lineno}: ask `core.order` instead of `{ast.unparse(node)}`")
    return found


def _computes_with_a_stamp(operator: ast.operator, left: ast.expr, right: ast.expr) -> bool:
    if isinstance(operator, ast.FloorDiv):
        return ast.unparse(left).endswith("max_drift_ms")
    if not isinstance(operator, _ON_BITS):
        return False
    sides = ast.unparse(left), ast.unparse(right)
    makes_a_stamp = isinstance(operator, ast.LShift) and sides[1] == "16" and "_ms" in sides[0]
    return makes_a_stamp or any(map(_OF_STAMP.search, sides))


def bits_of_stamps_in_c(source: str) -> list[str]:
    """The lines of C that have their own copy of what `stamps.h` defines."""
    copy = re.compile(
        r"#define (COUNTER_BITS|STEP|PIN|GUARDING|FINAL|SESSION)\b|(stamp|as_of|touch)\)? *(%|&|>>|<<) *\w"
    )
    return [f"line {number}: use stamps.h" for number, line in enumerate(source.splitlines(), 1) if copy.search(line)]
