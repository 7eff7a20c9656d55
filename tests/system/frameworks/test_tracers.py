"""A service gives the same answers and hits under Datadog, OpenTelemetry, Sentry and New Relic as without them.

TRACERS_VENV names a folder for an environment with the real tracers, which is then kept. Each run has a network
namespace of its own with only loopback, where `tracer_run` points the tracer at a mock.
"""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

HERE = Path(__file__).resolve().parent
PACKAGES = (
    *("fastapi", "uvicorn", "flask", "gunicorn"),
    *("ddtrace", "newrelic", "sentry-sdk", "opentelemetry-distro", "opentelemetry-exporter-otlp-proto-http"),
    *(f"opentelemetry-instrumentation-{each}" for each in ("fastapi", "flask", "threading", "asyncio")),
)
ISOLATED = (
    *("unshare", "--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"),
    *("sh", "-c", 'ip link set lo up && exec "$@"', "sh"),
)


@pytest.fixture(scope="module")
def python():
    if not os.environ.get("TRACERS_VENV"):
        pytest.skip("installs four tracers: set TRACERS_VENV to a folder for them")
    has_tools = all(map(shutil.which, ("unshare", "ip", "openssl")))
    if not has_tools or subprocess.run([*ISOLATED, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs openssl and a network namespace")
    venv = Path(os.environ["TRACERS_VENV"]).resolve()
    if not (venv / "bin/ddtrace-run").exists():
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
        # It sees no package of the outer environment. The tracers pin opentelemetry-api, whose versions do not mix.
        project = tomllib.loads((HERE.parents[2] / "pyproject.toml").read_text())["project"]
        pip = [sys.executable, "-m", "pip", "--python", venv / "bin/python"]
        subprocess.run(
            [*pip, "install", "-q", "--no-compile", *project["dependencies"], *PACKAGES], check=True, timeout=900
        )
    return venv / "bin/python"


def pages(price):
    """Each of two users first misses and then hits, on each of two pages."""
    return [[200, {"user": user, "price": price}, is_hit] for is_hit in (False, True) for user in ("ada", "bob")] * 2


RUNS = {
    "fastapi": ["price", "page", "page", "prices", "page", "page", "price", *["page"] * 4],
    "flask": ["price", *["page"] * 4] * 2,
}


@pytest.mark.parametrize("framework", RUNS)
@pytest.mark.parametrize("tracer", ["none", "datadog", "opentelemetry", "sentry", "newrelic"])
def test_a_tracer_changes_no_answer_and_no_hit(python, tmp_path, tracer, framework):
    # The caller's variables stay outside, because they may name a real collector.
    variables = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "PYTHONPATH": f"{HERE.parents[2]}:{tmp_path}"}
    for name in ("app_traced.py", "tracer_run.py"):
        shutil.copy(HERE / name, tmp_path)
    command = [*ISOLATED, python, "tracer_run.py", tracer, framework]
    run = subprocess.run(command, cwd=tmp_path, env=variables, stdout=subprocess.PIPE, check=True, timeout=400)
    outcome = json.loads(run.stdout)
    guarded = [[200, {"user": user}, False] for user in ("ada", "bob") * 2]
    runs = [200, {"runs": RUNS[framework]}, False]
    assert outcome["seen"] == [*pages(100), [200, {}, False], *pages(101), *guarded, runs]
    assert outcome["has_reported"] == (tracer != "none")
