"""The reference pages list what the code has, and nothing else: arguments, calls, metrics, commands, conditions."""

import argparse
import ast
import inspect
import re
from collections.abc import Iterator
from functools import cache

import pytest

import crdtcache
from crdtcache import Node
from crdtcache.cache.events.event import KINDS
from crdtcache.cli.commands import _parser
from crdtcache.config.env_and_url import READABLE
from crdtcache.config.settings import ARGUMENTS
from crdtcache.core.stats import COUNTERS, GAUGES
from crdtcache.server.http.host_metrics import HostMetrics
from crdtcache.server.http.metrics import metrics
from crdtcache.telemetry.conditions import KINDS as CONDITION_KINDS
from tests.pages import PAGES, TOP, rows


def quoted(page: str, head: str) -> list[str]:
    """All that stands in backticks in the first column of the tables whose first title is `head`."""
    return [text for row in rows(page, head) for text in re.findall(r"`([^`]+)`", row[0])]


def test_every_argument_has_one_row():
    assert sorted(quoted("docs/settings.md", "argument")) == sorted(ARGUMENTS)


def test_each_argument_has_its_variable_default_and_unit():
    parameters = inspect.signature(Node).parameters
    for argument, variable, default, unit, meaning in rows("docs/settings.md", "argument"):
        name = argument.strip("`")
        assert variable == (f"`CRDTCACHE_{name.upper()}`" if name in READABLE else ""), name
        assert repr(ast.literal_eval(default.strip("`"))) == repr(parameters[name].default), name
        assert unit, name
        assert meaning, name


def test_every_call_is_in_a_table():
    named = {text for text in quoted("docs/values.md", "call") if text.isidentifier()}
    assert named == {name for name in dir(Node()) if not name.startswith("_")}


def test_every_error_is_in_the_table():
    errors = {error.__name__ for error in crdtcache.CrdtCacheError.__subclasses__()} & set(crdtcache.__all__)
    assert set(quoted("docs/values.md", "error")) == errors


def test_every_kind_of_event_is_in_the_table():
    assert sorted(quoted("docs/events.md", "kind")) == sorted(KINDS)


def test_every_key_of_status_is_in_a_table():
    assert sorted(quoted("docs/monitoring.md", "in `status()`")) == sorted(Node().status())


def test_every_number_of_stats_has_a_help_text_and_the_page_names_no_other():
    assert sorted([*COUNTERS, *GAUGES]) == sorted(Node().stats())
    assert set(quoted("docs/monitoring.md", "in `stats()`")) <= set(Node().stats())


def test_every_metric_has_a_help_text_and_the_page_names_no_other():
    status = Node().status()
    exported = [*metrics(status), *HostMetrics(lambda _: {**status, "pid": 1}).scrape()[1]]
    assert [metric.name for metric in exported if not metric.help] == []
    named = set(re.findall(r"`(crdtcache_\w+)`", PAGES["docs/monitoring.md"]))
    assert named
    assert named <= {metric.name for metric in exported}


def test_every_command_and_option_is_named():
    [commands] = [action.choices for action in _parser()._actions if isinstance(action, argparse._SubParsersAction)]
    assert {text.split()[1] for text in quoted("docs/commands.md", "command")} == set(commands)
    options = {
        option
        for command in commands.values()
        for action in command._actions
        for option in action.option_strings
        if option.startswith("--") and action.help != argparse.SUPPRESS
    }
    assert options - set(re.findall(r"--[\w-]+", PAGES["docs/commands.md"])) == set()


@cache
def modules() -> dict[str, ast.Module]:
    paths = sorted(TOP.glob("crdtcache/**/*.py"))
    return {str(path.relative_to(TOP)): ast.parse(path.read_text(encoding="utf-8")) for path in paths}


def literals(tree: ast.AST) -> list[str]:
    """The fixed parts of all strings in `tree`."""
    return [node.value for node in ast.walk(tree) if isinstance(node, ast.Constant) and isinstance(node.value, str)]


def conditions(module: ast.Module) -> Iterator[tuple[str, list[str]]]:
    """Each `conditions.begin(case, text)` and `Condition(kind, subject, text)` as (kind, fixed parts of the text).

    A text in a variable is taken from the last assignment above the call. A kind in a variable is "".
    """
    assignments = sorted((node for node in ast.walk(module) if isinstance(node, ast.Assign)), key=lambda n: n.lineno)
    for call in ast.walk(module):
        if isinstance(call, ast.Call) and re.search(r"conditions\.begin$|^Condition$", ast.unparse(call.func)):
            case, text = call.args[0], call.args[-1]
            name = ast.unparse(text)
            above = [a.value for a in assignments if a.lineno < call.lineno and name in map(ast.unparse, a.targets)]
            kind = literals(case)[0].partition(" ")[0] if isinstance(case, ast.Constant | ast.JoinedStr) else ""
            yield kind, literals(above[-1] if above else text)


def quotes_by_kind() -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for quotes, cure, kinds in rows("docs/troubleshooting.md", "the line contains"):
        assert cure, kinds
        for kind in re.findall(r"`([^`]+)`", kinds):
            found.setdefault(kind, []).extend(re.findall(r"`([^`]+)`", quotes))
    return found


def test_every_kind_of_condition_has_a_cure():
    assert sorted(quotes_by_kind()) == sorted(kind for kinds in CONDITION_KINDS.values() for kind in kinds)


@pytest.mark.slow
def test_every_condition_is_quoted_in_a_row_of_its_kind():
    quotes = quotes_by_kind() | {"": [*quoted("docs/troubleshooting.md", "the line contains"), "more like this"]}
    found = [each for tree in modules().values() for each in conditions(tree)]
    assert len(found) > 40
    for kind, parts in found:
        assert kind in quotes
        if any(len(part.split()) > 2 for part in parts):
            assert any(quote in part for quote in quotes[kind] for part in parts), (kind, parts)


@pytest.mark.slow
def test_the_package_says_what_troubleshooting_quotes():
    said = "\n".join(text for tree in modules().values() for text in literals(tree))
    quotes = [
        *quoted("docs/troubleshooting.md", "the line contains"),
        *quoted("docs/troubleshooting.md", "`inspect` says"),
    ]
    assert [quote for quote in quotes if quote not in said] == []
