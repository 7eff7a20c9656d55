"""The commands, variables, time limits and start-up code of production, from `crdtcache init` and the manual."""

import os
import re
import shlex
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

WORKERS = 2  # fewer than in the manual, to save the CPU of their starts
_CACHES = {
    "django": "from shop.site_django import cache",
    "fastapi": "from shop.web import cache",
}
_WSGI = """
import shop.site_django
from django.core.wsgi import get_wsgi_application
application = get_wsgi_application()
"""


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


def _init(*arguments):
    """The files that `crdtcache init` prints, and the line with the URL."""
    command = [sys.executable, "-m", "crdtcache", "init", "shop", *arguments]
    variables = {name: text for name, text in os.environ.items() if not name.startswith("CRDTCACHE_")}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=True)
    return done.stdout, done.stderr


def variables_in(file):
    return dict(word.split("=", 1) for word in shlex.split(file, comments=True))


def files_in(printed):
    """The text of each file in the output of `crdtcache init --systemd`, by its name."""
    _, *parts = re.split(r"(?m)^# /\S*/(\S+)\n", printed)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def _command(page, framework):
    if framework == "django":
        command = _find(r"ExecStart=\S*/(gunicorn [^\n]*)", _init("host2", "--systemd")[0])
    else:
        command = _find(r"`(uvicorn [^`]*)`", page)
    return shlex.split(re.sub(r"--workers \d+", f"--workers {WORKERS}", command))


def kubernetes(page, framework):
    manifest, file = _init("--kubernetes")
    variables = variables_in(file) | dict(re.findall(r'{name: (CRDTCACHE_\w+), value: "([^}]*)"}', manifest))
    pre_stop_s = int(_find(r'preStop: .*?\[sleep, "(\d+)"]', manifest))
    grace_s = int(_find(r"terminationGracePeriodSeconds: (\d+)", manifest))
    return Recipe(_command(page, framework), variables, pre_stop_s, grace_s - pre_stop_s)


def kubernetes_following(page, framework):
    """The recipes of a web pod and of a replica's pod, and the command of the latter's probe."""
    import yaml

    manifest, file = _init("--kubernetes", "--follow")
    pods = {each["kind"]: each["spec"].get("template", {}).get("spec") for each in yaml.safe_load_all(manifest)}

    def recipe(pod, command):
        [container] = pod["containers"]
        variables = variables_in(file) | {each["name"]: each["value"] for each in container["env"] if "value" in each}
        pre_stop_s = int(container["lifecycle"]["preStop"]["exec"]["command"][1]) if "lifecycle" in container else 0
        return Recipe(command, variables, pre_stop_s, pod["terminationGracePeriodSeconds"] - pre_stop_s)

    [replica] = pods["StatefulSet"]["containers"]
    web = recipe(pods["Deployment"], _command(page, framework))
    return web, recipe(pods["StatefulSet"], replica["command"]), replica["startupProbe"]["exec"]["command"]


def systemd(page, framework):
    printed, file = _init("10.0.0.2,10.0.0.3", "--systemd")
    files = files_in(printed)
    wrapper = files.pop("shop-run")
    units = {name.removesuffix(".service"): dict(re.findall(r"(?m)^(\w+)=(.*)", text)) for name, text in files.items()}
    units["shop-celery"] = {**units["shop"], "PartOf": _find(r"`PartOf=([\w.]+)`", page)}
    stop_s = min(int(unit["TimeoutStopSec"]) for unit in units.values())
    return Recipe(_command(page, framework), variables_in(file), 0, stop_s, units, file, wrapper)


def write_service(page, framework, directory):
    """Write the package `shop`: the start-up code of the manual, with the views of the drill."""
    shop = directory / "shop"
    shop.mkdir()
    (shop / "__init__.py").write_text("database = None\ndef current_user_id(): ...\n")  # the guide's app imports them
    for site in Path(__file__).parent.glob("site_*.py"):
        (shop / site.name).write_text(site.read_text())
    (shop / "settings.py").write_text(_block(page, "CrdtCacheMiddleware"))
    (shop / "wsgi.py").write_text(_WSGI)
    views = "from shop.site_fastapi import add_views\nadd_views(app, cache)\n"
    (shop / "web.py").write_text(_block(page, "FastAPI(") + views)
    (directory / "manage.py").write_text(f"import sys\n{_CACHES[framework]}\ncache.delete(sys.argv[1])\n")
