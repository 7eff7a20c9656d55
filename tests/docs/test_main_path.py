"""The web apps of the manual's main path, as they stand there, serve two users on two hosts."""

import subprocess
import sys
from pathlib import Path

import pytest

from crdtcache.testing import Simulation
from tests.extras import needed
from tests.pages import TOP, examples

NAMES = {1: "Ada", 2: "Bob"}
SHOP = """
from types import SimpleNamespace
from fastapi import Cookie

database = SimpleNamespace(names={1: "Ada", 2: "Bob"})
rename_unseen = database.names.__setitem__

def current_user_id(user: int = Cookie()):
    return user
"""
SHOP_OF_DJANGO = """
import sqlite3
from contextlib import closing
from pathlib import Path

FILE = str(Path(__file__).with_name("shop.db"))

def run(script):
    with closing(sqlite3.connect(FILE)) as database:
        database.executescript(script)

def rename_unseen(number, name):
    run(f"update shop_member set name = {name!r} where id = {number}")

run("create table shop_member (id integer primary key, name); insert into shop_member values (1, 'Ada'), (2, 'Bob')")
"""
LOG_IN_FASTAPI = """
from fastapi import Response

@app.post("/in/{user_id}")
def log_in(user_id: int, response: Response):
    response.set_cookie("user", str(user_id))
"""
LOG_IN_FLASK = """
app.secret_key = "tests only"
app.post("/in/<int:user_id>")(lambda user_id: session.update(user_id=user_id) or "")
"""
LOG_IN_DJANGO = """
from django.urls import path

def log_in(request, user_id):
    request.session["user_id"] = user_id
    return HttpResponse()

def name(request):
    return (rename if request.method == "POST" else greet)(request)

urlpatterns = [path("in/<int:user_id>", log_in), path("name", name)]
"""
SITE = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
import shop

if not settings.configured:
    given = {name: value for name, value in globals().items() if name.isupper()}
    given["DATABASES"] = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": shop.FILE}}
    given["INSTALLED_APPS"] = ["shop"]
    settings.configure(SECRET_KEY="tests only", ALLOWED_HOSTS=["*"], ROOT_URLCONF="service_views", **given)
app = get_wsgi_application()
"""


def ask(web, cookie, method, path, **options):
    web.cookies.clear()
    answer = web.request(method, path, headers={"Cookie": cookie}, **options)
    assert answer.is_success, answer.text
    return answer


def check_two_users_on_two_hosts(modules, *paths):
    with Simulation("service:app", 2, modules=modules) as sim:
        one, other = sim.hosts
        assert sim.call(ask, "", "GET", "/readyz", at=one).text == "ready\n"
        sim.fault("delay", other, 60, by=0.01)
        cookies = {
            user: sim.call(ask, "", "POST", f"/in/{user}", at=one).headers["Set-Cookie"].partition(";")[0]
            for user in NAMES
        }

        def names_shown(at):
            pages = [sim.call(ask, cookies[user], "GET", path, at=at).text for user in NAMES for path in paths]
            return [name for page in pages for name in ("Ada", "Bob", "Grace") if name in page]

        def rename(web):
            ask(web, cookies[1], "POST", "/name", params={"name": "Grace"}, data={"name": "Grace"})

        for host in one, other, other:
            assert names_shown(host) == ["Ada"] * len(paths) + ["Bob"] * len(paths)
        sys.modules["shop"].rename_unseen(2, "not read, because Bob's name is cached")
        sim.call(rename, at=one)
        assert names_shown(other) == ["Grace"] * len(paths) + ["Bob"] * len(paths)


def run(folder: Path, files, *paths):
    """Each app gets a process of its own, because Django's settings belong to the process."""
    for name, text in {"shop": SHOP, **files}.items():
        if not (folder / name).is_dir():
            (folder / f"{name}.py").write_text(text)
    program = (
        f"import sys; sys.path.insert(0, {str(folder)!r}); import shop\n"
        "from tests.docs.test_main_path import check_two_users_on_two_hosts as check\n"
        f"check({[*files]}, *{paths})"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=TOP, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_fastapi_with_its_cached_page(tmp_path):
    app, _, page, _ = examples("docs/guide/web.md")
    run(tmp_path, {"service": app + page + LOG_IN_FASTAPI}, "/name", "/welcome")


@pytest.mark.slow
def test_flask(tmp_path):
    _, app, _, _ = examples("docs/guide/web.md")
    run(tmp_path, {"service": app + LOG_IN_FLASK}, "/name")


@pytest.mark.slow
def test_django(tmp_path):
    needed("django")
    settings, models, views, _ = examples("docs/django.md")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text(SHOP_OF_DJANGO)
    (tmp_path / "shop/models.py").write_text(models)
    run(tmp_path, {"service": settings + SITE, "service_views": views + LOG_IN_DJANGO}, "/name")
