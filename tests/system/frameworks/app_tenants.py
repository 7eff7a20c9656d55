"""A help desk as the guide for Django builds it. Each tenant has a host name, and a database in the folder DESK."""

import os
from contextvars import ContextVar

import django
from django.conf import settings

from crdtcache.contrib._django import middleware as waits
from crdtcache.contrib.django import cached, invalidate_tags
from crdtcache.contrib.responses import cached_view

TENANTS = ("acme", "globex")
BACKEND = "crdtcache.contrib.django.CrdtCache"
tenant = ContextVar("tenant", default=TENANTS[0])
# On a busy machine, the other host may take more than a second to confirm a write.
waits.WAIT_S = 30
LONG_WAIT = {"WAIT": 30}


def make_key(key, key_prefix, version):
    return f"{tenant.get()}:{key_prefix}:{version}:{key}"


def tenant_middleware(get_response):
    def middleware(request):
        tenant.set(request.get_host().partition(".")[0])
        return get_response(request)

    return middleware


class Router:
    def db_for_read(self, _model, **_):
        return tenant.get()

    db_for_write = db_for_read


settings.configure(
    SECRET_KEY="tests only",
    ALLOWED_HOSTS=[".example"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "tests.system.frameworks"],
    DATABASES={
        name: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{os.environ['DESK']}/{name}.db"}
        for name in ("default", *TENANTS)
    },
    DATABASE_ROUTERS=[Router()],
    CACHES={
        "default": {"BACKEND": BACKEND, "KEY_FUNCTION": make_key, "OPTIONS": LONG_WAIT},
        "sessions": {"BACKEND": BACKEND, "KEY_FUNCTION": make_key, "OPTIONS": {**LONG_WAIT, "NAMESPACE": "sessions"}},
    },
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    SESSION_CACHE_ALIAS="sessions",
    MIDDLEWARE=[
        "crdtcache.contrib.django.CrdtCacheMiddleware",
        f"{__name__}.tenant_middleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
)
django.setup()

from django.contrib import auth  # noqa: E402
from django.contrib.auth.decorators import login_required  # noqa: E402
from django.contrib.auth.models import User  # noqa: E402
from django.core.cache import cache  # noqa: E402
from django.core.exceptions import PermissionDenied  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.core.wsgi import get_wsgi_application  # noqa: E402
from django.db import models, transaction  # noqa: E402
from django.db.models.signals import post_delete, post_save  # noqa: E402
from django.dispatch import receiver  # noqa: E402
from django.http import HttpResponse  # noqa: E402
from django.urls import path  # noqa: E402


class Ticket(models.Model):
    title = models.TextField()

    class Meta:
        app_label = "frameworks"


class Agent(models.Model):
    """A user, by their id, who may read tickets."""

    class Meta:
        app_label = "frameworks"


@receiver([post_save, post_delete], sender=Ticket)
@receiver([post_save, post_delete], sender=Agent)
def end_rows(sender, instance, **_):
    name = sender._meta.model_name
    invalidate_tags(name, f"{name}:{instance.pk}")


@cached(ttl="1h", tags=["ticket:{pk}"])
def ticket(pk):
    return Ticket.objects.get(pk=pk)


@cached(ttl="1h", key="agent:{user_id}", tags=["agent:{user_id}"])
def is_agent(user_id):
    return Agent.objects.filter(pk=user_id).exists()


@login_required
@cached_view(cache, ttl="10m")
def show(request, pk):
    if not is_agent(request.user.pk):
        raise PermissionDenied
    return HttpResponse(f"{request.user.username} reads {ticket(pk).title}")


def change(request, action):
    with transaction.atomic(tenant.get()):
        if action == "edit":
            Ticket(pk=1, title=request.POST["title"]).save()
        elif action == "grant":
            Agent(pk=request.user.pk).save()
        elif action == "revoke":
            Agent.objects.get(pk=request.user.pk).delete()
        elif action == "in":
            auth.login(request, User.objects.get(username=request.POST["name"]))
        else:
            auth.logout(request)
    return HttpResponse()


urlpatterns = [path("tickets/<int:pk>", show), path("<action>", change)]


def application():
    return get_wsgi_application()


if __name__ == "__main__":
    for name in TENANTS:
        tenant.set(name)
        call_command("migrate", database=name, verbosity=0)
        with django.db.connections[name].schema_editor() as editor:
            editor.create_model(Ticket)
            editor.create_model(Agent)
        User.objects.bulk_create([User(username=f"{user} of {name}") for user in ("Ada", "Bob")])
