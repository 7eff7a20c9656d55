"""The views of `line_django`."""

from django.http import HttpResponse
from django.urls import path

from crdtcache import Node

cache = Node.from_env().start()


def rename(request, user, name):
    cache[user] = name
    return HttpResponse()


def show(request, user):
    return HttpResponse(cache.get(user, ""))


urlpatterns = [path("name/<user>/<name>", rename), path("name/<user>", show)]
