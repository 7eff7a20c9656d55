"""Fits Django and Flask to a simulation, if they are installed.

Both would turn the exception of a view into a response, so a test in which each request fails could pass. Here they
raise it, as Starlette does.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Callable
from typing import Any, NoReturn

from crdtcache.testing.virtual.patches import Patches
from crdtcache.testing.virtual.scheduler import current, refuse


def install(patches: Patches) -> None:
    """Make the replacements. The thread of the test must call this."""
    if importlib.util.find_spec("django") is not None:
        from django.core.handlers.exception import handle_uncaught_exception

        patches.function(handle_uncaught_exception, lambda _request, _resolver, info: _raise(info[1]))
        _separate_resolvers(patches)
        _refuse_uncommitted_databases(patches)
    if importlib.util.find_spec("flask") is not None:
        from flask import Flask

        patches.method(Flask, "handle_exception", lambda _real, _app, error: _raise(error))


def _raise(error: BaseException) -> NoReturn:
    raise error


def _separate_resolvers(patches: Patches) -> None:
    """Let each process resolve URLs by itself, so that it finds its own copies of the views."""
    from django.conf import settings
    from django.urls import resolvers

    def no_resolvers() -> dict[str, Any]:
        return {}

    def get_resolver(urlconf: str | None = None) -> Any:
        name = urlconf or settings.ROOT_URLCONF
        known = current().process.own(no_resolvers)
        if name not in known:
            known[name] = resolvers.URLResolver(resolvers.RegexPattern(r"^/"), name)
        return known[name]

    patches.function(resolvers.get_resolver, get_resolver)


def _refuse_uncommitted_databases(patches: Patches) -> None:
    """Each request has a connection of its own, which can neither see nor join a transaction of the test."""
    from django.conf import settings

    if not settings.configured:
        return
    from django.db import connections
    from django.db.backends.base.base import BaseDatabaseWrapper

    uncommitted = {each.alias for each in connections.all(initialized_only=True) if each.in_atomic_block}

    def connect(real: Callable[[Any], None], connection: Any) -> None:
        if connection.alias in uncommitted:
            refuse(
                f"the test runs in a transaction of the database {connection.alias!r}, which the service cannot see: "
                "use TransactionTestCase, or pytest.mark.django_db(transaction=True)"
            )
        real(connection)

    patches.method(BaseDatabaseWrapper, "connect", connect)
