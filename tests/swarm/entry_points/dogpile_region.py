"""Handlers that use a region of dogpile.cache."""

from dogpile.cache.api import NO_VALUE

WRITES = READS = LOADERS = ("one", "many")


def put(service, key, value, ttl, how):
    assert ttl is None, "dogpile.cache has no TTL for one key"
    if how == "many":
        service.region.set_multi({"another": 0, key: value})
    else:
        service.region.set(key, value)


def get(service, key, how):
    value = service.region.get_multi(["another", key])[1] if how == "many" else service.region.get(key)
    return None if value is NO_VALUE else value


def delete(service, key, how):
    if how == "many":
        service.region.delete_multi(["another", key])
    else:
        service.region.delete(key)


def load(service, key, loader, takes):
    if loader == "many":
        return service.region.get_or_create_multi([key], lambda _: [service.query(key, takes)])[0]
    return service.region.get_or_create(key, lambda: service.query(key, takes))


def change(service, key, loader):
    revision = service.world.update(key)
    delete(service, key, loader)
    return revision


def authorize(service, key, loader):
    if loader == "function":
        return service.rights_region.get_or_create(key, lambda: service.query(key, 0))
    return service.rights_region.get_or_create_multi([key], lambda _: [service.query(key, 0)])[0]


def revoke(service, key, loader):
    revision = service.world.update(key)
    service.rights_region.delete(key)
    return revision
