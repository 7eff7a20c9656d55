"""Each tool that changes or copies data, in each state of a site: exit status 0 means what the tool has printed."""

import os
import re
import shlex
import tempfile
from contextlib import ExitStack, nullcontext
from pathlib import Path

import pytest
from django.conf import UserSettingsHolder, global_settings, settings

from crdtcache import Node
from crdtcache.cli import commands
from crdtcache.contrib.bridge import __main__ as bridge
from crdtcache.timeouts import TIMEOUTS
from tests.redis_servers import RedisServer
from tests.system.cli.sites import SESSIONS, Site

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.name != "posix", reason="no Unix sockets here")]

CHANGES = {"set", "delete", "clear", "clear_group"}
# The tools that must fail in each state. All others must succeed. `forget` refuses a peer that is connected.
FAILING = {
    "full": {"forget"},
    "just joined": {"forget"},
    "restarted empty": {"forget", "report", "copy_back"},
    "peer cut off": {"backup", "report", "copy", "copy_back", *CHANGES},
    "failing disk": {"forget", "backup", *CHANGES},
    "overflow store": {"forget"},
    "key prefix": {"forget", "clear_group"},
    "another user": {"forget", *CHANGES},
}


class Operator:
    """Each public method runs one tool, checks its words against the data, and returns its exit status."""

    def __init__(self, site, capsys, monkeypatch):
        self.site = site
        self.capsys = capsys
        self.monkeypatch = monkeypatch

    def _run(self, *words, main=commands.main):
        self.capsys.readouterr()
        status = main([*map(str, words)])
        self.said = "".join(self.capsys.readouterr())
        return status

    def _change(self, *words):
        status = self._run(*words, "--node", self.site.name)
        if status:
            assert "every" not in self.said
        else:
            confirmed = re.search(r"confirmed by (\d+) of \1 nodes \((.*)\)", self.said)[2].split(", ")
            assert {node.name for node in self.site.nodes} <= set(confirmed)
        return status

    def _bridge(self, read, *words):
        self.both = self.site.bridge(read)._both
        self.monkeypatch.setattr(bridge, "_bridges", lambda _: nullcontext({"default": self.both}))
        return self._run(*words, "--django", "site", main=bridge.main)

    def _all_have(self, sessions):
        return all(self.site.sessions_on(node) == sessions for node in self.site.nodes)

    def backup(self):
        words = "backup", self.site.top / "backup", "--path", self.site.folder
        if status := self._run(*words):
            assert "--partial" in self.said
            assert self._run(*words, "--partial") == 0
            assert "verified" not in self.said
        self.is_whole = not status
        self.counts = re.search(r"(\d+) values of (\d+) keys", self.said)
        if "overflow" in self.site.settings:
            # The folder has the values that were on their way to the store during a save, which may be all.
            left = re.findall(r"(\d+) left in the overflow store", self.said) or [0]
            assert int(left[0]) == int(self.counts[2]) - int(self.counts[1])
        return status

    def restore(self):
        site = self.site
        folder = site.top / "new/volume"
        status = self._run("restore", site.top / "backup", "--path", folder, "--whole")
        assert self.counts[0] in self.said
        assert {path.stat().st_uid for path in [folder, *folder.rglob("*")]} == {site.folder.stat().st_uid}
        alone = {**site.settings, "listen": None, "control": False, "path": folder, "maxsize": 1_000}
        with Node(**alone | {"overflow": None}) as node:
            assert len(site.sessions_on(node)) + bool(node.fetch(f"{site.prefix}:1:menu")) == int(self.counts[1])
        with Node(**alone) as node:
            assert not self.is_whole or self._all_have(site.sessions_on(node))
        return status

    def report(self):
        status = self._bridge("redis", "report", "--check")
        assert ("verdict: switch" in self.said) == (status == 0)
        assert status or ("120 of 120 sessions, 0 missing" in self.said and self._all_have(SESSIONS))
        return status

    def copy_back(self):
        self.site.worker[f"{self.site.prefix}:1:menu"] = "edited"
        status = self._bridge("crdtcache", "copy", "--back")
        assert self.both.old.get_many(SESSIONS) == SESSIONS
        assert status or ("121 copied" in self.said and self.both.old.get("menu") == "edited")
        return status

    def copy(self):
        status = self._bridge("redis", "copy")
        assert status or ("121 checked" in self.said and self._all_have(SESSIONS))
        return status

    def set(self):
        status = self._change("set", "flag", "on")
        assert status or all(node.fetch("flag") == "on" for node in self.site.nodes)
        return status

    def delete(self):
        status = self._change("del", "flag")
        assert status or not any(node.version("flag") for node in self.site.nodes)
        return status

    def clear_group(self):
        status = self._change("clear", "--group", "django.contrib.sessions")
        if advice := re.search(r"`crdtcache (clear .*)`", self.said):
            assert self._change(*shlex.split(advice[1])) == 0
        if advice or not status:
            assert "120 keys" in self.said
            assert self._all_have({})
        return status

    def clear(self):
        status = self._change("clear", f"{self.site.prefix}:1")
        assert status or not any(node.version(f"{self.site.prefix}:1:menu") for node in self.site.nodes)
        return status

    def forget(self):
        self.monkeypatch.setattr(TIMEOUTS, "confirm_s", 60)
        # The first other node is a joiner's seed. It may not have dialled the rest yet.
        peer = next(node.name for node in self.site.nodes if node.name != self.site.name)
        status = self._run("forget", peer, "--node", self.site.name)
        assert status or all(each.standing == "left" for each in self.site.nodes[0].peers if each.name == peer)
        assert status or self._run("set", "flag", "on", "--node", self.site.name) == 0
        return bool(status)


TOOLS = [name for name in vars(Operator) if not name.startswith("_")]


@pytest.mark.sampled
@pytest.mark.parametrize("state", FAILING)
def test_exit_status_0_means_what_the_tool_has_printed(state, capsys, monkeypatch):
    with ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))  # another user must reach it
        top.chmod(0o1777)
        monkeypatch.setattr(tempfile, "tempdir", str(top))
        monkeypatch.setattr(TIMEOUTS, "bridge_lag_s", 0)
        stack.callback(setattr, settings, "_wrapped", settings._wrapped)
        settings._wrapped = UserSettingsHolder(global_settings)
        settings.SECRET_KEY = "tests only"
        site = Site(state, top, stack.enter_context(RedisServer()).url, stack, monkeypatch)
        operator = Operator(site, capsys, monkeypatch)
        for tool in TOOLS:
            assert getattr(operator, tool)() == (tool in FAILING[state]), f"{tool}: {operator.said}"
