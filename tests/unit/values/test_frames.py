"""Frames of pandas and polars keep their dtypes, index, time zones and missing values. Needs the extra `test-data`."""

import datetime as dt
import sys
from decimal import Decimal
from zoneinfo import ZoneInfo

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtcache.errors import EncodeError
from crdtcache.values.format import decode, encode
from tests.extras import needed

pd, pl, pa = needed("pandas"), needed("polars"), needed("pyarrow")
polars_testing = needed("polars.testing")

pytestmark = pytest.mark.slow
fewer = settings(max_examples=settings().max_examples // 2)

ZONES = st.sampled_from(
    [ZoneInfo("Europe/Berlin"), ZoneInfo("Australia/Lord_Howe"), dt.UTC, dt.timezone(dt.timedelta(hours=-3.5))]
)
UNITS = st.sampled_from(["s", "ms", "us", "ns"])
SMALL = st.integers(-100, 100)
TICKS = st.integers(-(2**32), 2**32)
LABELS = st.none() | st.text("ab", max_size=1) | st.integers(0, 2)


def again(value):
    return decode(encode(value))


def columns(rows):
    """Series of `rows` items, of every family of dtypes."""

    def of(items, dtype):
        return st.lists(items, min_size=rows, max_size=rows).map(lambda found: pd.Series(found, dtype=dtype))

    def times(kind):
        ticks = st.lists(TICKS | st.just(-(2**63)), min_size=rows, max_size=rows)
        return st.builds(lambda found, unit: pd.Series(np.array(found, "i8").view(f"{kind}8[{unit}]")), ticks, UNITS)

    text = st.none() | st.text(max_size=3)
    mixed = st.none() | SMALL | st.just(np.nan) | st.just(pd.NA) | st.text(max_size=2) | st.lists(SMALL, max_size=2)
    return st.one_of(
        *(of(SMALL, dtype) for dtype in ("int8", "int64", "complex128", object)),
        of(st.integers(0, 2**64 - 1), "uint64"),
        of(st.floats(width=32), "float32"),
        of(st.floats(), "float64"),
        of(st.booleans(), bool),
        of(st.none() | st.booleans(), "boolean"),
        *(of(st.none() | SMALL, dtype) for dtype in ("Int16", "Float64", "int32[pyarrow]")),
        *(of(text, dtype) for dtype in (object, "str", "string[python]", "string[pyarrow]", "category")),
        of(text, pd.ArrowDtype(pa.string())),
        of(mixed | st.just(Decimal("1.10")) | st.dates(), object),
        of(st.sampled_from(["low", "high", None]), pd.CategoricalDtype(["low", "unused", "high"], ordered=True)),
        of(SMALL, "float64").map(lambda series: pd.cut(series, [-50, 0, 50])),
        of(st.none() | st.dates(dt.date(1900, 1, 1), dt.date(2100, 1, 1)), "period[M]"),
        times("M"),
        times("m"),
        st.builds(lambda series, zone: series.dt.tz_localize("UTC").dt.tz_convert(zone), times("M"), ZONES),
    )


def indexes(rows):
    def flat(series, name):
        return pd.Index(series.array, dtype=series.dtype, name=name)

    hashable = columns(rows).filter(lambda series: series.dtype != object and series.dtype.kind != "c")
    return st.one_of(
        st.builds(lambda start, name: pd.RangeIndex(start, start + 2 * rows, 2, name=name), SMALL, LABELS),
        st.builds(flat, columns(rows), LABELS),
        st.lists(hashable, min_size=2, max_size=2).map(
            lambda levels: pd.MultiIndex.from_arrays(levels, names=["a", 1])
        ),
        st.builds(
            lambda step, zone, unit: pd.date_range("2026-03-28", periods=rows, freq=step, tz=zone, unit=unit),
            st.sampled_from(["h", "D", "B", "ME", "W-WED"]),
            st.none() | ZONES,
            UNITS,
        ),
    )


@st.composite
def frames(draw):
    rows = draw(st.integers(0, 4))
    parts = draw(st.lists(columns(rows), max_size=5))
    frame = pd.DataFrame(dict(enumerate(parts)), index=range(rows))
    frame.index, frame.columns = draw(indexes(rows)), draw(indexes(len(parts)))
    frame.attrs = draw(st.dictionaries(st.just("unit"), st.text(max_size=2)))
    return frame


@fewer
@given(frames(), st.sampled_from([0, 32]))
def test_a_frame_of_pandas_comes_back_equal(frame, wide):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("crdtcache.values.libraries.pandas_frames._WIDE", wide)
        found = again(frame)
    pd.testing.assert_frame_equal(found, frame, check_exact=True, check_index_type=True, check_column_type=True)
    assert (found.attrs, repr(list(found.dtypes))) == (frame.attrs, repr(list(frame.dtypes)))
    for (_, ours), (_, theirs) in zip(found.items(), frame.items(), strict=True):
        assert repr(ours.tolist()) == repr(theirs.tolist())  # tells None, NaN and NA apart


def test_a_wide_frame_is_read_as_one_block_that_can_be_changed():
    frame = pd.DataFrame(np.arange(6_000.0).reshape(3, 2_000))
    stored = encode(frame)
    found = decode(stored)
    assert (found._mgr.nblocks, len(stored) < frame.size * 10) == (1, True)
    found.iloc[0, 0] = -1.0
    pd.testing.assert_frame_equal(decode(stored), frame)


@fewer
@given(st.integers(1, 4).flatmap(lambda rows: st.tuples(columns(rows), indexes(rows))), LABELS)
def test_a_series_comes_back_equal_and_can_be_changed(parts, name):
    series = parts[0].set_axis(parts[1]).rename(name)
    found = again(series)
    pd.testing.assert_series_equal(found, series, check_exact=True, check_index_type=True)
    found.array[0] = found.array[-1]
    pd.testing.assert_extension_array_equal(again(series.array), series.array)


@fewer
@given(st.lists(columns(1), max_size=5))
def test_the_dtypes_of_a_frame_come_back_equal(parts):
    dtypes = pd.DataFrame(dict(enumerate(parts))).dtypes
    assert again(dtypes).to_dict() == again(dtypes.to_dict()) == dtypes.to_dict()
    assert repr(list(again(dtypes))) == repr(list(dtypes))


@pytest.mark.parametrize(
    "dtype",
    [
        *map(np.dtype, ["U", "S3", "V", ">i4", "M8", "(2,3)f4", [("a", "O"), ("b", "U2", (2,))]]),
        pd.CategoricalDtype(),
        pd.IntervalDtype("int64", "left"),
        pd.SparseDtype("int64", 7),
        pl.Schema({"a": pl.List(pl.Int8), "b": pl.Enum(["x"])}),
        pl.DataFrame({"a": [1], "b": [dt.datetime(2026, 1, 1, tzinfo=dt.UTC)], "c": [None]}).dtypes,
    ],
    ids=repr,
)
def test_a_dtype_by_itself(dtype):
    found = again(dtype)
    assert (type(found), repr(found), found) == (type(dtype), repr(dtype), dtype)


def test_results_of_everyday_work():
    sales = pd.DataFrame({"shop": list("aab"), "day": pd.to_datetime(["2026-01-01"] * 3), "sum": [1.5, None, 3]})
    for frame in (
        sales.groupby(["shop", "day"]).agg({"sum": ["min", "max"]}),
        sales.pivot_table(index="day", columns="shop", values="sum"),
        sales.describe(),
        sales.set_index("day").tz_localize("dateutil/Europe/Paris"),
        sales.astype({"sum": "Sparse[float]"}),
        pd.concat([sales, sales.iloc[1:]]).convert_dtypes(dtype_backend="pyarrow"),
        pd.DataFrame(),
    ):
        pd.testing.assert_frame_equal(again(frame), frame, check_exact=True)
    assert repr(again(sales.to_dict("records"))) == repr(sales.to_dict("records"))


@pytest.mark.parametrize(
    "scalar",
    [
        pd.Timestamp("2026-10-25 00:30:00.000000001", tz="UTC").tz_convert("Europe/Berlin"),
        pd.Timestamp("2026-10-25 01:30", tz="UTC").tz_convert("Europe/Berlin"),
        pd.Timestamp("1500-01-01").as_unit("s"),
        pd.Timedelta(1, "ns"),
        pd.Period("2026Q1", "Q-MAR"),
        pd.Interval(0, 1.5, "left"),
        pd.NaT,
        pd.NA,
    ],
    ids=repr,
)
def test_scalars_of_pandas(scalar):
    found = again(scalar)
    assert (type(found), repr(found)) == (type(scalar), repr(scalar))
    assert getattr(found, "unit", None) == getattr(scalar, "unit", None)


def test_without_pyarrow_the_error_says_what_to_install(monkeypatch):
    frame = pd.DataFrame({"a": [1]})
    monkeypatch.delitem(sys.modules, "pyarrow")
    with pytest.raises(EncodeError, match="pip install pyarrow"):
        encode(frame)


def test_objects_without_an_encoding_and_subclasses_are_refused():
    subclass = type("Geo", (pd.DataFrame,), {})
    for value in (
        pd.DataFrame({"a": [object()]}),
        subclass(),
        pl.Series([object()]),
        pl.LazyFrame(),
        pd.IntervalDtype(),
        pl.Unknown(),
    ):
        with pytest.raises(EncodeError):
            encode(value)


POLARS = [
    (pl.Int8, SMALL),
    (pl.Float64, st.floats()),
    (pl.String, st.text()),
    (pl.Binary, st.binary()),
    (pl.Categorical, st.text("abc", max_size=1)),
    (pl.Enum(["low", "high"]), st.sampled_from(["low", "high"])),
    (pl.Date, st.dates()),
    (pl.Datetime("ns", "Asia/Kathmandu"), TICKS),
    (pl.Duration("ms"), TICKS),
    (pl.Decimal(10, 2), SMALL.map(lambda cents: Decimal(cents) / 100)),
    (pl.List(pl.Int64), st.lists(st.none() | SMALL, max_size=2)),
    (pl.Struct({"a": pl.Int64}), st.fixed_dictionaries({"a": SMALL})),
]


@given(st.data(), st.integers(0, 4), st.lists(st.sampled_from(POLARS), min_size=1, max_size=5))
def test_a_frame_of_polars_and_a_table_of_arrow_come_back_equal(data, rows, kinds):
    frame = pl.DataFrame(
        pl.Series(str(number), data.draw(st.lists(st.none() | items, min_size=rows, max_size=rows)), dtype)
        for number, (dtype, items) in enumerate(kinds)
    )
    polars_testing.assert_frame_equal(again(frame), frame, check_exact=True)
    polars_testing.assert_series_equal(again(frame["0"].alias("")), frame["0"].alias(""), check_exact=True)
    table = again(frame.to_arrow())
    assert table.schema == frame.to_arrow().schema
    polars_testing.assert_frame_equal(pl.from_arrow(table), frame, check_exact=True)


@pytest.mark.parametrize("library", [pd, pl], ids=["pandas", "polars"])
def test_a_stream_that_is_damaged_is_a_miss(library):
    stored = encode(library.DataFrame({"a": ["text"] * 50}))
    start = stored.index(b"\xff\xff\xff\xff")
    with pytest.raises(EncodeError):
        decode(type(stored)(stored[: start + 8] + b"\xf8\xff\x00\x00" + stored[start + 12 :]))
