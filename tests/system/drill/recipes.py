"""The commands, variables, time limits and start-up code of the production set-up, from the text of the manual."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, field
from pathlib import Path

WORKERS = 2  # fewer than in the manual, to save the CPU of their starts
_CACHES = {
    "django": "from shop.site_django import cache",
    "fastapi": "from shop.web import cache\ncache.start().wait_ready()",
}


@dataclass(frozen=True)
class Recipe:
    """How a supervisor runs the service."""

    command: list[str]
    variables: dict[str, str]
    pre_stop_s: int
    stop_s: int  # from SIGTERM to SIGKILL
    units: dict[str, dict[str, str]] = field(default_factory=dict)
    file: str = ""  # the text of the units' file of variables
    wrapper: str = ""  # the script that runs a command with them


def _find(pattern, text):
    found = re.search(pattern, text, re.DOTALL)
    assert found is not None, f"the manual no longer has {pattern!r}"
    return found[1]


def _block(page, word):
    return next(block for block in re.findall(r"```\w+\n(.*?)```", page, re.DOTALL) if word in block)


def _command(page, framework):
    pattern = r"ExecStart=\S*/(gunicorn [^\n]*)" if framework == "django" else r"`(uvicorn [^`]*)`"
    return shlex.split(re.sub(r"--workers \d+", f"--workers {WORKERS}", _find(pattern, page)))


def kubernetes(page, framework):
    manifest = _block(page, "kind: Deployment")
    variables = dict(re.findall(r"{name: (CRDTCACHE_\w+), value: ([^}]*)}", manifest))
    pre_stop_s = int(_find(r'preStop: .*?\[sleep, "(\d+)"]', manifest))
    grace_s = int(_find(r"terminationGracePeriodSeconds: (\d+)", manifest))
    return Recipe(_command(page, framework), variables, pre_stop_s, grace_s - pre_stop_s)


def systemd(page, framework):
    units = {
        name: dict(re.findall(r"(?m)^(\w+)=(.*)", text))
        for name, text in re.findall(r"# /etc/systemd/system/([\w-]+)\.service\n(.*?)```", page, re.DOTALL)
    }
    units["shop-celery"] = {**units["shop"], "PartOf": _find(r"`PartOf=([\w.]+)`", page)}
    file = _block(page, "CRDTCACHE_PEERS=")
    variables = dict(re.findall(r"(?m)^(\w+)=(.*)", file))
    stop_s = min(int(unit["TimeoutStopSec"]) for unit in units.values())
    return Recipe(_command(page, framework), variables, 0, stop_s, units, file, _block(page, "set -a"))


def write_service(page, framework, directory):
    """Write the package `shop`: the start-up code of the manual, with the views of the drill."""
    shop = directory / "shop"
    shop.mkdir()
    for site in Path(__file__).parent.glob("site_*.py"):
        (shop / site.name).write_text(site.read_text())
    (shop / "wsgi.py").write_text("import shop.site_django\n" + _block(page, "ProbeWSGI"))
    views = "from shop.site_fastapi import add_views\nadd_views(app, cache)\n"
    (shop / "web.py").write_text(_block(page, "FastAPI(") + views)
    (directory / "manage.py").write_text(f"import sys\n{_CACHES[framework]}\ncache.delete(sys.argv[1])\n")
