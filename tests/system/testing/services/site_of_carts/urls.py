"""The views."""

from django.core.cache import cache
from django.db import connection
from django.http import JsonResponse
from django.urls import path


@cache.node.cached(ttl="1h")
def price(item: int) -> int:
    return 10 * item


def add(request, item):
    request.session["cart"] = [*request.session.get("cart", []), item]
    return JsonResponse({"price": price(item)})


def show(request):
    return JsonResponse(request.session.get("cart", []), safe=False)


def share(request, people):
    with connection.cursor() as cursor:
        [total] = cursor.execute("SELECT 12").fetchone()
    return JsonResponse({"each": total / people})


urlpatterns = [path("cart/<int:item>", add), path("cart", show), path("share/<int:people>", share)]
