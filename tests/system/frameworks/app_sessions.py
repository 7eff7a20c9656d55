"""A Django site with its stock session engine in the cache, for `test_recycling`."""

import ctypes
import os
import time

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

settings.configure(
    SECRET_KEY="tests only" * 5,
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"WAIT": 20}}},
)
wsgi, asgi = get_wsgi_application(), get_asgi_application()

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402 - it needs the settings

started = set()  # the workers whose first lookup has started their node


def log_in(_request):
    session = SessionStore()
    session["user"] = "Ada"
    session.create()
    return JsonResponse({"key": session.session_key})


def me(request):
    began, is_first = time.monotonic(), os.getpid() not in started
    user = SessionStore(request.GET["key"]).get("user")
    started.add(os.getpid())
    return JsonResponse({"user": user, "pid": os.getpid(), "ms": 1_000 * (time.monotonic() - began), "first": is_first})


def keep_gil(request):
    ctypes.PyDLL(None).sleep(int(request.GET["seconds"]))
    return JsonResponse({})


urlpatterns = [path(view.__name__, view) for view in (log_in, me, keep_gil)]
