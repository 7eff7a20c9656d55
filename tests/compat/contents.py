"""Every kind of entry, written and checked through the public interface of any release.

The data folders in `data/` were written by `fill`. So it must not change: add a second function for new kinds.
"""

import dataclasses
import enum
import uuid
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import PurePosixPath

import crdtcache
from crdtcache import Node
from tests.compat.functions import computed, stock, tax


@dataclasses.dataclass
class Invoice:
    lines: list[tuple[str, Decimal]]
    paid: bool


class Colour(enum.Enum):
    RED = "red"


crdtcache.register(Invoice, name="golden.Invoice")
crdtcache.register(Colour, name="golden.Colour")

FAR = datetime(2120, 1, 1, tzinfo=UTC)
VALUES = {
    "none": None,
    "true": True,
    "int": -(2**63),
    "big int": 2**80,
    "float": 0.1,
    "text": "naïve ☃",
    "half an emoji": "\ud83d",
    "bytes": b"\x00\xfe",
    "plain": {"a": [1, 2.5, None], 3: b"x"},
    "containers": [(1, 2), {3}, frozenset({4})],
    "times": [datetime(2024, 2, 29, 1, 2, 3, 4, timezone(timedelta(hours=2))), date(1, 1, 1), time(23), timedelta(-1)],
    "atoms": [Decimal("1.10"), uuid.UUID(int=2**100), 1 + 2j, PurePosixPath("a/b")],
    "object": Invoice([("tea", Decimal("3.50"))], paid=False),
    "enum": Colour.RED,
    "large bytes": b"0123456789" * 4_000,
    "large text": "é" * 40_000,
    "large list": ["item"] * 10_000,
    b"\x80 bytes": "key of bytes",
    -5: "key that is a number",
    ("order", 9, (b"x",)): "key that is a tuple",
    "k" * 2_000: "key that is too long to be sent",
    **{f"row:{number}": number for number in range(300)},
}


def cached_functions(node: Node, result: object) -> list[object]:
    """The results of cached functions, which compute `result` if the cache has none."""
    computed[0] = result
    return [node.cached(tax)("de", rates=(7, 19), day=date(2024, 1, 1)), node.cached(key="stock:{article}")(stock)(4)]


def fill(node: Node) -> None:
    node["before the clear"] = 1
    node.clear()
    node.update(VALUES)
    node.set("expires", "later", expires_at=FAR)
    node.set("touched", "session", ttl="1h")
    node.touch("touched", None)
    node["overwritten"] = "first"
    node["overwritten"] = "second"
    node["deleted"] = 1
    del node["deleted"]
    menus = node.namespace("menu")
    menus["cleared"] = 1
    menus.clear()
    menus["kept"] = 2
    node.incr("counter", 10)
    node.decr("counter", 3)
    node["reset"] = 100
    node.incr("reset")
    node.get_or_set("loaded", lambda: "once")
    cached_functions(node, "stored")


def faults(node: Node) -> list[str]:
    """How the node differs from one that `fill` has filled."""
    absent = "<absent>"
    wanted = {
        **VALUES,
        "expires": "later",
        "touched": "session",
        "overwritten": "second",
        "loaded": "once",
        "menu:kept": 2,
        "counter": 7,
        "reset": 101,
        **dict.fromkeys(["before the clear", "deleted", "menu:cleared"], absent),
    }
    seen = [(key, node.fetch(key, absent), value) for key, value in wanted.items()]
    seen += [
        ("the expiry", node.expires_at("expires"), FAR),
        ("the expiry after a touch", node.expires_at("touched"), None),
        ("the stored result", node.fetch("stock:4"), "stored"),
    ]
    computed[0] = "computed again"  # a result without `key=` belongs to the code of one release
    seen.append(("the cached result", node.cached(key="stock:{article}")(stock)(4), "stored"))
    return [f"{what!a:.40}: {found!a:.60}, not {due!a:.60}" for what, found, due in seen if repr(found) != repr(due)]


def fill_0_4_0(node: Node) -> None:
    """Tagged, pinned and regional values, after `fill`. Those written first are evicted from a memory of 100."""
    for place in ("evicted", "recent"):
        node.update({f"before {place}:{number}": number for number in range(150)})
        node.set(f"{place} tagged", "valid", tags=[place, "both"])
        node.set(f"{place} revoked", "invalid", tags=[f"{place} revoked", "both"])
        node.invalidate_tags(f"{place} revoked")
        node.set(f"{place} pinned", "held", expires_at=FAR, pin=True)
        node.namespace("home", regional=True)[place] = "regional"


def faults_0_4_0(node: Node) -> list[str]:
    """How the node differs from one that `fill_0_4_0` has filled."""
    home = node.namespace("home", regional=True)
    seen = {
        place: [
            *(node.fetch(f"{place} {kind}") for kind in ("tagged", "revoked", "pinned")),
            home.get_or_set(place, "lost"),
        ]
        for place in ("evicted", "recent")
    }
    return [f"{place}: {found}" for place, found in seen.items() if found != ["valid", None, "held", "regional"]]


def refusal(node: Node) -> str:
    """The text of the `JoinRefused` that a wait for the node raises, or ""."""
    try:
        node.wait_ready(20)
    except crdtcache.JoinRefused as error:
        return str(error)
    return ""
