"""The views."""

from functools import lru_cache

from django.core.cache import cache
from django.db.models.signals import post_save
from django.dispatch import receiver
from django.urls import path
from rest_framework import generics, serializers
from rest_framework.response import Response

from drf_of_prices.models import Item, price_of

saves = cache.node.counter("saves")


@receiver(post_save, sender=Item, weak=False)
def count(**_):
    saves.incr()


class ItemSerializer(serializers.ModelSerializer):
    class Meta:
        model = Item
        fields = ("price",)


class Price(generics.UpdateAPIView):
    queryset = Item.objects.all()
    serializer_class = ItemSerializer

    def get(self, request, pk):
        return Response({"price": price_of(pk)})


@lru_cache
def remembered_price(item):
    return price_of(item)


class CarelessPrice(Price):
    def get(self, request, pk):
        return Response({"price": remembered_price(pk)})

    def perform_update(self, serializer):
        serializer.save()
        remembered_price.cache_clear()


urlpatterns = [path("prices/<int:pk>", Price.as_view()), path("careless/<int:pk>", CarelessPrice.as_view())]
