"""A Django site with well-known packages, in one file. SITE_FOLDER has its data; SITE_REDIS replaces its cache.

`python -m tests.system.frameworks.app_site` fills the folder, and `gunicorn tests.system.frameworks.app_site` serves
it.
"""

import os
import re
from pathlib import Path

import django
from django.conf import settings

FOLDER = Path(os.environ["SITE_FOLDER"])
APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions", "django.contrib.staticfiles"]
APPS += ["wagtail", "wagtail.images", "wagtail.search", "wagtail.users", "wagtail.admin", "taggit"]
APPS += ["waffle", "django_select2", "sorl.thumbnail", "rest_framework"]
REDIS = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ.get("SITE_REDIS")}
OURS = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"WAIT": 60}}


class NoMigrations(dict):
    """Tables are made from the models, which takes a tenth of the time."""

    def __contains__(self, app):
        return True

    def __missing__(self, app):
        return None


settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES={"default": REDIS if REDIS["LOCATION"] else OURS},
    CONTENT_SECURITY_POLICY={"DIRECTIVES": {"script-src": ["'unsafe-inline'"]}},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "site.db"}},
    INSTALLED_APPS=APPS,
    LOGGING={
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"all": {"class": "logging.StreamHandler"}},
        "root": {"handlers": ["all"]},
    },
    MEDIA_ROOT=FOLDER / "media",
    MEDIA_URL="/media/",
    MIDDLEWARE=[
        f"{__name__}.tell_worker",
        "csp.middleware.CSPMiddleware",
        "django.middleware.clickjacking.XFrameOptionsMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
    ],
    MIGRATION_MODULES=NoMigrations(),
    REST_FRAMEWORK={"DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.JSONRenderer"]},
    ROOT_URLCONF=__name__,
    SECRET_KEY="tests only",
    SESSION_ENGINE="django.contrib.sessions.backends.cached_db",
    STATIC_URL="/static/",
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
)
django.setup()

# ruff: noqa: E402 - models can be imported only now
import waffle
from csp.decorators import csp
from django import forms
from django.contrib.auth.models import Group
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse, JsonResponse
from django.template import Context, Template
from django.test.utils import CaptureQueriesContext
from django.urls import include, path
from django.views.decorators.cache import cache_page
from django.views.decorators.clickjacking import xframe_options_exempt
from django_ratelimit.decorators import ratelimit
from django_select2.forms import ModelSelect2Widget
from PIL import Image as Picture
from rest_framework import serializers
from rest_framework.decorators import api_view
from rest_framework.response import Response
from waffle.models import Switch
from wagtail.images.models import Image
from wagtail.models import Collection


def tell_worker(get_response):
    def middleware(request):
        with CaptureQueriesContext(connection) as queries:
            response = get_response(request)
        response["X-Worker"], response["X-Queries"] = os.getpid(), len(queries)
        if "X-Replicate" in request.headers and not REDIS["LOCATION"]:
            assert cache.node.wait_replicated(to="all", timeout=60).ok
        return response

    return middleware


def peers(request):
    cache.get("start")
    return JsonResponse(1 if REDIS["LOCATION"] else sum(peer.connected for peer in cache.node.peers), safe=False)


def rendition(request):
    return HttpResponse(Image.objects.get().get_rendition("fill-20x10").width)


def thumbnail(request):
    page = "{% load thumbnail %}{% thumbnail 'a.png' '20x20' as small %}{{ small.width }}{% endthumbnail %}"
    return HttpResponse(Template(page).render(Context()))


def switch(request):
    if "flip" in request.GET:
        checkout = Switch.objects.get()
        checkout.active = not checkout.active
        checkout.save()
        return HttpResponse("flipped")
    return HttpResponse(str(waffle.switch_is_active("checkout")))


def field(request):
    widget = ModelSelect2Widget(model=Group, search_fields=["name__icontains"])
    choice = forms.ModelChoiceField(Group.objects.order_by("name"), widget=widget)
    return HttpResponse(re.search(r'data-field_id="(.*?)"', choice.widget.render("group", None))[1])


class Link(serializers.Serializer):
    url = serializers.HyperlinkedIdentityField(view_name="group")
    name = serializers.CharField()


@api_view()
def groups(request, pk=None):
    def load():
        return Link(Group.objects.order_by("name"), many=True, context={"request": request}).data

    return Response(cache.get_or_set("groups", load))


@cache_page(600)
@api_view()
def count(request):
    return Response({"groups": Group.objects.count()})


@cache_page(600)
@xframe_options_exempt
@csp({"script-src": ["'none'"]})
def widget(request):
    return HttpResponse(Group.objects.count())


@ratelimit(key="ip", rate="3/1000d", block=False)
def limited(request):
    return HttpResponse(str(request.limited))


def cart(request):
    request.session["things"] = request.session.get("things", 0) + 1
    return HttpResponse(request.session["things"])


urlpatterns = [
    path(view.__name__, view) for view in (peers, rendition, thumbnail, switch, field, widget, limited, cart)
]
urlpatterns += [path("groups", groups), path("count", count), path("groups/<pk>", groups, name="group")]
urlpatterns += [path("select2/", include("django_select2.urls"))]
application = get_wsgi_application()

if __name__ == "__main__":
    call_command("migrate", run_syncdb=True, verbosity=0)
    settings.MEDIA_ROOT.mkdir()
    Picture.new("RGB", (80, 80)).save(settings.MEDIA_ROOT / "a.png")
    collection = Collection.objects.bulk_create([Collection(name="Root", path="0001", depth=1)])[0]
    Image.objects.bulk_create([Image(title="a", file="a.png", width=80, height=80, collection=collection)])
    Switch.objects.bulk_create([Switch(name="checkout", active=True)])
    Group.objects.bulk_create([Group(name="editors"), Group(name="readers")])
