"""The extension reads and refuses frames of acks and single writes as the Python code does."""

import msgpack
import pytest

from crdtcache import native
from crdtcache.core.entry import COUNT, DEAD, LIVE, Packed, live_entry
from crdtcache.core.wire import frames
from crdtcache.core.wire.messages import Ack, Delta, Item

pytestmark = pytest.mark.skipif(native.extension is None, reason="it needs the extension")

ORIGIN = (1 << 64) - 9


def changed_fields(field):
    """Copies of a nested list, in each of which one field is replaced by something else."""
    yield from (None, True, -1, 0, 1, 6, 99, 1.0, "a", "x" * 99, b"", b"x" * 8, [], [1], [[1]], {}, {"a": 1})
    if isinstance(field, list):
        yield [*field, True]
        for i, part in enumerate(field):
            yield from ([*field[:i], other, *field[i + 1 :]] for other in changed_fields(part))


def decoded(data):
    try:
        found = frames.decode(data, frames.Limits(64, 64))
    except frames.FrameError:
        return None
    return repr(found), [type(item.entry[-1]) for part in found[1] if type(part) is Delta for item in part.items]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("item", "flags"),
    [
        (Item(6, 6, None, "key", live_entry(6, ORIGIN, 1_000, "t\u00e9xt")), (True,)),
        (Item(6, 6, None, ("user", 7, b"x"), live_entry(6, ORIGIN, 0, Packed(b"packed"))), ()),
        (Item(6, 8, None, -5, live_entry(8, ORIGIN, 0, 0.5)), (False, True)),
        (Item(6, 6, (2, 3, 9), "key", (3, 9, 6, ORIGIN, 1_000, 2, LIVE, None)), ()),
        (Item(6, 6, (2, 6, ORIGIN), (b"count", "key", 1), (6, ORIGIN, 2, 9, 0, 2, COUNT, 4)), ()),
        (Item(6, 6, None, "key", (6, ORIGIN, 6, ORIGIN, 0, 6, DEAD, (3, 9))), (False, True, True)),
    ],
    ids=["write", "packed", "overwrite", "touch", "increment", "delete"],
)
def test_with_any_field_or_byte_changed(monkeypatch, item, flags):
    check_all_changes(monkeypatch, [Delta(ORIGIN, 5, 70_000, 6, (1, 300), (), [item], *flags)])


def test_acks_and_writes_in_one_frame(monkeypatch):
    write = Delta(9, 5, 7, 6, (0, 0), (), [Item(6, 6, None, "k", live_entry(6, 9, 0, 1))])
    check_all_changes(monkeypatch, [Ack(ORIGIN, 7, 70_000, 0), write, write, Ack(1, 2, 3, 4)])


def check_all_changes(monkeypatch, messages):
    data = frames.frame(1_234, [*map(frames.encode, messages)])
    assert native.compiled.decode_small_frame(data, Packed, 64) is not None
    assert frames.decode(data, frames.Limits(64, 64)) == (1_234, messages, 0)
    damaged = [data + b"\0", *(data[:end] for end in range(len(data)))]
    damaged += map(msgpack.packb, changed_fields(msgpack.unpackb(data)))
    damaged += [data[:at] + bytes([byte]) + data[at + 1 :] for at in range(len(data)) for byte in range(256)]
    in_c = list(map(decoded, damaged))
    monkeypatch.setattr(frames, "extension", None)
    assert list(map(decoded, damaged)) == in_c
