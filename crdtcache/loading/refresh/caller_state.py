"""Gives a background refresh the context of its caller, or keeps it in the caller if that cannot be carried over.

A function may depend on more than its arguments. Context variables, Django's language, time zone and URLs, and Flask's
`g` are carried over. A database connection serves one caller at a time, and a thread-local variable or the schema of a
tenant cannot be carried. A function says by `background=` whether it needs one of those. For one that does not say,
`tie_to_caller` searches for them. It finds only the plainest cases, and stays because released programs rely on it.

Decision: the search for them runs no code of the objects that it meets, because a property or a lazy proxy may query
the database. It is bounded, because most objects lead to the whole program. A false alarm only makes a caller wait.
"""

from __future__ import annotations

import contextvars
import copy
import functools
import gc
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, Final

from crdtcache.context_variables import assign
from crdtcache.loading.refresh.named_in_code import defined, named_by
from crdtcache.loading.runs import inside
from crdtcache.loading.transactions.tracking import entered

#: Before a background refresh, the function's arguments are searched for database connections and thread-local
#: variables. The search goes this many attributes or items deep: `self.service.work.items.session` needs 4.
_DEPTH: Final = 5
#: The most attributes or items of one object that the search follows.
_MOST_PARTS: Final = 100
_MOST_OBJECTS: Final = 2_000

_OF_THE_REQUEST: Final = {"thread_sensitive_context", "deadlock_context"}

_SHARED: Final = (
    *("crdtcache.", "logging.", "threading.", "asyncio.", "_asyncio.", "trio.", "uvloop.", "concurrent."),
    *("django.db.utils.", "django.utils.connection.", "flask_sqlalchemy.extension.", "flask.app."),
)
"""The modules whose objects serve all callers. The search does not enter them."""


def tie_to_caller(produce: Callable[[], Any]) -> str | None:
    """The reason why `produce` is unsafe to run in the background, or None if it is safe."""
    if _has_tenants():
        return "its database connection has the schema of a tenant"
    roots = [*_given(produce), *variables().values(), *_flask_globals().values()]
    for each in (*(value for _, value in named_by(produce)), *_reachable(roots)):
        if is_connection(each):
            return f"it can reach a connection or session ({type(each).__name__})"
        if _is_thread_local(each):
            return "it can reach a thread-local variable"
    return None


def variables() -> contextvars.Context:
    """The caller's context variables, without those that lead to its transactions, its request or its thread."""
    executors = getattr(getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None), "executors", None)
    dropped = (entered, inside, getattr(getattr(executors, "_storage", None), "_data", None))
    context = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if variable not in dropped and variable.name not in _OF_THE_REQUEST and not _is_of_flask(variable, value):
            context.run(assign, variable, value)
    return context


def _is_of_flask(variable: contextvars.ContextVar[Any], value: object) -> bool:
    """Whether this `variable` alone gives its code a request or an application of Flask."""
    flask: Any = sys.modules.get("flask")
    if not (hasattr(flask, "has_app_context") and hasattr(flask, "has_request_context")):
        return False
    alone = contextvars.Context()
    alone.run(assign, variable, value)
    return bool(alone.run(flask.has_app_context) or alone.run(flask.has_request_context))


def of_frameworks() -> AbstractContextManager[None]:
    """A context manager that gives a background refresh the caller's Django language, time zone and URLs.

    With Flask, it opens an application context that has a copy of the caller's `g`.
    """
    return _entering([*_of_django(), *_of_flask()])


@contextmanager
def _entering(managers: list[AbstractContextManager[object]]) -> Iterator[None]:
    with ExitStack() as stack:
        for manager in managers:
            stack.enter_context(manager)
        yield


# ---- the search ------------------------------------------------------------------------------------------------------


