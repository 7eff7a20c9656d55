"""Responses of Starlette, and the field types of pydantic, come back as they were."""

import ipaddress

import pydantic
import pytest
import trio
from starlette import responses
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.templating import Jinja2Templates

from crdtcache.errors import EncodeError
from crdtcache.node import Node
from crdtcache.values.format import decode, encode


def sent(response):
    messages = []

    async def send(message):
        messages.append(message)

    trio.run(response, {"type": "http"}, None, send)
    return messages


class Csv(responses.Response):
    media_type = "text/csv"


@pytest.mark.parametrize(
    "response",
    [
        responses.HTMLResponse("<p>é</p>", 404),
        responses.JSONResponse({"a": 1}, headers={"X-Total": "1"}),
        responses.RedirectResponse("/next?a=b c"),
        responses.Response(status_code=204),
        Csv("a,b"),
    ],
    ids=lambda response: type(response).__name__,
)
def test_a_response_sends_the_same(response):
    response.headers.append("Link", "one")
    response.headers.append("Link", "two")
    found = decode(encode(response))
    assert isinstance(response, type(found))
    assert sent(found) == sent(response)
    found.headers["X-Own"] = "1"
    assert (b"x-own", b"1") in sent(found)[0]["headers"]


def test_a_rendered_template_is_a_page(tmp_path):
    (tmp_path / "page.html").write_text("<h1>{{ title }}</h1>")
    page = Jinja2Templates(tmp_path).TemplateResponse(Request({"type": "http"}), "page.html", {"title": "Shop"})
    assert sent(decode(encode(page))) == sent(page)


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (responses.StreamingResponse(iter([b"a"])), "while it is sent"),
        (responses.FileResponse(__file__), "while it is sent"),
        (responses.Response(background=BackgroundTask(print)), "background task"),
    ],
)
def test_a_response_with_work_left_is_refused(response, reason):
    with pytest.raises(EncodeError, match=reason):
        encode(response)


class Service(pydantic.BaseModel):
    home: pydantic.HttpUrl
    database: pydantic.PostgresDsn
    password: pydantic.SecretStr
    key: pydantic.SecretBytes
    pin: pydantic.Secret[int]
    quota: pydantic.ByteSize
    address: pydantic.IPvAnyAddress
    network: pydantic.IPvAnyNetwork
    interface: ipaddress.IPv4Interface


def test_a_model_with_urls_secrets_and_addresses_is_cached():
    @Node().cached
    def load() -> Service:
        return Service(
            home="https://bücher.example/a b?c#d",
            database="postgresql://user:pass@one:1,two:2/shop",
            password="hunter2",
            key=b"\xff",
            pin=1234,
            quota="1MiB",
            address="fe80::1%eth0",
            network="10.0.0.0/8",
            interface="10.0.0.1/24",
        )

    first, second = load(), load()
    assert (second, load.cache_info().hits) == (first, 1)
    assert [type(value) for _, value in second] == [type(value) for _, value in first]
    assert second.model_dump_json() == first.model_dump_json()


def test_a_name_of_another_class_builds_nothing():
    stored = encode(pydantic.SecretStr("x"))
    with pytest.raises(EncodeError, match="has not imported"):
        decode(type(stored)(stored.replace(b"pydantic.types:SecretStr", b"pydantic.types:Base64Str")))
