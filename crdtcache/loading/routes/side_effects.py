"""Reads the state that a view of Flask can change besides its response, because a hit of its page would not."""

import sys
from typing import Any, Final

from crdtcache._private_parts import PrivatePart

type State = dict[str, object]
"""Values that a run must leave as they are, each under the words that describe its change."""

_SESSION: Final = PrivatePart("flask", "_session", "no view is cached")
_CALLBACKS: Final = PrivatePart("flask", "_after_request_functions", "no view is cached")


def _flask_context() -> dict[str, Any]:
    """The attributes of the context of the current request."""
    proxies = vars(sys.modules["flask.globals"])
    context = proxies.get("request_ctx", proxies.get("app_ctx"))
    if context is None:  # before Flask 2.2
        context = proxies["_request_ctx_stack"].top
    return dict(vars(context))


def flask_session() -> Any:
    """The session of the current request. Reading `flask.session` would add "Vary: Cookie" to the response."""
    context = _flask_context()
    return context.get(_SESSION.name, context.get("session"))


def flask_effects() -> State:
    """The state that a Flask view can change besides its response."""
    context = _flask_context()
    if (missing := _missing_in(context)) is not None:
        missing.report_missing()
        return {f"may have side effects, which this Flask hides by lacking {missing.name}": object()}  # never equal
    session = flask_session()
    content = dict.__repr__(session) if isinstance(session, dict) else None
    return {
        "changes the session": (content, getattr(session, "modified", None)),
        "calls after_this_request": len(context[_CALLBACKS.name]),
    }


def _missing_in(context: dict[str, Any]) -> PrivatePart | None:
    if _SESSION.name not in context and "session" not in context:  # its name before Flask 3.1.3
        return _SESSION
    return None if _CALLBACKS.name in context else _CALLBACKS
