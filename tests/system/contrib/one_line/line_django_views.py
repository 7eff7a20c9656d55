"""The views of `line_django`."""

from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

from crdtcache import Node

cache = Node.from_env().start()


def rename(request, user, name):
    cache[user] = name
    return HttpResponse()


def show(request, user):
    return HttpResponse(cache.get(user, ""))


def rename_in_a_stream(request, user, name):
    def parts():
        yield "saving, "
        cache[user] = name
        yield "done"

    async def aparts():
        for part in parts():
            yield part

    return StreamingHttpResponse(parts() if "wsgi.input" in request.META else aparts())


urlpatterns = [
    path("stream/<user>/<name>", rename_in_a_stream),
    path("name/<user>/<name>", rename),
    path("name/<user>", show),
]
