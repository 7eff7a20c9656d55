"""docs/contributing.md has every private name of other code that the package uses."""

import ast
import re
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
#: These begin with an underscore, and are documented all the same.
PUBLIC = {"_asdict", "_field_defaults", "_fields", "_make", "_mapping", "_replace"}
PUBLIC |= {"_get_current_object", "_getframe", "_is_gil_enabled"}
LOOKUPS = {"getattr", "hasattr", "setattr", "get", "pop", "PrivatePart"}


def names_in(tree):
    """The attributes that `tree` defines, and those that it uses of any object."""
    defined, used = set(), set()
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name) | ast.Name(name, ast.Store()):
                defined.add(name)
            case ast.Attribute(ast.Name("self" | "cls"), name, ast.Store()):
                defined.add(name)
            case ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(str(name))):
                used.add(name)
            case ast.Call(ast.Name(lookup) | ast.Attribute(attr=lookup), arguments) if lookup in LOOKUPS:
                used.update(str(each.value) for each in arguments if isinstance(each, ast.Constant))
    return defined, used


def test_the_page_has_every_private_name():
    own, used = set(), {}
    for path in TOP.glob("crdtcache/**/*.py*"):
        if path.suffix in (".py", ".pyi"):
            defined, names = names_in(ast.parse(path.read_text(encoding="utf-8")))
            own |= defined
            if "testing" not in path.relative_to(TOP).parts:
                used |= dict.fromkeys(names, path.name)
    guide = (TOP / "docs/contributing.md").read_text(encoding="utf-8")
    listed = set(re.findall(r"`(\w+)`", guide.partition("\n## Patches and private parts\n")[2]))
    foreign = {name: path for name, path in used.items() if re.fullmatch(r"_(?!crdtcache)[a-z]\w+", name)}
    assert "_captured_signals" in foreign
    assert {name: path for name, path in foreign.items() if name not in own | PUBLIC | listed} == {}
