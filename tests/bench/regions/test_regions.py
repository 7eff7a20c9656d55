"""The parts of the section `regions` that need no processes."""

import gzip
import struct
from xml.etree import ElementTree as ET

import pytest

from tests.bench.measure import OURS, Figure
from tests.bench.regions import compare, names
from tests.bench.regions.report import cells_of, chart, table
from tests.bench.regions.traffic import ROWS, Request, plan_of, read_trace


def test_a_trace_is_the_same_as_numbers_and_as_lines(tmp_path):
    keys = [4_000_000_000 - number % 900 for number in range(27_000)]
    (tmp_path / "shop.bin.gz").write_bytes(gzip.compress(struct.pack(f">{len(keys)}I", *keys)))
    (tmp_path / "shop.txt").write_text("".join(f"/products/{key} \r\n\n" for key in keys))
    trace = read_trace(tmp_path / "shop.txt")
    assert trace == read_trace(tmp_path / "shop.bin.gz")
    assert len(set(trace)) == 900


def test_a_trace_without_repeats_fits_the_database(tmp_path):
    (tmp_path / "scan").write_text("\n".join(map(str, range(50_000))))
    plan = plan_of(read_trace(tmp_path / "scan"), seconds=40)
    assert max(request.row for phase in plan for request in phase) < ROWS


@pytest.mark.parametrize(
    ("name", "data", "message"),
    [("a.txt", b"1\n2\n", "has 2 requests"), ("a.bin", b"123", "is no trace"), ("a.gz", b"text", "is no trace")],
)
def test_a_bad_trace_is_named(tmp_path, name, data, message):
    (tmp_path / name).write_bytes(data)
    with pytest.raises(ValueError, match=f"{name} {message}"):
        read_trace(tmp_path / name)


def test_only_a_read_that_begins_after_a_change_is_stale():
    pytest.importorskip("redis")
    pytest.importorskip("psutil")
    from tests.bench.regions.phases import stale_reads
    from tests.bench.regions.sites import Done

    reads = [
        Done(Request(0, 0, "read", 7, 0), began, 1, version, None) for began, version in ((9, 0), (12, 0), (12, 1))
    ]
    assert stale_reads(reads, {(7, 1): 10}) == [(7, 2)]


def test_the_table_has_the_median_of_the_runs():
    other = Figure("fill", "ms", "redis", 1, 1, 1)
    runs = [
        [other, *compare({OURS: {names.MEAN: (ours, "ms")}, names.REPLICAS: {names.MEAN: (theirs, "ms")}}, OURS)]
        for ours, theirs in ((12.34, 0), (99, 30), (11, 25))
    ]
    assert list(table(cells_of(runs)))[1:] == ["| read, mean | 12.3 | 25 |"]


def test_the_bars_of_the_chart_have_one_scale():
    row = {OURS: 10, names.NO_DISK: 20, names.TUNED: 30, names.REPLICAS: 50, names.STOCK: 160}
    picture = ET.fromstring(chart({names.in_region(names.PAGE, region): row for region in names.REGIONS}))
    widths = [int(each.get("width")) for each in picture if each.get("class")]
    assert widths == [10, 20, 30, 50, 160] * 3
