"""Damage is a miss: it ends no process, and it does not stop the saving."""

import os
import shutil
import sqlite3
import subprocess
import sys
import threading

import pytest

from crdtcache import Node
from crdtcache.storage.change_log.change_log_file import ChangeLogFile
from crdtcache.storage.sqlite_file import is_damage
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import eventually

pytestmark = pytest.mark.slow

_HEADER = [*range(15, 76), 92, 96, 100, 103, 105]  # all fields of SQLite's header, and that of the first page
_SCHEMA = range(4_096 - 90, 4_096, 6)  # the text that defines the table


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "log_save_s", 0.01)
    for retry in "log_retry_s", "values_retry_s":  # damage is repaired at once, not by the retry for a failing disk
        monkeypatch.setattr(TIMEOUTS, retry, 600)


def node(folder, **settings):
    return Node(path=folder, listen=None, control=False, **settings)


def damaged(intact, name, folder, place, bits):
    shutil.copytree(intact, folder)
    [file] = folder.glob(name)
    data = bytearray(file.read_bytes())
    data[place] ^= bits
    file.write_bytes(data)
    return folder


@pytest.mark.long
def test_no_damaged_byte_of_the_header_or_the_schema_stops_the_saving(tmp_path):
    with node(tmp_path / "intact") as cache:
        cache["old"] = 1
    kept = set()
    for place, bits in [*((place, 1) for place in _HEADER), *((place, 0x80) for place in _SCHEMA)]:
        folder = damaged(tmp_path / "intact", "cache.db", tmp_path / str(place), place, bits)
        with node(folder) as cache:
            cache["new"] = 2
            eventually(lambda: cache.status()["disk"] == "saving")
        with node(folder) as cache:
            assert "new" in cache, place
            kept |= {place} if "old" in cache else set()
    assert {18, 68, 71} <= kept  # the write version and the id of the cluster cost no entry


@pytest.mark.parametrize("place", [0, 8, 11, 18, 35, 36, -1])
def test_a_damaged_file_of_evicted_values_is_replaced(tmp_path, place):
    settings = {"maxsize": 2, "max_disk_bytes": 10**7}
    with node(tmp_path / "intact", **settings) as cache:
        cache.set_many(dict.fromkeys("abcd", "old"))
    with node(damaged(tmp_path / "intact", "values/*", tmp_path / "damaged", place, 0x41), **settings) as cache:

        def keeps_evicted_values():
            cache.set_many(dict.fromkeys("wxyz", "new"))
            return cache.fetch("w") == "new" and cache.status()["disk"] == "saving"

        assert {cache.fetch(key) for key in "abcd"} <= {"old", None}
        eventually(keeps_evicted_values)
    with node(tmp_path / "damaged", **settings) as cache:
        assert [cache.fetch(key) for key in "wxyz"] == ["new"] * 4
        assert not cache.status()["conditions"]


def test_a_disk_that_hangs_is_a_condition_until_it_answers(tmp_path, monkeypatch):
    answers, save = threading.Event(), ChangeLogFile.save
    monkeypatch.setattr(TIMEOUTS, "hung_disk_s", 0.3)
    monkeypatch.setattr(ChangeLogFile, "save", lambda *given, **named: answers.wait(60) and save(*given, **named))
    with node(tmp_path) as cache:
        cache["a"] = 1
        eventually(lambda: "the disk has not answered" in " ".join(cache.status()["conditions"]))
        answers.set()
        eventually(lambda: not cache.status()["conditions"])


def test_a_full_disk_is_no_damage():
    connection = sqlite3.connect(":memory:")
    connection.executescript("CREATE TABLE log (data); PRAGMA max_page_count = 2")
    with pytest.raises(sqlite3.OperationalError, match="full") as full:
        connection.execute("INSERT INTO log VALUES (zeroblob(100000))")
    connection.close()
    assert not is_damage(full.value)


_READER = """
import polars
from crdtcache import EncodeError
from crdtcache.values.format import decode, encode

columns = {"n": [1, 2, None], "s": ["a", "b" * 20, None], "l": [[1], [2, 3], []]}
frame = polars.DataFrame(columns).with_columns(c=polars.col("s").cast(polars.Categorical))
stored, misses = encode(frame), 0
assert decode(stored).equals(frame)
for place in range(stored.index(b"\\xff" * 4), len(stored)):
    data = bytearray(stored)
    data[place] ^= 0x40
    try:
        decode(type(stored)(data))
    except EncodeError:
        misses += 1
print(misses)
"""


def test_no_damaged_byte_of_a_polars_frame_aborts_the_reader():
    pytest.importorskip("polars")
    variables = {**os.environ, "POLARS_MAX_THREADS": "1", "RUST_BACKTRACE": "0"}
    done = subprocess.run([sys.executable, "-c", _READER], env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-500:]
    assert int(done.stdout) > 100
