"""Makes a digest of a project's code and templates, which is equal wherever one release is installed.

The project of a module is what lies in the folder from which the module is imported, and below it. Libraries, other
projects, and the files that a host collects are left out. A file that counts by mistake only costs misses.

Decision: all files, and not those that are imported. Two processes of one release import different modules.
"""

import functools
import hashlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_SUFFIXES: Final = (".py", ".html", ".jinja", ".jinja2", ".j2", ".mo")
#: Each file below a folder with such a name is a template.
_OF_TEMPLATES: Final = frozenset({"templates", "jinja2"})
#: The folders that a host fills. A package with such a name counts all the same.
_OF_THE_HOST: Final = frozenset({"__pycache__", "node_modules", "media", "uploads", "static", "staticfiles", "htmlcov"})
#: A folder that has one of these is an environment or another project, unless it is a package.
_OF_ANOTHER: Final = frozenset({"pyvenv.cfg", "conda-meta", "pyproject.toml", ".git"})
#: The search ends below so many nested folders without code.
_MOST_EMPTY: Final = 3


def project_digest(module_name: str | None) -> bytes:
    """The digest of the project of a module. It is empty for the standard library, and for a module without a file."""
    module = sys.modules.get(module_name or "")
    file = getattr(module, "__file__", None)
    if not file or str(module_name).partition(".")[0] in sys.stdlib_module_names:
        return b""
    path = Path(file).absolute()
    name = getattr(getattr(module, "__spec__", None), "name", "")  # a script has no spec
    depth = min(name.count(".") + (path.stem == "__init__"), len(path.parents) - 1)
    root = path.parents[depth]
    return _digest(root, _names_in(root, path.relative_to(root).parts[0]))


@functools.cache
def _names_in(root: Path, own: str) -> frozenset[str]:
    """The names in `root` that belong to the same project as `own`. Installed distributions list their files."""
    names = {each.name for each in root.glob("*")}
    for record in root.glob("*.dist-info/RECORD"):
        installed = {line.partition(",")[0].partition("/")[0] for line in record.read_text("utf-8").splitlines()}
        if own in installed:
            return frozenset(names & installed)
        names -= installed
    return frozenset(names)


@functools.cache
def _digest(root: Path, names: frozenset[str]) -> bytes:
    digest = hashlib.blake2b(digest_size=16)
    entries = [each for each in _entries(str(root)) if each.name in names]
    for file in _files(entries, set(), is_of_templates=False):
        try:
            with open(file, "rb", buffering=0) as opened:  # noqa: PTH123 - a `Path` would double the time
                content = opened.read()
        except OSError:  # this process cannot run it either
            continue
        name = file.removeprefix(str(root)).lstrip(os.sep)
        digest.update(f"{name!a} {len(content)} ".encode() + content)
    return digest.digest()


def _entries(folder: str) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as found:
            return sorted(found, key=lambda each: each.name)
    except OSError:
        return []


def _files(entries: list[os.DirEntry[str]], seen: set[str], empty: int = 0, *, is_of_templates: bool) -> Iterator[str]:
    """The paths of the code and templates among `entries`, and below them. `seen` ends a cycle of links."""
    entries = [each for each in entries if not each.name.startswith(".")]
    files = [each.path for each in entries if (is_of_templates or each.name.endswith(_SUFFIXES)) and each.is_file()]
    yield from files
    empty = 0 if files or is_of_templates else empty + 1
    for folder in entries if empty <= _MOST_EMPTY else ():
        if not (os.path.isdir(folder) and (is_of_templates or folder.name.isidentifier())):  # noqa: PTH112
            continue
        inner = _entries(folder.path)
        is_foreign = not is_of_templates and _is_foreign(folder, {each.name for each in inner})
        if is_foreign or (real := os.path.realpath(folder)) in seen:
            continue
        has_templates = is_of_templates or folder.name in _OF_TEMPLATES
        yield from _files(inner, seen | {real}, empty, is_of_templates=has_templates)


def _is_foreign(folder: os.DirEntry[str], names: set[str]) -> bool:
    """Whether `folder`, which has files with these `names`, is no part of the project."""
    if "__init__.py" in names:
        return False
    has_python = Path(sys.base_prefix).is_relative_to(folder.path)
    return has_python or folder.name in _OF_THE_HOST or not _OF_ANOTHER.isdisjoint(names)
