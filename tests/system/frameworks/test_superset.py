"""Two processes of an unmodified Superset share sessions, frames and results by the manual's recipe.

Superset pins most of its libraries, so it needs an environment of its own. SUPERSET_VENV names a folder for that.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from crdtcache import Node
from tests.pages import TOP, examples

pytestmark = pytest.mark.long

# Superset imports two packages without requiring them, and overrides a private method of Flask-Caching.
PACKAGES = ("apache-superset==6.1.0", "rich", "cachetools", "flask-caching==2.3.1")

APP = """
import sys, pandas
from superset.app import create_app
app = create_app()
from superset import results_backend
from superset.extensions import cache_manager
frame = pandas.DataFrame({"price": [7, 8]})
browser = app.test_client()
"""

FIRST = """
with app.app_context():
    app.appbuilder.sm.add_user("ada", "Ada", "L", "ada@example.org", app.appbuilder.sm.add_role("Admin"), "pw")
    assert cache_manager.data_cache.set("chart", {"df": frame})
    assert results_backend.set("query", b"rows")
assert browser.post("/login/", data={"username": "ada", "password": "pw"}).status_code == 302
print(browser.get_cookie("session").value)
"""

SECOND = """
with app.app_context():
    assert cache_manager.data_cache.get("chart")["df"].equals(frame)
    assert results_backend.get("query") == b"rows"
users = []
for _ in range(2):
    browser.set_cookie("session", sys.argv[1])
    with browser.session_transaction() as session:
        users.append(session.get("_user_id"))
    browser.get("/logout/")
print(users)
"""


@pytest.fixture
def venv():
    if not os.environ.get("SUPERSET_VENV"):
        pytest.skip("installs Superset: set SUPERSET_VENV to a folder for it")
    folder = Path(os.environ["SUPERSET_VENV"]).resolve()
    if not (folder / "bin/superset").exists():
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], check=True)
        install = [sys.executable, "-m", "pip", "--python", folder / "bin/python", "install", "-q", "--no-compile"]
        no_build = {**os.environ, "HATCH_BUILD_NO_HOOKS": "1"}  # other tests are using the extension
        subprocess.run([*install, *PACKAGES, "-e", TOP], env=no_build, check=True, timeout=900)
    return folder


def test_what_one_process_stores_is_in_the_next(venv, tmp_path):
    [recipe] = [example for example in examples("docs/frameworks.md") if "superset_config.py" in example]
    config = tmp_path / "superset_config.py"
    config.write_text(f"SECRET_KEY = 'tests only'\nWTF_CSRF_ENABLED = False\n{recipe}")
    with Node(listen="127.0.0.1:0") as peer:
        variables = {**os.environ, "SUPERSET_HOME": str(tmp_path), "SUPERSET_CONFIG_PATH": str(config)}
        variables |= {"CRDTCACHE_PEERS": peer.status()["address"], "CRDTCACHE_LISTEN": "127.0.0.1:0"}

        def last_line(program, *arguments):
            command = [venv / "bin" / program, *arguments]
            return subprocess.check_output(command, env=variables, text=True, timeout=600).splitlines()[-1]

        last_line("superset", "db", "upgrade")
        cookie = last_line("python", "-c", APP + FIRST)
        assert f"sessions:session:{cookie}" in peer
        assert last_line("python", "-c", APP + SECOND, cookie) == "['1', None]"
