"""What counts as a release beyond the folder of a module. tests/system/ has the keys of real processes."""

import json
import os
import sys
import zipfile
from importlib.machinery import ModuleSpec
from types import FunctionType, SimpleNamespace

import pytest

from crdtcache.loading.keys import projects
from crdtcache.loading.keys.projects import (
    OF_THIS_PROCESS,
    applying_module,
    project_digest,
    release_digest,
    templates_digest,
)


@pytest.fixture
def install(tmp_path_factory, monkeypatch):
    """Writes `files` into a new folder, from whose subfolders `path` Python then seems to import."""
    usual_path = sys.path

    def install(files, path=(), variable=()):
        top = tmp_path_factory.mktemp("release") / "top"
        for name, text in files.items():
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            (top / name).write_text(text.replace("TOP", top.as_uri()))
        monkeypatch.setattr(sys, "path", [*usual_path, *(str(top / each) for each in path)])
        monkeypatch.setenv("PYTHONPATH", os.pathsep.join(os.path.normpath(top / each) for each in variable))
        projects._local_distributions.cache_clear()
        return top

    yield install
    projects._local_distributions.cache_clear()


@pytest.fixture
def load(monkeypatch):
    def load(file, name="shop.app", archive=None):
        spec = ModuleSpec(name, SimpleNamespace(archive=archive))
        monkeypatch.setitem(sys.modules, name, SimpleNamespace(__file__=str(file), __spec__=spec))
        return project_digest(name)

    return load


def origin(**details):
    return {".lib/t-1.dist-info/direct_url.json": json.dumps({"url": "TOP/taxes", **details})}


TAXES = {"taxes/pyproject.toml": ""}
RECORD = ".lib/t-1.dist-info/RECORD"
OWN_ORIGIN = {".lib/crdtcache-1.dist-info/direct_url.json": json.dumps({"url": "TOP/cache", "dir_info": {}})}
CASES = {
    "beside src": ({}, "site/templates/mail.txt", {}, True),
    "deep in a package": (
        {f"site/{'a/' * depth}__init__.py": "" for depth in range(1, 6)},
        "site/a/a/a/a/a/a/b.py",
        {},
        True,
    ),
    "a project that is imported": (TAXES, "taxes/src/rates.py", {"path": ["taxes/src"]}, True),
    "a project that is not": (TAXES, "taxes/rates.py", {}, False),
    "the folder of a script": ({}, "bin/job.py", {"path": ["bin"]}, False),
    "PYTHONPATH": ({}, "common/rates.py", {"variable": ["common"]}, True),
    "the whole repository": ({"pyproject.toml": ""}, "job.py", {"path": ["."]}, False),
    "a workspace": ({"../pyproject.toml": ""}, "../common/rates.py", {"variable": ["../common"]}, True),
    "a repository": ({"../.git/HEAD": ""}, "../common/rates.py", {"variable": ["../common"]}, True),
    "outside the repository": ({}, "../common/rates.py", {"variable": ["../common"]}, False),
    "a hidden file": ({}, "site/.scratch.py", {}, False),
    "a folder that cannot be imported": ({}, "site/old-copy/app.py", {}, False),
    "in the third folder without code": ({}, "site/a/b/c/d.py", {}, True),
    "in the fourth": ({}, "site/a/b/c/d/e.py", {}, False),
    "a package with the name of a host's folder": ({}, "site/node_modules/__init__.py", {}, True),
    "the cache itself": (OWN_ORIGIN, ".lib/crdtcache-1.dist-info/RECORD", {"path": [".lib"]}, False),
    "editable": (TAXES | origin(dir_info={"editable": True}), "taxes/rates.py", {"path": [".lib"]}, True),
    "copied": (origin(dir_info={}), RECORD, {"path": [".lib"]}, True),
    "downloaded": (origin(archive_info={}), RECORD, {"path": [".lib"]}, False),
}


@pytest.mark.parametrize(("files", "changed", "how", "counts"), CASES.values(), ids=CASES)
def test_which_other_folders_count(install, load, files, changed, how, counts):
    tops = (install({"site/src/shop/app.py": "", **files, changed: text}, **how) for text in ("old", "old", "new"))
    old, again, new = (load(top / "site/src/shop/app.py") for top in tops)
    assert old == again
    assert (old != new) is counts


