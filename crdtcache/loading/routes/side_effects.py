"""Reads the state that a view of Flask can change besides its response, because a hit of its page would not."""

import sys
from typing import Any

type State = dict[str, object]
"""Values that a run must leave as they are, each under the words that describe its change."""


def flask_context() -> Any:
    """The context of the current request."""
    proxies = vars(sys.modules["flask.globals"])
    return proxies.get("request_ctx", proxies["app_ctx"])._get_current_object()  # noqa: SLF001 - public, by Flask's manual


def flask_session() -> Any:
    """The session of the current request. Reading `flask.session` would add "Vary: Cookie" to the response."""
    return vars(flask_context())["_session"]


def flask_effects() -> State:
    """The state that a Flask view can change besides its response."""
    session = flask_session()
    content = dict.__repr__(session) if isinstance(session, dict) else None
    return {
        "changes the session": (content, getattr(session, "modified", None)),
        "calls after_this_request": len(vars(flask_context())["_after_request_functions"]),
    }
