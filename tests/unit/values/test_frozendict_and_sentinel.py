"""`frozendict` and `sentinel` as values, results, arguments and defaults."""

import uuid
from dataclasses import dataclass

import pytest

from crdtcache import EncodeError, Node, ValueTooLarge, register
from crdtcache.errors import ArgumentTypeError
from crdtcache.values import format as value_format

ANY = sentinel("ANY")
NAMESAKE = sentinel("ANY")


@register
@dataclass
class Plan:
    limits: object


class Prices(frozendict):
    pass


@pytest.fixture(params=["as installed", "in Python"])
def cache(request, monkeypatch):
    with Node(ttl="1h", listen=None, control=False) as node:
        if request.param == "in Python":
            monkeypatch.setattr(value_format, "native", None)
        yield node


def counting(cache, **options):
    runs = []

    @cache.cached(ignore=["runs"], **options)
    def run_number(given=ANY):
        runs.append(given)
        return len(runs)

    return run_number


VALUES = [
    frozendict(),
    frozendict(b=1, a=[frozendict(c=(2,))]),
    {frozendict(a=1): [frozendict(b=2)]},
    frozenset({frozendict(a=1)}),
    Plan({"free": frozendict(seats=1)}),
    ["\ud800", frozendict(a=1)],
    Plan(ANY),
]


@pytest.mark.parametrize("value", VALUES, ids=ascii)
def test_a_value_and_a_result_come_back_as_they_were(cache, value):
    cache["value"] = value
    assert cache["value"] == value
    assert repr(cache["value"]) == repr(value)
    cache.get_or_set("result", lambda: value)
    assert repr(cache.get_or_set("result", pytest.fail)) == repr(value)


def test_a_result_keeps_its_subclass_of_frozendict(cache):
    cache.get_or_set("prices", lambda: Prices(tea=3))
    hit = cache.get_or_set("prices", pytest.fail)
    assert (type(hit), hit) == (Prices, {"tea": 3})


def test_bad_frozendicts_are_refused(cache):
    with pytest.raises(EncodeError, match=r"value\['a'\] is a builtins.object"):
        cache["value"] = frozendict(a=object())
    cycle = []
    cycle.append(frozendict(a=cycle))
    with pytest.raises(EncodeError, match="contains itself"):
        cache["value"] = cycle
    with pytest.raises(ValueTooLarge):
        value_format.encode([frozendict(a="x" * 1_000)] * 1_000, 10_000)


def test_equal_frozendicts_share_a_result(cache):
    run_number = counting(cache)
    one, same, other = frozendict(a=1, z=2), frozendict(z=2, a=1), frozendict(m=1, n=2)
    given = [one, same, dict(one), other, {one, other}, {same, other}]
    assert [*map(run_number, given)] == [1, 1, 2, 3, 4, 4]


@pytest.mark.parametrize("options", [{}, {"key": "run:{given}"}])
def test_each_sentinel_has_its_own_result(cache, options):
    run_number = counting(cache, **options)
    given = [ANY, NAMESAKE, "ANY", "default", f"{__name__}:NAMESAKE", None]
    assert [*map(run_number, given * 2), run_number()] == [1, 2, 3, 4, 5, 6] * 2 + [1]


def test_a_sentinel_may_be_inside_an_argument(cache):
    assert [*map(counting(cache), [[ANY], [NAMESAKE], [ANY]])] == [1, 2, 1]


def test_a_local_sentinel_is_a_default_but_no_value(cache):
    for _ in range(2):
        unset = sentinel("unset")

        @cache.cached
        def is_given(owner=unset):
            return type(owner) is not sentinel

        assert (is_given(), is_given(None)) == (False, True)
    with pytest.raises(EncodeError, match="no variable of its module"):
        cache["value"] = unset


def test_two_local_sentinels_of_one_name_are_not_confused(cache):
    run_number = counting(cache)
    name = uuid.uuid4().hex
    assert run_number(sentinel(name)) == 1
    with pytest.raises(ArgumentTypeError, match="another sentinel"):
        run_number(sentinel(name))