def test_a_package_and_its_modules_have_one_project(install, load):
    top = install({"site/shop/__init__.py": "", "site/shop/app.py": "", "job.py": ""})
    assert load(top / "site/shop/__init__.py", "shop") == load(top / "site/shop/app.py")


def test_the_scripts_of_a_copied_distribution_depend_on_the_host_and_do_not_count(install, load):
    files = {"site/shop/app.py": "", **origin(dir_info={})}
    tops = (install(files | {RECORD: f"../../bin/taxes,{host},1"}, [".lib"]) for host in ("eu", "us"))
    assert len({load(top / "site/shop/app.py") for top in tops}) == 1


def test_an_archive_counts_without_its_compiled_files(tmp_path, load):
    digests = []
    for number, (source, compiled) in enumerate([("old", "eu"), ("old", "us"), ("new", "eu")]):
        with zipfile.ZipFile(archive := tmp_path / f"{number}.pyz", "w") as opened:
            opened.writestr("shop/app.py", source)
            opened.writestr("shop/__pycache__/app.pyc", compiled)
        digests.append(load(archive / "shop/app.py", archive=str(archive)))
    assert digests[0] == digests[1] != digests[2]


@pytest.mark.parametrize("name", ["app.pyc", "gone.py"])
def test_a_module_without_its_source_shares_nothing_with_other_processes(install, load, caplog, name):
    assert load(install({"site/shop/app.pyc": ""}) / "site/shop" / name) == OF_THIS_PROCESS
    assert "has no source file" in caplog.text


def test_the_project_that_applies_the_decorator_counts_unless_it_is_a_notebook(install, load):
    shop = load(install({"site/shop/app.py": "shop"}) / "site/shop/app.py")
    blog = load(install({"site/blog/app.py": "blog"}) / "site/blog/app.py", "blog.app")
    assert release_digest(["shop.app"], "blog.app") == b"".join(sorted([shop, blog]))
    assert release_digest(["shop.app"], "a notebook") == release_digest(["json"], "shop.app") == shop
    assert release_digest(["json"], "a notebook") == OF_THIS_PROCESS
    assert release_digest(["json"], None) == b""


@pytest.mark.parametrize(
    ("changed", "is_imported", "counts"),
    [
        ("mail.txt", False, True),
        ("a/b/c/d/e/mail.txt", False, True),
        ("e-mails/static/mail.txt", False, True),
        ("web.log", False, False),
        ("notes.txt", True, False),
        ("home.html", True, True),
    ],
)
def test_each_file_of_a_template_folder_counts_unless_the_code_is_there_too(install, changed, is_imported, counts):
    tops = (install({changed: text}, ["."] * is_imported) for text in ("old", "new"))
    old, new = (templates_digest([top]) for top in tops)
    assert (old != new) is counts


def test_the_module_that_applies_the_decorator_is_the_nearest_caller_outside_the_libraries():
    def called_from(module_name, function):
        return FunctionType((lambda call: call()).__code__, {"__name__": module_name})(function)

    assert called_from("crdtcache.node", applying_module) == called_from("functools", applying_module) == __name__
    assert called_from("shop.app", applying_module) == "shop.app"
    assert called_from(None, applying_module) == __name__


def test_code_that_was_typed_in_causes_no_warning(load, caplog):
    assert load("<typed in>") == OF_THIS_PROCESS
    assert "WARNING" not in caplog.text


def test_the_working_directory_does_not_count(install, load, monkeypatch):
    digests = set()
    for text in "old", "new":
        top = install({"site/shop/app.py": "", "jobs/job.py": text})
        monkeypatch.chdir(top / "jobs")
        digests.add(load(top / "site/shop/app.py"))
    assert len(digests) == 1


def test_a_project_inside_the_environment_does_not_count(install, load, monkeypatch):
    digests = set()
    for text in "old", "new":
        top = install({"site/shop/app.py": "", "env/tools/job.py": text}, variable=["env/tools"])
        monkeypatch.setattr(sys, "prefix", str(top / "env"))
        digests.add(load(top / "site/shop/app.py"))
    assert len(digests) == 1


def test_a_device_among_the_templates_is_not_read(install):
    plain = install({"mail.txt": ""})
    with_device = install({"mail.txt": ""})
    (with_device / "output").symlink_to(os.devnull)
    assert templates_digest([plain]) == templates_digest([with_device])
