"""The advice of errors about keys is safe to follow, and the side effects of a route stay with its own caller."""

from __future__ import annotations

import re

import pytest
from pydantic import HttpUrl, TypeAdapter
from starlette.datastructures import URL
from starlette.requests import Request
from starlette.responses import Response

from crdtcache import Node
from tests.extras import needed
from tests.unit.loading.test_cached import in_threads, waiters
from tests.waiting import eventually


class Account:
    def __init__(self, number):
        self.id = number


def client_url(text):
    return needed("httpx").URL(text)


def request_for(page):
    return Request({"type": "http", "path": "/", "headers": [], "query_string": b"page=%d" % page})


def test_the_advised_template_keeps_all_calls_apart():
    def orders(subject, year): ...

    def invoices(subject, year): ...

    cache = Node()
    keys = set()
    for function in orders, invoices:
        with pytest.raises(TypeError) as refusal:
            cache.cached(function)(Account(1), 2030)
        advised = cache.cached(key=re.search(r"key='(.*?)'", str(refusal.value))[1])(function)
        keys |= {advised.key(Account(number), year) for number in (1, 2, 1) for year in (2030, 2031)}
    assert len(keys) == 8


@pytest.mark.parametrize("key", [None, "page:{request}"])
def test_the_advice_for_a_request_is_the_cache_of_responses(key):
    with pytest.raises(TypeError, match="cached_response") as refusal:
        Node().cached(key=key)(lambda request: None)(request_for(1))
    assert "ignore=" not in str(refusal.value)
    assert ".url" not in str(refusal.value)


@pytest.mark.parametrize("key", [None, "rows:{session}"])
def test_no_advice_names_an_id_that_does_not_exist(key):
    with pytest.raises(TypeError, match="identifies it") as refusal:
        Node().cached(key=key)(lambda session: None)(object())
    assert "session.id" not in str(refusal.value)


@pytest.mark.parametrize(
    "kind", [URL, client_url, TypeAdapter(HttpUrl).validate_python], ids=["web", "client", "field"]
)
def test_a_template_takes_a_url(kind):
    page = Node().cached(key="page:{url}")(lambda url: None)
    assert page.key(kind("https://example.org/a?b=1")) == "page:https://example.org/a?b=1"


def test_only_the_calls_that_change_their_response_are_not_stored(monkeypatch):
    monkeypatch.setattr("crdtcache.loading.misses.loader.SLOW_S", 1_000)  # also for a quick function
    cache = Node()

    @cache.cached(key="seat:{number}")
    def seat(number, response):
        if number == 13:
            response.status_code = 404

    for number in 12, 13, 14:
        seat(number, Response())
    assert sorted(cache) == ["seat:12", "seat:14"]


def test_callers_that_wait_get_their_own_cookies():
    cache = Node()
    responses = []

    @cache.cached(key="basket")
    def basket(response):
        eventually(lambda: responses or waiters(cache) == 2)
        responses.append(response)
        response.set_cookie("basket", str(id(response)))
        return id(response)

    assert len(set(in_threads(*[lambda: basket(Response())] * 3))) == 3


def test_a_route_takes_a_stand_in_for_its_request():
    class Fake:
        __class__ = Request  # as in `Mock(spec=Request)`

    menu = Node().cached(key="menu")(lambda request, response: "soup")
    assert menu(request=Fake(), response=Response()) == "soup"
