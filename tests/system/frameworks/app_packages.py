"""A Django site whose packages keep counts, rows and results in the cache, under `ATOMIC_REQUESTS`.

CACHE_URL names Redis or crdtcache, BROKER_URL the broker of Celery, and PGHOST the database. Run as a program, it
prints the outcome of the scenes that its arguments name, as JSON. It is also the app of Celery's worker.
"""

import json
import os
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import wraps

import django
from celery import Celery
from celery.signals import before_task_publish
from django.conf import settings

from tests.waiting import LIMIT_S, eventually

URL = os.environ["CACHE_URL"]
BACKEND = "django_redis.cache.RedisCache" if URL.startswith("redis:") else "crdtcache.contrib.django.CrdtCache"
settings.configure(
    SECRET_KEY="for a test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": URL}},
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": os.environ["PGDATABASE"],
            "USER": "postgres",
            "ATOMIC_REQUESTS": True,
        }
    },
    INSTALLED_APPS=[
        *("django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"),
        *("allauth", "allauth.account", "axes", "django_celery_results"),
    ],
    MIDDLEWARE=[
        *([] if URL.startswith("redis:") else ["crdtcache.contrib.django.CrdtCacheMiddleware"]),
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "allauth.account.middleware.AccountMiddleware",
        "axes.middleware.AxesMiddleware",
    ],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
    AUTHENTICATION_BACKENDS=["axes.backends.AxesStandaloneBackend", "django.contrib.auth.backends.ModelBackend"],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    ACCOUNT_RATE_LIMITS={"reset_password": "1/h/key"},
    ACCOUNT_EMAIL_UNKNOWN_ACCOUNTS=False,
    AXES_HANDLER="axes.handlers.cache.AxesCacheHandler",
    AXES_FAILURE_LIMIT=3,
    SOLO_CACHE="default",
)
django.setup()

from allauth.account.views import password_reset  # noqa: E402 - these imports need the settings
from django.contrib.auth import authenticate  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import connection, models  # noqa: E402
from django.http import HttpResponse, JsonResponse  # noqa: E402
from django.test import Client  # noqa: E402
from django.urls import include, path  # noqa: E402
from rest_framework.exceptions import ValidationError  # noqa: E402
from rest_framework.throttling import AnonRateThrottle  # noqa: E402
from rest_framework.views import APIView  # noqa: E402
from solo.models import SingletonModel  # noqa: E402

app = Celery("packages", broker=os.environ["BROKER_URL"], backend="django-cache")


class Visit(models.Model):
    class Meta:
        app_label = "auth"


class Banner(SingletonModel):
    text = models.TextField(default="old")

    class Meta:
        app_label = "auth"


@app.task(name="send_invoice")
def send_invoice():
    return "sent"


@before_task_publish.connect
def mark_as_sent(headers, **_):
    """The usual way to tell a task that waits from an unknown one."""
    app.backend.store_result(headers["id"], None, "SENT")


# ---- the views -------------------------------------------------------------------------------------------------------


class ThreeAnHour(AnonRateThrottle):
    rate = "3/hour"


class Voucher(APIView):
    throttle_classes = (ThreeAnHour,)

    def post(self, _request):
        raise ValidationError("no such voucher")  # the framework rolls the request back


def log_in(request):
    return HttpResponse(status=200 if authenticate(request, username="ada", password="a guess") else 401)


def show_banner(_request):
    return HttpResponse(Banner.get_solo().text)


def change_banner(_request):
    Banner(text="new").save()
    return HttpResponse()


def send_invoices(_request):
    return JsonResponse([send_invoice.delay().id for _ in range(100)], safe=False)


def after_a_write(view):
    """`view` in a transaction that has written, and that stays open while `overlapping` says so."""

    @wraps(view)
    def serve(request):
        Visit.objects.create()
        response = view(request)
        request.META.get("pause", bool)()
        return response

    return serve


VIEWS = {
    "voucher": Voucher.as_view(),
    "reset": password_reset,
    "log_in": log_in,
    "banner": show_banner,
    "change": change_banner,
    "invoices": send_invoices,
}
urlpatterns = [path(name, after_a_write(view)) for name, view in VIEWS.items()]
urlpatterns.append(path("accounts/", include("allauth.account.urls")))

# ---- the scenes ------------------------------------------------------------------------------------------------------


@contextmanager
def overlapping(name, count, **form):
    """Run the view `name` in `count` requests in turn. None commits before the block ends, which fills the list."""
    has_run = threading.Semaphore(0)
    may_commit = threading.Event()
    responses = []

    def pause():
        has_run.release()
        assert may_commit.wait(LIMIT_S)

    def request():
        try:
            return Client().post(f"/{name}", form, pause=pause)
        finally:
            has_run.release()  # it may have failed before the pause
            connection.close()

    with ThreadPoolExecutor(count) as pool:
        running = []
        try:
            for _ in range(count):
                running.append(pool.submit(request))
                assert has_run.acquire(timeout=LIMIT_S)
            yield responses
        finally:
            may_commit.set()
        responses += [each.result() for each in running]


def statuses(name, **form):
    """Those of five requests that overlap, and of one after their end."""
    with overlapping(name, 5, **form) as responses:
        pass
    return [each.status_code for each in [*responses, Client().post(f"/{name}", form)]]


def banners():
    """What a reader sees whose transaction is open during a change, and what the next reader sees."""
    Banner.objects.create()
    Banner.clear_cache()
    with overlapping("banner", 1) as responses:
        Client().post("/change")
    return [each.text for each in [*responses, Client().post("/banner")]]


def states_of_tasks():
    with overlapping("invoices", 10) as responses:
        pass
    waiting = [task for each in responses for task in each.json()]
    ids = [*waiting]

    def have_succeeded():
        while waiting and app.AsyncResult(waiting[-1]).successful():
            waiting.pop()
        return not waiting

    with suppress(AssertionError):  # the states say what is wrong
        eventually(have_succeeded)
    return Counter(app.backend.get_task_meta(each, cache=False)["status"] for each in ids)


SCENES = {
    "rest_framework": lambda: statuses("voucher"),
    "allauth": lambda: statuses("reset", email="ada@example.com"),
    "axes": lambda: statuses("log_in"),
    "solo": banners,
    "celery": states_of_tasks,
}

if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Visit)
        editor.create_model(Banner)
    print(json.dumps({name: SCENES[name]() for name in sys.argv[1:]}))
