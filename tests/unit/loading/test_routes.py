"""The advice of errors about keys is safe to follow, and the side effects of a route stay with its own caller."""

import re

import pytest
from pydantic import HttpUrl, TypeAdapter
from starlette.datastructures import URL
from starlette.responses import Response

from crdtcache import Node
from tests.extras import needed


class Account:
    def __init__(self, number):
        self.id = number


def client_url(text):
    return needed("httpx").URL(text)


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
    assert page.key(kind("https://example.org/a?b=1")) == page.key("https://example.org/a?b=1")


def test_a_call_that_can_change_a_response_always_runs():
    @Node().cached(key="seat:{number}", ignore=["response"])
    def seat(number, response):
        response.status_code = 404

    responses = [Response(), Response()]
    for response in responses:
        seat(13, response)
    assert [response.status_code for response in responses] == [404, 404]
