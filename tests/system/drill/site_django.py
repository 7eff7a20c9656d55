"""The settings and views of the drill's service on Django."""

import time

from django.conf import settings
from django.core.cache import cache
from django.http import HttpResponse
from django.urls import path
from shop.settings import MIDDLEWARE

settings.configure(
    SECRET_KEY="k" * 50,
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    MIDDLEWARE=MIDDLEWARE,
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"SLIDING": True}}},
)


def log_in(request, user):
    request.session["user"] = user
    return HttpResponse()


def me(request):
    return HttpResponse(request.session.get("user", ""))


def log_out(request):
    request.session.flush()
    return HttpResponse()


def write(_request, prefix, count):
    cache.set_many({f"{prefix}:{number}": "x" * 200 for number in range(count)}, 3_600)
    return HttpResponse()


def read(_request, prefix, count):
    return HttpResponse(str(len(cache.get_many(f"{prefix}:{number}" for number in range(count)))))


def hang(_request):
    time.sleep(600)


urlpatterns = [
    path("login/<user>", log_in),
    path("me", me),
    path("logout", log_out),
    path("write/<prefix>/<int:count>", write),
    path("read/<prefix>/<int:count>", read),
    path("hang", hang),
]
