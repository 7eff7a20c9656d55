"""The table, with a cached function beside it."""

from django.core.cache import cache
from django.db import models
from django.db.models.signals import post_save
from django.dispatch import receiver


class Item(models.Model):
    price = models.IntegerField()


@cache.node.cached(ttl="1h")
def price_of(item: int) -> int:
    return Item.objects.get(pk=item).price


@receiver(post_save, sender=Item)
def invalidate(instance, **_):
    price_of.invalidate(instance.pk)
    cache.delete("price list")
