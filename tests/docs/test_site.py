"""The reference of the site, as docs/reference.toml lists it, covers all that is public and nothing else."""

import dataclasses
import inspect
import re
import tomllib
from pkgutil import resolve_name

import crdtcache
import crdtcache.testing
from tests.pages import PAGES, TOP

REFERENCE = tomllib.loads((TOP / "docs" / "reference.toml").read_text(encoding="utf-8"))
LISTED = [name for names in REFERENCE["pages"].values() for name in names]
MANUAL = "\n".join(text for page, text in PAGES.items() if page.startswith("docs/"))
EXPORTED = [name for name in crdtcache.__all__ if not name.startswith("_")]


def members(cls: type) -> dict[str, object]:
    """What the body of a class defines or annotates, and the attributes that its constructor assigns."""
    init = vars(cls).get("__init__")
    source = inspect.getsource(init) if inspect.isfunction(init) and not dataclasses.is_dataclass(cls) else ""
    assigned = re.findall(r"\bself\.(\w+)(?=(?:[:,].*)? = )", source)
    return dict.fromkeys([*assigned, *inspect.get_annotations(cls)]) | dict(vars(cls))


def test_each_exported_name_is_listed_once():
    assert sorted(name for name in LISTED if not name.startswith("contrib.")) == sorted([*EXPORTED, "testing"])


def test_the_listed_adapters_are_those_that_the_manual_or_an_entry_point_names():
    project = tomllib.loads((TOP / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    named = re.findall(r"\bcrdtcache\.(contrib\.(?:bridge\.)?\w+)", MANUAL + str(project["entry-points"]))
    modules = {name for name in named if (TOP / "crdtcache" / f"{name.replace('.', '/')}.py").exists()}
    modules |= {"contrib.responses"} & set(named)  # a package; that of the bridge is only a command
    returned = {name.rpartition(".")[0] for name in REFERENCE["returned"] if "." in name}
    assert {name for name in LISTED if name.startswith("contrib.")} == modules | returned


def test_each_member_of_an_exported_class_is_offered_to_users_or_listed_as_internal():
    """A member is offered if it is a field, or if the manual or a docstring shows it as code."""
    unexplained = []
    for name in [*EXPORTED, *(f"testing.{name}" for name in crdtcache.testing.__all__)]:
        cls = resolve_name(f"crdtcache.{name}")
        if not inspect.isclass(cls):
            continue
        fields = cls.__dataclass_fields__ if dataclasses.is_dataclass(cls) else getattr(cls, "_fields", ())
        for member, value in members(cls).items():
            if member.startswith("_") or member in fields or f"{name}.{member}" in REFERENCE["internal"]:
                continue
            if not re.search(rf"[`.]{member}\b", f"{cls.__doc__} {value.__doc__} {MANUAL}"):
                unexplained.append(f"{name}.{member}")
    assert unexplained == []


def test_each_internal_member_exists_and_is_not_in_the_manual():
    for name in REFERENCE["internal"]:
        owner, member = name.rsplit(".", 1)
        assert member in members(resolve_name(f"crdtcache.{owner}"))
        assert name not in MANUAL
