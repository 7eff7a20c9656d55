"""Requests of two tenants, which a manager reads from a thread-local variable. Arguments: FOLDER REQUESTS."""

import json
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.db import connection, models
from django.http import JsonResponse
from django.test import Client
from django.urls import path

from crdtcache import Node
from crdtcache.testing import FakeClock

DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": sys.argv[1]}
settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {**DATABASE, "ATOMIC_REQUESTS": True}},
    ROOT_URLCONF="__main__",
    SECRET_KEY="of a test",
)
django.setup()

TENANTS, ROUND = ["north", "south"], 40
clock, current, runs = FakeClock(), threading.local(), []
cache = Node(clock=clock)


class OfTenant(models.Manager):
    def get_queryset(self):
        tenant, rows = getattr(current, "tenant", None), super().get_queryset()
        return rows.filter(tenant=tenant) if tenant else rows


class Invoice(models.Model):
    tenant = models.CharField(max_length=20)
    objects = OfTenant()

    class Meta:
        app_label = "shop"


@cache.cached(ttl=60, refresh_ahead=0.8, background=False, key="invoices:{tenant}")
def invoices(tenant):
    runs.append(tenant)
    return [invoice.tenant for invoice in Invoice.objects.all()]


def view(request, tenant):
    current.tenant = tenant
    return JsonResponse(invoices(tenant), safe=False)


def visit(number):
    tenant = TENANTS[number % 2]
    return Client().get(f"/{tenant}").json() == [tenant]


urlpatterns = [path("<tenant>", view)]
with connection.schema_editor() as editor:
    editor.create_model(Invoice)
Invoice.objects.bulk_create([Invoice(tenant=tenant) for tenant in TENANTS])
right, rounds = 0, int(sys.argv[2]) // ROUND
with ThreadPoolExecutor(8) as pool:
    for _ in range(rounds):  # each round after the first finds both results fresh, and due for a refresh
        right += sum(pool.map(visit, range(ROUND)))
        clock.tick(50)
print(json.dumps({**Counter(runs), "right": right, "rounds": rounds}))
