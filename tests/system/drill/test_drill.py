"""The recipes of the manual keep all users logged in. `python -m tests.system.drill` also runs the other pairs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.extras import needed
from tests.system.drill.hosts import ISOLATED

pytestmark = pytest.mark.slow


def has_namespaces():
    if not all(map(shutil.which, ("ip", "unshare", "nsenter", "setpriv", "hostname"))):
        return False
    probe = [*ISOLATED, "ip", "link", "add", "name", "switch", "type", "bridge"]
    return subprocess.run(probe, capture_output=True, check=False).returncode == 0


def run_drill(module, *arguments):
    if not has_namespaces():
        pytest.skip("needs root on Linux, iproute2 and util-linux")
    command = [sys.executable, "-m", module, *arguments]
    drill = subprocess.run(
        command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False, timeout=800
    )
    assert drill.returncode == 0, drill.stdout + drill.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("supervisor", "server", "framework"),
    [
        ("kubernetes", "gunicorn", "django"),
        pytest.param("systemd", "gunicorn", "django", marks=pytest.mark.long),
        pytest.param("one-unit", "uvicorn", "fastapi", marks=pytest.mark.long),
    ],
)
def test_no_deploy_kill_or_scale_in_logs_a_user_out_or_in(supervisor, server, framework):
    needed(server)
    needed(framework)
    run_drill("tests.system.drill", supervisor, framework)


@pytest.mark.long
@pytest.mark.parametrize(("server", "framework"), [("gunicorn", "django"), ("uvicorn", "fastapi")])
def test_no_restart_kill_or_scaling_fails_a_request_of_pods_that_follow(server, framework):
    for package in (server, framework, "yaml"):
        needed(package)
    run_drill("tests.system.drill.following", framework)


@pytest.mark.long
@pytest.mark.parametrize("framework", ["django", "flask", "fastapi"])
def test_one_url_takes_a_service_to_three_regions(framework):
    needed(framework)
    run_drill("tests.system.drill.regions", framework)
