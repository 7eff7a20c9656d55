"""Requests to sync and async views in two languages and time zones. Arguments: FOLDER REQUESTS tenants|plain."""

import json
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import django
import psycopg
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.db.backends.signals import connection_created
from django.http import JsonResponse
from django.test import Client
from django.urls import path
from django.utils import timezone, translation

from crdtcache import Node
from crdtcache.testing import FakeClock
from tests.waiting import eventually

HAS_TENANTS = sys.argv[3] == "tenants"
TENANTS = ["acme", "zenith"] if HAS_TENANTS else ["public"] * 2
LANGUAGES = {"de": ["Montag", "Europe/Berlin"], "fr": ["lundi", "America/Montreal"]}
OPTIONS = {"ttl": 1, "stale_ttl": 60, "refresh_ahead": 0.5, "background": None if HAS_TENANTS else True}

clock, places, opened = FakeClock(), [], []
cache = Node(clock=clock)


def query():
    places.append("background" if threading.current_thread().name == "crdtcache renewal" else "elsewhere")
    with connection.cursor() as cursor:
        cursor.execute("select name from staff")
        return [cursor.fetchone()[0], translation.gettext("Monday"), timezone.get_current_timezone_name()]


@cache.cached(**OPTIONS)
def staff(tenant, language):
    return query()


@cache.cached(**OPTIONS)
async def astaff(tenant, language):
    return await sync_to_async(query)()


def view(request):
    return JsonResponse(staff(request.GET["tenant"], request.LANGUAGE_CODE), safe=False)


async def aview(request):
    return JsonResponse(await astaff(request.GET["tenant"], request.LANGUAGE_CODE), safe=False)


def middleware(respond):
    def activate(request):
        if HAS_TENANTS:
            connection.set_schema(request.GET["tenant"])
        timezone.activate(LANGUAGES[request.LANGUAGE_CODE][1])
        return respond(request)

    return activate


def visit(numbers):
    client, right = Client(), 0
    for number in numbers:
        clock.tick(0.02)
        tenant, language = TENANTS[number % 2], list(LANGUAGES)[number // 2 % 2]
        response = client.get(f"/{number // 4 % 2}", {"tenant": tenant}, headers={"accept-language": language})
        right += response.json() == [tenant, *LANGUAGES[language]]
    connection.close()
    return right


engine = "django_tenants.postgresql_backend" if HAS_TENANTS else "django.db.backends.postgresql"
settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {"ENGINE": engine, "NAME": "postgres", "USER": "postgres", "HOST": sys.argv[1]}},
    INSTALLED_APPS=["django.contrib.contenttypes"],
    MIDDLEWARE=["django.middleware.locale.LocaleMiddleware", "__main__.middleware"],
    ROOT_URLCONF="__main__",
    SECRET_KEY="of a test",
)
django.setup()
urlpatterns = [path("0", view), path("1", aview)]
connection_created.connect(lambda connection, **_: opened.append(connection.connection), weak=False)
with psycopg.connect(host=sys.argv[1], user="postgres") as database:
    for schema in ("public", *TENANTS):
        database.execute(f"create schema if not exists {schema}")
        database.execute(f"create table if not exists {schema}.staff as select '{schema}' as name")
with ThreadPoolExecutor(4) as pool:
    right = sum(pool.map(visit, [iter(range(int(sys.argv[2])))] * 4))
eventually(cache._flights.background.is_idle)
print(json.dumps({**Counter(places), "right": right, "open": sum(not each.closed for each in opened)}))
