"""Notices when a cached function takes something from the visitor of Flask, which its key would lack.

That is the request, the session, and what a hook has left in `g`, as Flask-Login does with the user.
"""

import re
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from crdtcache.cache.running import inside
from crdtcache.cache.tenants import Tenants
from crdtcache.loading.routes.find_view import flask_context
from crdtcache.loading.routes.request_reads import reads_of, uncounted_vars

#: Flask itself reads these attributes of the request for each template and URL.
_OF_THE_ROUTE: Final = frozenset({"blueprint", "blueprints", "endpoint", "url_rule"})
#: Flask-SQLAlchemy logs its queries there.
_QUERY_LOG: Final = "_sqlalchemy_queries"
_OF_THE_USER: Final = re.compile("user|jwt")


class VisitorReads:
    """What is read of the current request from now on.

    What names the tenant is in the key. If the cached function `has_key_function`, any part of `g` may be in the key,
    so only the user counts.
    """

    #: Whether the log has read the visitor. That does not count, but the log may have left a copy in `g`, like a hook.
    has_logged = False

    def __init__(self, request: Any, tenants: Tenants, *, has_key_function: bool) -> None:
        self._g = sys.modules["flask"].g._get_current_object()  # noqa: SLF001 - public, by Flask's manual
        self._counts = [reads_of(request), reads_of(flask_context()), reads_of(self._g)]
        self._before = [each.copy() for each in self._counts]
        self._shared = {_QUERY_LOG}
        tenants.suffix(reads=self._shared)
        self._has_key_function = has_key_function
        self._left_by_hooks = self._left_in_g()
        _defer_user_of_templates()

    def names(self) -> list[str]:
        """What has been read, as its code spells it."""
        if self.has_logged:
            self._left_by_hooks |= self._left_in_g()
        of_request, of_context, of_g = (now - before for now, before in zip(self._counts, self._before, strict=True))
        return [
            *(["session"] if "session" in of_context or "flashes" in of_context else []),
            *(f"g.{name}" for name in of_g if self._is_of_visitor(name)),
            *(f"request.{name}" for name in of_request if name not in _OF_THE_ROUTE),
        ]

    def _left_in_g(self) -> set[str]:
        return set() if self._has_key_function else uncounted_vars(self._g).keys() - self._shared

    def _is_of_visitor(self, name: str) -> bool:
        """Whether this attribute of `g` may differ between visitors. A resource, such as a connection, does not."""
        is_resource = hasattr(type(uncounted_vars(self._g).get(name)), "close")
        return not is_resource and (name in self._left_by_hooks or _OF_THE_USER.search(name) is not None)


def _defer_user_of_templates() -> None:
    """Flask-Login loads the user for each template. In a watched run, let only a template that uses it do so."""
    processors = sys.modules["flask"].current_app.template_context_processors[None]
    for place, processor in enumerate(processors):
        if getattr(processor, "__module__", "") == "flask_login.utils":
            processors[place] = partial(_user_of_template, processor)


def _user_of_template(load_user: Callable[[], dict[str, object]]) -> dict[str, object]:
    is_watched = any(run.visitor for run in inside.get())
    return {"current_user": sys.modules["flask_login"].current_user} if is_watched else load_user()
