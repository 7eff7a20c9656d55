"""While a source is down, callers get the stale result at once, and one of them asks it now and then."""

from contextlib import nullcontext

import pytest
import trio

from crdtcache import MISSING, ConfigError, Node
from crdtcache.testing import FakeClock


class Source:
    def __init__(self, **options):
        self.clock, self.errors, self.asked = FakeClock(), {}, []
        self.cache = Node(clock=self.clock)
        self.load = self.cache.cached(key="{key}", ttl=1, stale_ttl="1h", **options)(self.ask)
        for key in range(20):
            self.load(key)
        self.clock.tick(2)
        self.asked.clear()

    def ask(self, key):
        self.asked.append(key)
        if key in self.errors:
            raise self.errors[key]
        return "value"


@pytest.mark.parametrize("options", [{"cache_if": bool}, {"ttl": lambda row: 1 if row else 0}])
def test_a_not_found_that_is_not_stored_ends_the_old_result(options):
    cache, rows = Node(clock=(clock := FakeClock())), ["admin"]
    role = cache.cached(**{"ttl": 1, **options}, stale_ttl="1h", stale_on=IndexError)(lambda user: rows[0] or None)
    assert role("ada") == "admin"
    clock.tick(2)
    rows[0] = ""
    assert role("ada") is None
    rows.clear()
    with pytest.raises(IndexError):
        role("ada")


def test_the_pause_grows_and_ends_with_the_outage():
    source, tries = Source(), []
    source.errors[0] = TimeoutError()
    for second in range(100):
        assert source.load(0) == source.load(0) == "value"
        tries += [second] * len(source.asked)
        source.asked.clear()
        source.clock.tick(1)
    assert tries == [0, 1, 3, 7, 15, 31, 61, 91]
    source.errors.clear()
    source.clock.tick(30)
    source.load(0)
    source.errors[0] = TimeoutError()
    for _ in range(2):
        source.clock.tick(1.5)
        source.load(0)
    assert source.asked == [0, 0, 0]


def test_an_outage_costs_a_few_waits_for_all_keys_together():
    source = Source()
    source.errors.update(dict.fromkeys(range(20), TimeoutError()))
    assert [source.load(key) for key in range(20)] == ["value"] * 20
    assert source.asked == [0, 1, 2]
    with pytest.raises(TimeoutError):
        source.load.refresh(5)
    source.errors.clear()
    source.clock.tick(1)
    source.asked.clear()
    assert [source.load(key) for key in range(20)] == ["value"] * 20
    assert source.asked == list(range(20))


def test_one_key_that_fails_stops_no_other():
    source = Source()
    source.errors[0] = TimeoutError()
    for key in (0, 1, 0, 2, 0, 3):
        source.load(key)
    assert source.asked == [0, 1, 2, 3]


@pytest.mark.parametrize("error", [PermissionError(), ExceptionGroup("", [TimeoutError(), KeyError()])])
def test_another_error_passes_and_removes_the_result(error):
    source = Source(stale_on=(TimeoutError, ConnectionError))
    source.errors.update({0: ExceptionGroup("", [ConnectionResetError()]), 1: error})
    assert source.load(0) == "value"
    with pytest.raises(type(error)):
        source.load(1)
    assert (source.load.peek(0), source.load.peek(1)) == ("value", MISSING)


def test_get_or_set_in_an_event_loop():
    source = Source()
    source.errors[0] = TimeoutError()

    async def main():
        for _ in range(5):
            found = await source.cache.aget_or_set("0", lambda: source.ask(0), 1, stale_ttl="1h", stale_on=OSError)
            assert found == "value"

    trio.run(main)
    assert source.asked == [0]


def with_fields(name, *arguments, **fields):
    return type(name, (Exception,), fields)(*arguments)


@pytest.mark.parametrize(
    ("error", "is_outage"),
    [
        (OSError("Multiple exceptions"), True),
        (EOFError(), True),
        (with_fields("InternalClientError"), True),
        (RuntimeError(ConnectionResetError()), True),
        (with_fields("Failed", sqlstate="53300"), True),
        (with_fields("Failed", http_status=429), True),
        (with_fields("Failed", response={"ResponseMetadata": {"HTTPStatusCode": 503}}), True),
        (with_fields("Failed", response={"Error": {"Code": "Throttling"}}), True),
        (with_fields("Failed", "too many 503 error responses"), True),
        (with_fields("Failed", "too many 403 error responses"), False),
        (with_fields("Failed", sqlstate="42501"), False),
        (with_fields("Failed", TimeoutError(), status=404), False),
        (with_fields("Forbidden", TimeoutError()), False),
        (with_fields("OperationalError", 2013, "Lost connection"), True),
        (with_fields("OperationalError", 1142, "SELECT command denied"), False),
        (with_fields("OperationalError", "wrapped", orig=Exception(1644, "forbidden")), False),
        (with_fields("TransportError"), False),
        (FileNotFoundError(), False),
    ],
)
def test_an_outage_is_known_by_its_kind(error, is_outage):
    source = Source()
    source.errors[0] = error
    with nullcontext() if is_outage else pytest.raises(type(error)):
        assert source.load(0) == "value"
    assert source.load.peek(0) == ("value" if is_outage else MISSING)


@pytest.mark.parametrize("errors", [TimeoutError(), "TimeoutError", (KeyboardInterrupt,)])
def test_stale_on_takes_classes_of_exceptions(errors):
    with pytest.raises(ConfigError, match="stale_on="):
        Source(stale_on=errors)


@pytest.mark.parametrize(("error", "is_named"), [(ZeroDivisionError(), True), (PermissionError(), False)])
def test_a_condition_names_an_unknown_error_that_has_ended_a_result(error, is_named):
    source = Source()
    source.errors[0] = error
    with pytest.raises(type(error)):
        source.load(0)
    shown = str(source.cache.status())
    assert (type(error).__name__ in shown, "stale_on=" in shown) == (is_named, is_named)


def test_a_refusal_of_an_explicit_refresh_ends_the_result():
    source = Source()
    source.errors[0] = PermissionError()
    with pytest.raises(PermissionError):
        source.load.refresh(0)
    assert source.load.peek(0) is MISSING
