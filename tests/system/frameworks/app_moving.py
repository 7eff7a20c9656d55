"""A Django site at one step of its move from Redis, for `test_moving`. This module is also its settings."""

import os
from pathlib import Path

from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

SECRET_KEY = "tests only" * 5
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = __name__
SESSION_ENGINE = "django.contrib.sessions.backends.cache"

redis = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["REDIS_URL"]}
ours = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"WAIT": 20}, "READY_TIMEOUT": 60}
bridge = {**ours, "BACKEND": "crdtcache.contrib.bridge.django.Bridge", "REDIS": redis, "COMPARE": 1}
CACHES = {"default": [redis, bridge, {**bridge, "READ": "crdtcache"}, ours][int(os.environ["STEP"])]}


def wsgi():
    os.environ["DJANGO_SETTINGS_MODULE"] = __name__
    application = get_wsgi_application()
    cache.get("start")
    return application


def session_of(request):
    from django.contrib.sessions.backends.cache import SessionStore

    return SessionStore(request.GET.get("key"))


def log_in(request):
    session = session_of(request)
    session["user"] = request.GET["user"]
    session.create()
    return JsonResponse({"key": session.session_key})


def log_out(request):
    session_of(request).flush()
    return JsonResponse({})


def me(request):
    return JsonResponse({"user": session_of(request).get("user")})


def page(request):
    file = Path(os.environ["PAGES"], request.GET["name"])
    if "text" in request.GET:
        file.write_text(request.GET["text"])
        cache.delete(file.name)
    return JsonResponse({"text": cache.get_or_set(file.name, file.read_text)})


urlpatterns = [path(view.__name__, view) for view in (log_in, log_out, me, page)]
