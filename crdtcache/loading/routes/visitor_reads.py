"""Notices when a cached function takes something from the visitor of Flask, which its key would lack.

That is the request, the session, and what a hook has left in `g`, as Flask-Login does with the user.
"""

import re
import sys
from typing import Any, Final

from crdtcache.loading.routes.find_view import flask_request
from crdtcache.loading.routes.request_reads import reads_of, uncounted_vars
from crdtcache.loading.routes.side_effects import flask_context

#: Flask itself reads these attributes of the request for each template and URL.
_OF_THE_ROUTE: Final = frozenset({"blueprint", "blueprints", "endpoint", "url_rule"})
#: Flask-SQLAlchemy logs its queries there.
_QUERY_LOG: Final = "_sqlalchemy_queries"
_OF_THE_USER: Final = re.compile("user|jwt")


class VisitorReads:
    """What is read of the current request from now on.

    With `may_key_g`, a function makes the key or names the tenant, and so may put any part of `g` into the key. Only
    the user then counts.
    """

    def __init__(self, request: Any, *, may_key_g: bool) -> None:
        self._g = sys.modules["flask"].g._get_current_object()  # noqa: SLF001 - public, by Flask's manual
        self._counts = [reads_of(request), reads_of(flask_context()), reads_of(self._g)]
        self._before = [each.copy() for each in self._counts]
        self._left_by_hooks = set() if may_key_g else set(uncounted_vars(self._g)) - {_QUERY_LOG}

    @classmethod
    def begin(cls, *, may_key_g: bool) -> VisitorReads | None:
        """Begin to watch. None outside a request of Flask."""
        request = flask_request()
        return None if request is None else cls(request, may_key_g=may_key_g)

    def names(self) -> list[str]:
        """What has been read, as its code spells it."""
        of_request, of_context, of_g = (now - before for now, before in zip(self._counts, self._before, strict=True))
        return [
            *(["session"] if "session" in of_context or "flashes" in of_context else []),
            *(f"g.{name}" for name in of_g if self._is_of_visitor(name)),
            *(f"request.{name}" for name in of_request if name not in _OF_THE_ROUTE),
        ]

    def _is_of_visitor(self, name: str) -> bool:
        """Whether this attribute of `g` may differ between visitors. A resource, such as a connection, does not."""
        is_resource = hasattr(type(uncounted_vars(self._g).get(name)), "close")
        return not is_resource and (name in self._left_by_hooks or _OF_THE_USER.search(name) is not None)
