"""A codec of one's own: what it writes and reads, and what nodes with another one, or none, make of it."""

import json
import zlib

import pytest

from crdtcache import ConfigError, EncodeError, MsgpackCodec, Node, ValueTooLarge


class Json:
    tag = 200

    def encode(self, value):
        return json.dumps(value).encode()

    def decode(self, data):
        return json.loads(data)


class Squeezed:
    """As users write one: the built-in format, compressed."""

    tag = 201

    def __init__(self):
        self.inner = MsgpackCodec()

    def encode(self, value):
        return zlib.compress(self.inner.encode(value))

    def decode(self, data):
        return self.inner.decode(zlib.decompress(data))


@pytest.mark.parametrize("codec", [Json(), Squeezed()], ids=["json", "squeezed"])
def test_values_come_back_as_copies_by_every_way(codec):
    node = Node(codec=codec)
    seen = []
    node.on("set", "deleted", call=lambda event: seen.append(event.value or event.old))
    value = {"n": [1, None, "x"]}
    node["a"] = value
    node["a"]["n"].append(2)
    assert node["a"] == node.get("a") == node.peek("a") == value
    node.update(b=[1])
    assert node.get_or_set("c", lambda: [2]) == [2]
    assert node.cached(key="d")(lambda: [3])() == [3]
    assert dict(node.items()) == {"a": value, "b": [1], "c": [2], "d": [3]}
    assert node.pop("a") == value
    assert node.wait_handled()
    assert seen == [value, [1], [2], [3], value]


def test_a_codec_can_let_scalars_be_stored_as_they_are():
    with pytest.raises(EncodeError, match="all_values = False"):
        Node(codec=Json())["k"] = b"bytes"
    node = Node(codec=type("OnlyContainers", (Json,), {"all_values": False})())
    scalars = [None, True, 5, -(1 << 63), (1 << 64) - 1, 1.5, "text", b"\x00bytes"]
    for i, scalar in enumerate(scalars):
        node[i] = scalar
    assert list(node.values()) == scalars


def test_squeezing_makes_room():
    node = Node(codec=Squeezed(), max_value_bytes=10_000)
    node["a"] = ["x" * 1_000] * 100
    assert node["a"] == ["x" * 1_000] * 100
    with pytest.raises(ValueTooLarge):
        Node(max_value_bytes=10_000)["a"] = ["x" * 1_000] * 100


def test_what_goes_wrong_in_a_codec(caplog):
    class Broken(Json):
        def decode(self, data):
            raise LookupError("lost the key")

    node = Node(codec=Broken())
    with pytest.raises(EncodeError, match="object"):
        node["a"] = [object()]
    node["a"] = [1]
    assert node.get("a", "missed") == "missed"
    assert "lost the key" in caplog.text
    assert node.stats()["unreadable"] == 1
    with pytest.raises(EncodeError, match="not as bytes"):
        Node(codec=type("Text", (Json,), {"encode": lambda self, value: "text"})())["a"] = [1]


@pytest.mark.parametrize("tag", [None, 1, 127, 256, "200"])
def test_a_tag_is_needed(tag):
    with pytest.raises(ConfigError, match="128 to 255"):
        Node(codec=type("Bad", (Json,), {"tag": tag})())
    with pytest.raises(ConfigError):
        Node(codec=MsgpackCodec())


@pytest.mark.parametrize("value", ["token-1234", b"token-1234", "token-1234\ud83d", ["token-1234"]])
def test_a_codec_for_all_values_gets_text_and_bytes(value):
    class Reversed:
        tag = 201

        def encode(self, value):
            return MsgpackCodec().encode(value)[::-1]

        def decode(self, data):
            return MsgpackCodec().decode(data[::-1])

    cache = Node(codec=Reversed())
    cache.update(secret=value, number=5)
    assert (cache["secret"], cache.incr("number")) == (value, 6)
    assert b"4321-nekot" in cache._assembly.converter.encoded(value)
