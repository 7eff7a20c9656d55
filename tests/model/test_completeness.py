"""The machine makes every public call that reads or changes entries, with every option.

If a test here fails for a new call, add a method of that name to the model in `reference/`. The machine finds it by
itself, and its async version too. A call that concerns no entry goes into the lists below.
"""

import inspect

import pytest

import crdtcache.server.redis.listener  # noqa: F401 - it fills the table of commands
from crdtcache import Node
from crdtcache.cache.counter_handle import Counter
from crdtcache.contrib.django import CrdtCache
from crdtcache.loading.functions.cached import Cached
from crdtcache.loading.functions.cached_many import CachedMany
from crdtcache.loading.namespaces.namespace import Namespace
from crdtcache.server.redis.commands import COMMANDS
from tests.model.arguments import parameters
from tests.model.reference import cache, django, functions, loading, redis

MODELS = {
    Node: functions.Node,
    Namespace: cache.Namespace,
    Counter: cache.Counter,
    Cached: functions.Cached,
    CachedMany: functions.CachedMany,
    CrdtCache: django.Django,
}
OTHER_CALLS = {
    "life of a node": "from_env from_url start close wait_ready aready",
    "waits": "wait_replicated areplicated wait_seen aseen wait_handled ahandled repair",
    "reports on one node": "status stats cache_info inspect hot_keys conflicts digest on watch web_app",
    "the plain call, and a report on what this process did for it": "with_status",
    "keys": "key make_key validate_key make_and_validate_key get_backend_timeout",
    "Django's own code, made of get, set and delete": "incr_version decr_version",
}
OTHER_OPTIONS = {
    "limits of waits": "timeout",
    "it acts only in a partition, which the model does not have": "partition_ttl",
    "they only form the key": "key ignore version prefix",
    "the model has them under another name": "default default_or_factory function",
}
OTHER_COMMANDS = {
    "they run other commands": "eval evalsha eval_ro evalsha_ro watch",
    "another database": "move",
    "only some nodes accept them": "msetnx incrbyfloat",
}


def words(groups: dict[str, str]) -> set[str]:
    return {word for group in groups.values() for word in group.split()}


def lacking(product: type, model: type) -> list[str]:
    """The calls and options of `product` that `model` lacks."""
    found = []
    for name, method in inspect.getmembers(product, callable):
        is_async_version = inspect.iscoroutinefunction(method) and hasattr(product, name[1:])
        plain = name[1:] if is_async_version else name
        if name.startswith("_") or plain in words(OTHER_CALLS):
            continue
        if not hasattr(model, plain):
            found.append(name)
        elif callable(modelled := getattr(model, plain)):
            known = {*parameters(modelled), *words(OTHER_OPTIONS)}
            known |= {*loading.Options._fields} if "options" in known else set()
            options = [each.name for each in parameters(method).values() if each.default is not each.empty]
            found += [f"{name}({option}=)" for option in options if option not in known and option[0] != "_"]
    return found


@pytest.mark.parametrize("product", MODELS)
def test_the_model_has_every_call_and_option(product):
    assert lacking(product, MODELS[product]) == []


def test_a_new_call_or_option_is_noticed():
    class Later(Counter):
        def double(self): ...
        async def aincr(self, delta=1, limit=None): ...

    assert lacking(Later, cache.Counter) == ["aincr(limit=)", "double"]


def test_the_model_has_every_redis_command_for_keys():
    for_keys = {each.name for each in COMMANDS.values() if each.keys[0] or {"readonly", "write"} & {*each.flags}}
    assert for_keys - {name.rstrip("_") for name in vars(redis.Redis)} - words(OTHER_COMMANDS) == set()
