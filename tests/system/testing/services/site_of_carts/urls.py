"""The views."""

from django.core.cache import cache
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


urlpatterns = [path("cart/<int:item>", add), path("cart", show)]
