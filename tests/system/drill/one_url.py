"""The same service in Flask, FastAPI and Django. Each has only what the manual's main path shows."""

import crdtcache
from crdtcache.contrib.sessions import Sessions


def _count(get, name, keys):
    return str(sum(get(f"{name}-{number}") == "kept" for number in range(int(keys))))


def flask():
    from flask import Flask, request

    from crdtcache.contrib.middleware import CrdtCacheWSGI

    cache = crdtcache.connect(ttl="1h")
    sessions = Sessions(cache)
    app = Flask(__name__)
    app.wsgi_app = CrdtCacheWSGI(app.wsgi_app)
    views = {
        "/in/<user>": lambda user: ("", {"Set-Cookie": f"token={sessions.log_in(user)}"}),
        "/me": lambda: (sessions.get(request.cookies["token"]) or {}).get("user", ""),
        "/set/<key>/<text>": lambda key, text: str(cache.set(key, text)),
        "/get/<key>": lambda key: cache.fetch(key, ""),
        "/count/<name>/<keys>": lambda name, keys: _count(cache.fetch, name, keys),
    }
    for path, view in views.items():
        app.add_url_rule(path, path, view)
    return app


def fastapi():
    from fastapi import Cookie, FastAPI
    from fastapi.responses import PlainTextResponse

    from crdtcache.contrib.middleware import CrdtCacheASGI

    cache = crdtcache.connect(ttl="1h")
    sessions = Sessions(cache)
    app = FastAPI(default_response_class=PlainTextResponse)
    app.add_middleware(CrdtCacheASGI)
    token_in_cookie = Cookie()
    views = {
        "/in/{user}": lambda user: PlainTextResponse("", headers={"Set-Cookie": f"token={sessions.log_in(user)}"}),
        "/me": lambda token=token_in_cookie: (sessions.get(token) or {}).get("user", ""),
        "/set/{key}/{text}": lambda key, text: str(cache.set(key, text)),
        "/get/{key}": lambda key: cache.fetch(key, ""),
        "/count/{name}/{keys}": lambda name, keys: _count(cache.fetch, name, keys),
    }
    for path, view in views.items():
        app.get(path)(view)
    return app


def django():
    from django.conf import settings
    from django.core.cache import cache
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.urls import path

    settings.configure(
        SECRET_KEY="tests only",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache"}},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=[
            "crdtcache.contrib.django.CrdtCacheMiddleware",
            "django.contrib.sessions.middleware.SessionMiddleware",
        ],
    )
    views = {
        "in/<user>": lambda request, user: HttpResponse(request.session.setdefault("user", user)),
        "me": lambda request: HttpResponse(request.session.get("user", "")),
        "set/<key>/<text>": lambda _, key, text: HttpResponse(str(cache.set(key, text, 3_600))),
        "get/<key>": lambda _, key: HttpResponse(cache.get(key, "")),
        "count/<name>/<keys>": lambda _, name, keys: HttpResponse(_count(cache.get, name, keys)),
    }
    globals()["urlpatterns"] = [path(route, view) for route, view in views.items()]
    return get_wsgi_application()
