"""A response that sets a cookie reaches only the caller that has made it."""

import itertools

import pytest
import trio

from crdtcache import Node
from tests.extras import needed


def of_starlette(cookie):
    return with_cookie(needed("starlette.responses").RedirectResponse("/"), cookie)


def of_flask(cookie):
    return with_cookie(needed("flask").Response("welcome"), cookie)


def of_django(cookie):
    return with_cookie(needed("django.http").HttpResponse(b"welcome", content_type="text/plain"), cookie)


def with_cookie(response, cookie):
    if cookie:
        response.set_cookie("cart", cookie)
    return response


RESPONSES = {
    "starlette": of_starlette,
    "flask": of_flask,
    "django": of_django,
    "with status": lambda cookie: (of_flask(cookie), 201),
    "in a tuple": lambda cookie: (1, 2, 3, of_starlette(cookie)),
    "in a list": lambda cookie: [of_starlette(""), of_starlette(cookie)],
    "in a dict": lambda cookie: {"rows": [], "page": of_django(cookie)},
    "with headers": lambda cookie: ("welcome", 200, {"Set-Cookie" if cookie else "Vary": cookie}),
    "with pairs": lambda cookie: ("welcome", [("set-cookie" if cookie else "vary", cookie)]),
}


@pytest.mark.parametrize("respond", RESPONSES.values(), ids=RESPONSES)
def test_it_is_not_stored_and_warns_once(respond, caplog):
    needed("flask")
    node = Node(pickle_key="only for this test")
    cookies = ["ada", "bob", "", "never asked"]
    page = node.cached(ttl=60, key="page")(lambda: respond(cookies.pop(0)))
    for _ in range(4):
        page()
    assert cookies == ["never asked"]
    assert caplog.text.count("sets a cookie") == 1
    assert node.stats()["unstored"] == 2


@pytest.mark.parametrize("options", [{}, {"tags": ["pages"]}, {"cache_if": lambda _: False}])
async def test_visitors_that_miss_together_get_their_own(options, autojump_clock):
    needed("starlette")
    numbers = itertools.count()
    cookies = []

    @Node().cached(ttl=60, key="page", **options)
    async def page():
        await trio.sleep(0.1)
        return of_starlette(str(next(numbers)))

    async def visit():
        cookies.append((await page()).headers["set-cookie"].partition(";")[0])

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(visit)
    assert sorted(cookies) == ["cart=0", "cart=1", "cart=2"]


def test_only_an_explicit_set_stores_it():
    node = Node()
    node["saved"] = "old"
    node.writes("saved")(of_starlette)("ada")
    node.get_or_set("loaded", lambda: of_starlette("ada"))
    node.cached_many(key="batch:{}")(lambda ids: {each: of_starlette("ada") for each in ids})([1])
    node["set"] = of_starlette("ada")
    assert list(node) == ["set"]


def test_a_dict_whose_keys_are_attributes_is_still_a_result():
    class Record(dict):
        def __init__(self, **fields):
            super().__init__(fields)
            self.__dict__ = self

    assert Node().get_or_set("chart", lambda: Record(values=[1, 2])) == {"values": [1, 2]}