def _given(produce: Callable[[], Any]) -> Iterator[object]:
    """The arguments of the call, the defaults of its function, and the variables of the enclosing functions."""
    if isinstance(produce, functools.partial):
        yield from (produce.func, *produce.args, *produce.keywords.values())
    if (function := defined(produce)) is not None:
        yield from (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        yield from gc.get_referents(*function.__closure__ or ())


def _reachable(level: list[object]) -> list[object]:
    """The objects in `level`, and those that their attributes and items lead to, up to `_DEPTH` steps away."""
    seen = {id(each): each for each in level}
    for _ in range(_DEPTH):
        parents, level = level, []
        for parent in parents:
            if len(seen) < _MOST_OBJECTS:
                parts = {id(each): each for each in _parts(parent)[:_MOST_PARTS] if id(each) not in seen}
                seen |= parts
                level += parts.values()
    return list(seen.values())


def _parts(owner: Any) -> list[object]:
    """The attributes and items of `owner`, in which to look for a connection or a thread-local variable.

    Objects that all callers share, such as connection pools, classes and modules, are not searched.
    """
    kind = type(owner)
    module = f"{kind.__module__}."
    if module == "sqlalchemy.orm.state." and hasattr(kind, "session"):
        # An ORM object leads to its session, through which it loads lazy attributes.
        return [owner.session]
    is_pool = kind.__name__.endswith("Pool")
    if is_pool or module.startswith(_SHARED) or issubclass(kind, type | ModuleType | FunctionType | threading.local):
        return []
    parts = gc.get_referents(owner)
    # For some objects, `gc.get_referents` returns the `__dict__` instead of the attributes. Add the attributes
    # directly, so that each counts as one level of the search in either case.
    if kind.__dictoffset__:
        with suppress(AttributeError, TypeError):
            parts = [*object.__getattribute__(owner, "__dict__").values(), *parts]
    return [each for each in parts if type(each) not in (str, int, float, bytes)]


def is_connection(value: object) -> bool:
    """Whether `value` is a connection, session or cursor of a database."""
    kind = type(value)
    if hasattr(kind, "execute") and any(hasattr(kind, name) for name in ("fetchone", "transaction")):
        return True
    return hasattr(kind, "rollback") and (
        hasattr(kind, "execute") or (hasattr(kind, "cursor") and not _is_django(kind))
    )


def _is_django(kind: type) -> bool:
    """Whether `kind` is Django's wrapper of a connection. A refresh gets one of its own."""
    return hasattr(kind, "validate_thread_sharing")


def _is_thread_local(value: object) -> bool:
    return issubclass(type(value), (threading.local, getattr(sys.modules.get("asgiref.local"), "Local", ())))


# ---- Django ----------------------------------------------------------------------------------------------------------


def _has_tenants() -> bool:
    """Whether a database backend of Django switches schemas, as that of django-tenants does.

    The caller's current schema is not checked, because a coroutine runs its queries on another thread's connection.
    """
    base = getattr(sys.modules.get("django.db.backends.base.base"), "BaseDatabaseWrapper", None)
    backends = [base] if base is not None else []
    for backend in backends:
        backends += backend.__subclasses__()
    return any(hasattr(backend, "set_schema") for backend in backends)


def _of_django() -> Iterator[AbstractContextManager[object]]:
    if not getattr(getattr(sys.modules.get("django.conf"), "settings", None), "configured", False):
        return
    is_set_up = getattr(getattr(sys.modules.get("django.apps"), "apps", None), "ready", False)
    if is_set_up and (translation := sys.modules.get("django.utils.translation")):
        yield translation.override(translation.get_language())
    if timezone := sys.modules.get("django.utils.timezone"):
        yield timezone.override(timezone.get_current_timezone())
    if urls := sys.modules.get("django.urls"):
        yield _with_urls(urls, urls.get_urlconf(), urls.get_script_prefix())


@contextmanager
def _with_urls(urls: ModuleType, urlconf: object, prefix: str) -> Iterator[None]:
    urls.set_urlconf(urlconf)
    urls.set_script_prefix(prefix)
    yield


# ---- Flask -----------------------------------------------------------------------------------------------------------


def _flask_globals() -> dict[str, object]:
    """The attributes of Flask's `g`, except resources with a `close` method, which each context opens for itself."""
    flask = sys.modules.get("flask")
    if flask is None or not flask.has_app_context():
        return {}
    return {name: value for name in flask.g if not hasattr(type(value := flask.g.get(name)), "close")}


def _of_flask() -> Iterator[AbstractContextManager[object]]:
    """A new context of the caller's Flask application, with a copy of `g`.

    Flask-SQLAlchemy opens a separate session for that context, and closes it when the context ends.
    """
    flask, babel = sys.modules.get("flask"), sys.modules.get("flask_babel")
    if flask is None or not flask.has_app_context():
        return
    if babel is not None and "babel" in flask.current_app.extensions:
        # Flask-Babel reads the locale and time zone from the request, which the refresh lacks. Asking now stores them
        # in `g`, which is copied below.
        babel.get_locale()
        babel.get_timezone()
    context = flask.current_app.app_context()
    for name, value in _flask_globals().items():
        setattr(context.g, name, copy.copy(value) if type(value) is SimpleNamespace else value)
    yield context
