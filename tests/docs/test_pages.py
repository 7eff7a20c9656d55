"""The pages are short and easy to reach, and their links, paths, tests and variables exist."""

import os
import re

from crdtcache.config.env_and_url import READABLE
from tests.pages import PAGES, TOP, prose

ALL = "\n".join(PAGES.values())
INDEX = "docs/README.md"
RULES = "crdtcache/core/RULES.md"  # the rules of the protocol may have any length


def links(page: str) -> list[tuple[str, str]]:
    """The links of a page into the repository, as (path from its top, anchor)."""
    found = []
    for link in re.findall(r"\]\((?!https?:)([^)]+)\)", prose(page)):
        path, _, anchor = link.partition("#")
        found.append((os.path.relpath((TOP / page).parent / path, TOP) if path else page, anchor))
    return found


def anchors(page: str) -> set[str]:
    """The headings of a page as they stand in links."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_page_is_within_two_clicks_of_the_readme_or_the_index():
    first = {path for page in ("README.md", INDEX) for path, _ in links(page) if path in PAGES}
    second = {path for page in first for path, _ in links(page)}
    assert set(PAGES) - {"README.md"} - first - second == set(), "link it from the index, or from a page in it"


def test_the_index_lists_every_page_of_the_manual():
    manual = {page for page in PAGES if page.startswith("docs/") and not page.startswith("docs/archive/")}
    assert manual - {path for path, _ in links(INDEX)} == {INDEX}


def test_every_link_leads_somewhere():
    broken = [
        f"{page}: {path}#{anchor}"
        for page in PAGES
        for path, anchor in links(page)
        if not (TOP / path).exists() or (anchor and anchor not in anchors(path))
    ]
    assert broken == []


def test_every_test_that_the_pages_name_is_there():
    named = re.findall(r"`(tests/[\w/]+\.py)::(\w+)`", ALL)
    assert len(named) >= 14
    for path, test in named:
        assert re.search(rf"^(async )?def {test}\(", (TOP / path).read_text(), re.MULTILINE), f"{path}::{test}"


def test_every_file_that_the_pages_name_is_there():
    named = re.findall(r"`((?:crdtcache|core|docs|sim|tests|notebooks)/[\w/.-]*)`", ALL)
    assert len(named) > 20
    assert [name for name in named if not (TOP / name).exists() and not (TOP / "crdtcache" / name).exists()] == []


def test_every_page_that_the_package_names_is_there():
    source = "\n".join(path.read_text(encoding="utf-8") for path in TOP.glob("crdtcache/**/*.py"))
    named = re.findall(r"\b(docs/[\w-]+\.md)(?:#([\w-]+))?", source)
    assert named
    assert [(page, anchor) for page, anchor in named if page not in PAGES or anchor not in {"", *anchors(page)}] == []


def test_the_variables_that_the_pages_name_are_read():
    named = {name.lower().removesuffix("_file") for name in re.findall(r"\bCRDTCACHE_([A-Z_]+)\b", ALL)}
    assert named - set(READABLE) == {"url", "private", "pure_python"}


def test_every_rule_has_a_name_a_reason_and_an_example():
    rules = re.findall(r"^- \*\*([A-Z]\d+) \w.*\n((?:  .*\n)+)", PAGES[RULES], re.MULTILINE)
    assert len(rules) == len(dict(rules)) > 70
    assert [label for label, text in rules if "*Why:*" not in text or "*Example:*" not in text] == []
