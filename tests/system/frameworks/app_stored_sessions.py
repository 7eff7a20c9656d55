"""A Django site with its sessions in an overflow store, for `test_overflow_store_outages`.

This module is also its settings.
"""

import os

from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

SECRET_KEY = "tests only" * 5
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = __name__
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
CACHES = {"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"WAIT": 20}, "READY_TIMEOUT": 60}}


def wsgi():
    os.environ["DJANGO_SETTINGS_MODULE"] = __name__
    return get_wsgi_application()


def log_in(request):
    request.session["user"] = request.GET["user"]
    return JsonResponse({})


def me(request):
    return JsonResponse({"user": request.session.get("user")})


urlpatterns = [path(view.__name__, view) for view in (log_in, me)]
