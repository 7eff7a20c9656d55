"""The manual lists exactly the commands of the table in the code."""

import importlib
import re

from crdtcache.server.redis.commands import COMMANDS, SUBCOMMANDS
from tests.pages import section


def test_the_manual_lists_every_command_once():
    importlib.import_module("crdtcache.server.redis.listener")  # it fills the table
    rows = re.findall(r"^\|.*", section("docs/ports.md", "### The list of commands"), re.MULTILINE)
    usable = {each.name for each in COMMANDS.values() if "container" not in each.flags or each.arity == -1}
    names = [*usable, *(each.name for each in SUBCOMMANDS.values())]
    assert sorted(re.findall(r"`(.+?)`", "".join(rows))) == sorted(name.upper().replace("|", " ") for name in names)
