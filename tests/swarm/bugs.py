"""Faults that the product once had, planted again to show that the swarm finds them. No plan is staged for them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import pytest


class Bug(NamedTuple):
    target: str
    replacement: object
    rules: tuple[str, ...]  # those that it breaks


def _delete_the_lock(entry, grant):
    entry._cache.mapping.delete(entry.key)
    return True


def _delete_known_keys(node, spared, own_key):
    prefixes = tuple(f"{name}:" for name in spared)
    node.delete_many([key for key in list(node) if not str(key).startswith(prefixes)])


_LOSSES = ("a value in use stays", "a user stays logged in", "a code is redeemed once", "increments add up")

BUGS = {
    "release-frees-successor": Bug(
        "crdtcache.cache.lock_entry.LockEntry._end",
        _delete_the_lock,
        ("a holder keeps its lock", "a lock has one holder"),
    ),
    "load-survives-clear": Bug(
        "crdtcache.contrib.django.clear_outside",
        _delete_known_keys,
        ("a clear beats an older load", "the later write wins"),
    ),
    "deploy-loses-workers-values": Bug(
        "crdtcache.core.follower_relay.FollowerRelay.wants_back", lambda *_: False, _LOSSES
    ),
    "close-gives-up-in-an-outage": Bug(
        "crdtcache.core.repair.handover.Handover.awaits_return", lambda *_: False, _LOSSES
    ),
    "dogpile-stores-invalidated-load": Bug(
        "crdtcache.contrib.dogpile._Loads.began", lambda *_: None, ("an invalidation beats an older load",)
    ),
}


@contextmanager
def planted(name: str | None) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if name is not None:
            patch.setattr(BUGS[name].target, BUGS[name].replacement)
        yield
