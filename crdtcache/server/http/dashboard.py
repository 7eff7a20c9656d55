"""The live view of the cluster: one page (`dashboard.html`), and the numbers that it asks for again and again.

Decision: the page asks, and each answer says when to ask again. All tabs together get five answers in two seconds, so a
hundred of them cost a node no more than five. Refused: a stream of events. A browser allows six connections to a site,
and the seventh tab would stay empty.
"""

from __future__ import annotations

import base64
import hashlib
import re
import time
from collections.abc import Callable, Iterable, Mapping
from importlib.resources import files
from typing import Any, Final

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, Response

from crdtcache.network.control_client import ask_nodes, hot_keys_of

_EVERY_S: Final = 1.0  # for one tab
_APART_S: Final = 0.4  # two answers, whichever tabs get them
_MOST_S: Final = 60.0  # for one tab, however many have asked; most of them may be closed
_SHARE: Final = 0.02  # of the time may be spent on asking the other workers


class Dashboard:
    """The page of one node, and its numbers. `ask`: as in `app.web_app`."""

    def __init__(self, ask: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        self._ask = ask
        self._page = files(__package__).joinpath("dashboard.html").read_text(encoding="utf-8")  # also from a zipapp
        scripts = re.findall(r"<script>(.*?)</script>", self._page, re.DOTALL)
        allowed = " ".join(
            f"'sha256-{base64.b64encode(hashlib.sha256(s.encode()).digest()).decode()}'" for s in scripts
        )
        self._policy = (
            f"default-src 'none'; script-src {allowed}; style-src 'unsafe-inline'; img-src data:; connect-src 'self'; "
            "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        )
        self._next_s = 0.0  # when the last tab that was answered asks again
        self._workers: dict[str, dict[str, Any]] = {}  # the last answers of the other workers, by name
        self._ask_workers_s = 0.0  # when they are asked again

    async def page(self, _request: Request) -> Response:
        """The page itself, without any data."""
        return HTMLResponse(self._page, headers={"content-security-policy": self._policy})

    async def live(self, _request: Request) -> Response:
        """The numbers that the page shows, and in how many seconds it may ask again.

        Lookups, hot keys and conflicts are those of all workers of this service on this host.
        """
        now = time.monotonic()
        self._next_s = min(max(now + _EVERY_S, self._next_s + _APART_S), now + _MOST_S)
        own = self._ask({"do": "top"})
        if now >= self._ask_workers_s:
            self._ask_workers_s = now + 60  # the other tabs do not wait for this one
            self._workers = await ask_workers(own["peers"], {"do": "top"})
            self._ask_workers_s = now + (time.monotonic() - now) / _SHARE
        all_here = [own, *self._workers.values()]
        conflicts = sorted((each for node in all_here for each in node["conflicts"]), key=lambda each: each["ago"])
        others = [f"{name}: {text}" for name, node in self._workers.items() for text in node["conditions"]]
        shown = {
            "workers": [node["name"] for node in all_here],
            "hits": sum(node["stats"]["hits"] for node in all_here),
            "misses": sum(node["stats"]["misses"] for node in all_here),
            "hot_keys": hot_keys_of(all_here),
            "conflicts": conflicts[:20],
            "conditions": [*own["conditions"], *others],
        }
        return JSONResponse({**own, **shown, "again_s": round(self._next_s - now, 3)})


async def ask_workers(peers: Iterable[Mapping[str, Any]], request: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The answers of the connected nodes that run on this host, by name. `peers`: those in `status()`.

    One port shows a single node, so it asks the other workers of its service.
    """
    names = {peer["origin"]: peer["name"] for peer in peers if peer["connected"]}
    answers = await run_in_threadpool(ask_nodes, names, request) if names else {}
    return {names[origin]: answer for origin, answer in answers.items()}
