"""A fast path whose assumptions fail is logged once, and slower code returns the right value."""

import dataclasses
import uuid
from datetime import UTC, datetime
from types import SimpleNamespace

import pydantic
import pytest

from crdtcache import EncodeError, Node, register
from crdtcache.values import format as values
from crdtcache.values import native_format, pydantic_models, records, registry
from crdtcache.values.format import decode, encode

needs_extension = pytest.mark.skipif(values.native is None, reason="needs the extension")


@pytest.fixture(autouse=True)
def unchecked():
    checks = (native_format.handles, pydantic_models._knows_slots)
    for check in checks:
        check.cache_clear()
    yield
    for check in checks:
        check.cache_clear()


@needs_extension
def test_all_fast_paths_pass_here(caplog):
    """A fallback hides a fault from all other tests, so this one must show it."""
    assert all(map(native_format.handles, native_format._SAMPLES)), caplog.text
    assert native_format._atoms_come_back()


def test_the_slots_of_this_pydantic_are_known(caplog):
    assert pydantic_models._knows_slots(), caplog.text


@needs_extension
def test_an_extension_that_loses_a_field_is_not_used(monkeypatch, caplog):
    def losing(kind):
        codec = records.codec_of(kind)
        return codec._replace(layout=codec.layout._replace(fields=(), derived=("blocked",)))

    monkeypatch.setattr(native_format, "codec_of", losing)
    monkeypatch.setattr(registry, "codec_of", losing)
    cache = Node(listen=None)
    for name in ("Account", "Card"):
        cache[name] = register(dataclasses.make_dataclass(name, [("blocked", bool, False)]))(blocked=True)
        assert cache[name].blocked
    assert caplog.text.count("dataclasses and attrs classes has failed its self-check") == 1


@needs_extension
@pytest.mark.parametrize("slots", [(), ("int", "is_safe")])
def test_atoms_are_left_to_python_if_uuid_has_other_internals(monkeypatch, caplog, slots):
    other = type("UUID", (), {"__slots__": slots, "__new__": lambda _, **given: uuid.UUID(**given)})
    monkeypatch.setattr(native_format, "uuid", SimpleNamespace(UUID=other, SafeUUID=uuid.SafeUUID))
    native, value = values._in_c(), [uuid.UUID(int=5), datetime(2020, 1, 2, tzinfo=UTC)]
    assert "UUIDs has failed its self-check" in caplog.text
    assert native.decode(native.encode(value, None)[0]) == value


def test_models_are_stored_as_for_pickle_if_pydantic_has_other_slots(each_encoder, monkeypatch, caplog):
    def release(**fields):
        return register(pydantic.create_model("Order", number=(int, 0), note=(str, ""), **fields))

    monkeypatch.setattr(pydantic_models, "_private_attributes", lambda kind: kind.__renamed__)
    order = release()(number=7)
    stored = encode(order)
    assert decode(stored) == order
    assert decode(stored).model_dump(exclude_unset=True) == {"number": 7}
    release(paid=(bool, False))
    with pytest.raises(EncodeError, match="other fields"):
        decode(stored)
    assert caplog.text.count("pydantic's models has failed its self-check") == 1
