"""Each part of the public interface has an example in its docstring, and all examples of the package run."""

import doctest
import importlib
import inspect
from pathlib import Path

import pytest

import crdtcache

PACKAGE = Path(crdtcache.__file__).parent
MODULES = sorted(
    ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__")
    for path in PACKAGE.glob("**/*.py")
    if ">>> " in path.read_text()
)


@pytest.mark.parametrize("module", MODULES)
def test_the_examples_of(module, monkeypatch, tmp_path):
    """Each docstring gets a `cache` of its own, which is not started."""
    monkeypatch.chdir(tmp_path)  # some examples make a folder
    monkeypatch.setenv("SHOP_CACHE_REGION", "")  # an example sets it
    finder, runner = doctest.DocTestFinder(), doctest.DocTestRunner(optionflags=doctest.ELLIPSIS)
    for example in finder.find(importlib.import_module(module)):
        names = {name: getattr(crdtcache, name) for name in crdtcache.__all__}
        example.globs = {**names, "cache": crdtcache.Node(name="web-1"), **example.globs}
        runner.run(example)
    assert runner.failures == 0


def is_public(name: str) -> bool:
    return not name.startswith("_")


def test_each_public_name_has_an_example():
    """A docstring that refers to another method by "As `get`" or "See `get`" needs none: the example is there."""
    found = {name: getattr(crdtcache, name) for name in filter(is_public, crdtcache.__all__)}
    names = filter(is_public, dir(crdtcache.Node()))
    found |= {f"Node.{name}": inspect.getattr_static(crdtcache.Node, name) for name in names}
    without = [
        name
        for name, each in found.items()
        if is_public(name.rpartition(".")[2])
        and (callable(each) or isinstance(each, (property, classmethod)))
        and ">>> " not in (text := inspect.getdoc(each) or "")
        and not text.startswith("As `")
        and f"See `{name.removeprefix('Node.a')}`" not in text.replace("`wait_", "`")
    ]
    assert without == []
