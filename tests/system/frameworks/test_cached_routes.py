"""A cached route answers in two processes as it does without the cache, or an error or a warning names the cause."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from tests.extras import needed
from tests.system.followers.support import Worker, eventually

# The hits among two requests: in the first process, in the second, and again in both.
HIT = [0, 2, 2, 2]
HIT_AFTER_OWN_RUN = [0, 1, 2, 2]
NOT_STORED = [0, 0, 0, 0]
DIFFERS = None

ROUTES = [
    ("fastapi", "/path/{n}", HIT, ""),
    ("fastapi", "/enum/{genre}", HIT, ""),
    ("fastapi", "/query", HIT, ""),
    ("fastapi", "/body", HIT, ""),
    ("fastapi", "/header", HIT, ""),
    ("fastapi", "/dependency", HIT, ""),
    ("fastapi", "/connection", HIT, ""),
    ("fastapi", "/unset", HIT, ""),
    ("fastapi", "/types", HIT, ""),
    ("fastapi", "/json-response", HIT, ""),
    ("fastapi", "/redirect", HIT, ""),
    ("fastapi", "/template", HIT, ""),
    ("fastapi", "/router", HIT, ""),
    ("fastapi", "/schema", [0, 1, 2, 2], ""),  # the second process reads its first result after a miss
    ("fastapi", "/response-model", HIT_AFTER_OWN_RUN, ""),
    ("fastapi", "/models-in-dict", HIT_AFTER_OWN_RUN, ""),
    ("fastapi", "/exception", NOT_STORED, ""),
    ("fastapi", "/stream", NOT_STORED, "makes its body while it is sent"),
    ("fastapi", "/set-status", NOT_STORED, "sets a status"),
    ("fastapi", "/set-header", NOT_STORED, "sets a header or cookie"),
    ("fastapi", "/set-cookie", NOT_STORED, "sets a header or cookie"),
    ("fastapi", "/task", NOT_STORED, "adds a background task"),
    ("fastapi", "/session", NOT_STORED, "changes the session"),
    ("fastapi", "/request", DIFFERS, "it is a request"),
    ("fastapi", "/ignored-request", NOT_STORED, "(request.query_params)"),
    ("fastapi", "/unread-request", HIT, "leaves out the request"),
    ("fastapi", "/header-beside-url", NOT_STORED, "(request.headers)"),
    ("fastapi", "/query-beside-path", NOT_STORED, "(request.query_params)"),
    ("fastapi", "/header-in-key", HIT, ""),
    ("flask", "/text/{n}", HIT, ""),
    ("flask", "/jsonify/{n}", HIT, ""),
    ("flask", "/tuple/{n}", HIT, ""),
    ("flask", "/redirect/{n}", HIT, ""),
    ("flask", "/query-in-key", HIT, ""),
    ("flask", "/dataclass/{n}", HIT_AFTER_OWN_RUN, ""),
    ("flask", "/abort/{n}", NOT_STORED, ""),
    ("flask", "/file/{n}", NOT_STORED, "makes its body while it is sent"),
    ("flask", "/cookie/{n}", NOT_STORED, "sets a cookie"),
    ("flask", "/not-modified/{n}", NOT_STORED, "answers the headers of one request"),
    ("flask", "/query", NOT_STORED, "reads a part of the request"),
    ("flask", "/body", NOT_STORED, "reads a part of the request"),
    ("flask", "/class", NOT_STORED, "reads a part of the request"),
    ("flask", "/session/{n}", NOT_STORED, "uses the session"),
    ("flask", "/after/{n}", NOT_STORED, "calls after_this_request"),
    ("flask", "/header", NOT_STORED, "(request.headers)"),
    ("flask", "/form", NOT_STORED, "(request.method)"),
]


@pytest.fixture(scope="module")
def processes():
    needed("httpx")
    with (
        tempfile.TemporaryDirectory() as folder,
        Worker(Path(folder), one_copy_per_host=False) as first,
        Worker(Path(folder), first.address, one_copy_per_host=False) as second,
    ):
        code = "from tests.system.frameworks.app_library import Comparison; site = Comparison(cache)"
        for process in first, second:
            assert process(f"exec({code!r})") is None
        eventually(lambda: all(each("any(peer.connected for peer in cache.peers)") for each in (first, second)))
        yield [first, second]


@pytest.mark.parametrize(("framework", "path", "hits", "cause"), ROUTES, ids=[row[0] + row[1] for row in ROUTES])
def test_a_route(processes, framework, path, hits, cause):
    visits = [process(f"site.visit({framework!r}, {path!r})") for process in processes * 2]
    assert not any("raised" in visit for visit in visits), visits
    assert cause in visits[0]["said"]
    if hits is not DIFFERS:
        assert [visit["cached"] for visit in visits] == [visit["plain"] for visit in visits]
        assert [visit["hits"] for visit in visits] == hits
