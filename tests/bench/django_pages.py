"""The pages a second that `wrk` gets for a logged-in user: from `cached_view`, and from `cache_page` on a local Redis.

Each site has one gunicorn worker, Django's default middleware, and its sessions in its cache. Ours has our middleware
too. The constant page shows what Django itself costs, which includes the query for the user.

    python -m tests.bench.django_pages [SECONDS]
"""

import os
import re
import secrets
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from statistics import median

import httpx

from tests.bench.servers import redis_server
from tests.ports import free_port
from tests.waiting import eventually

_ROUNDS = 3
_MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]


def site(redis_port=0):
    import django
    from django.conf import settings

    redis = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://127.0.0.1:{redis_port}"}
    settings.configure(
        SECRET_KEY="for this benchmark",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHES={"default": redis if redis_port else {"BACKEND": "crdtcache.contrib.django.CrdtCache"}},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=_MIDDLEWARE if redis_port else ["crdtcache.contrib.django.CrdtCacheMiddleware", *_MIDDLEWARE],
    )
    django.setup()
    from django.contrib import auth
    from django.contrib.auth.decorators import login_required
    from django.core.cache import cache
    from django.core.management import call_command
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.urls import path
    from django.views.decorators.cache import cache_page
    from django.views.decorators.vary import vary_on_cookie

    from crdtcache.contrib.responses import cached_view

    def log_in(request):
        auth.login(request, auth.get_user_model().objects.get_or_create(username="ada")[0])
        return HttpResponse()

    def page(request):
        return HttpResponse(f"{request.user.username} {secrets.token_hex(5_000)}")

    call_command("migrate", verbosity=0)
    cached = cache_page(600)(vary_on_cookie(page)) if redis_port else cached_view(cache, ttl=600)(page)
    globals()["urlpatterns"] = [
        path("in", log_in),
        path("page", login_required(cached)),
        path("constant", login_required(lambda _request: HttpResponse("x" * 10_000))),
    ]
    return get_wsgi_application()


def _start(stack, redis_port):
    """The address of a new site, and the cookie of its user."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
    address = f"127.0.0.1:{free_port()}"
    peer = f"127.0.0.1:{free_port()}"
    environment = os.environ | {
        "CRDTCACHE_URL": f"crdtcache://:{secrets.token_hex(32)}@{peer}/pages?preset=production",
        "CRDTCACHE_LISTEN": peer,
        "CRDTCACHE_PATH": folder,
    }
    command = f"gunicorn --log-level error --bind {address} tests.bench.django_pages:site({redis_port})"
    process = stack.enter_context(subprocess.Popen([sys.executable, "-m", *command.split()], env=environment))
    stack.callback(process.terminate)
    client = stack.enter_context(httpx.Client(base_url=f"http://{address}", timeout=60, trust_env=False))

    def log_in():
        with suppress(httpx.TransportError):
            return client.get("/in").cookies["sessionid"]

    eventually(log_in)
    assert client.get("/page").raise_for_status().text == client.get("/page").text, "the page is not cached"
    return f"http://{address}", f"sessionid={client.cookies['sessionid']}"


def _rate(url, cookie, seconds):
    command = ["wrk", "-t1", "-c4", f"-d{seconds}s", "-H", f"Cookie: {cookie}", url]
    report = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "Non-2xx" not in report, report
    return float(re.search(r"Requests/sec:\s+(\S+)", report)[1])


def main(seconds=5):
    with ExitStack() as stack:
        redis = stack.enter_context(redis_server())
        ours, our_cookie = _start(stack, 0)
        theirs, their_cookie = _start(stack, redis.connection_pool.connection_kwargs["port"])
        cases = {
            "cached_view": (f"{ours}/page", our_cookie),
            "cache_page on Redis": (f"{theirs}/page", their_cookie),
            "a constant, sessions in crdtcache": (f"{ours}/constant", our_cookie),
            "a constant, sessions in Redis": (f"{theirs}/constant", their_cookie),
        }
        rounds = [{name: _rate(*case, seconds) for name, case in cases.items()} for _ in range(_ROUNDS)]
    rates = {name: median(each[name] for each in rounds) for name in cases}
    for name, rate in rates.items():
        print(f"{name:36}{rate:7.0f} a second {rate / rates['cache_page on Redis']:6.2f} x")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
