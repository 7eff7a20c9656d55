"""The extension reads and writes a value log as the Python code does, whatever its damage.

FUZZ_SEEDS=5000 makes a long run.
"""

import os
import random
import shutil
from contextlib import closing
from types import SimpleNamespace

import msgpack
import pytest
from xxhash import xxh3_64_digest

from crdtcache import Node, native
from crdtcache.core import value_bytes
from crdtcache.core.entry import DEAD, GHOST, STATE, VALUE, Packed, live_entry
from crdtcache.core.map import checkpoint
from crdtcache.core.table import budget, new_table
from crdtcache.core.table.table import Table
from crdtcache.node import assembly_of
from crdtcache.storage.node_parts import NodeParts
from crdtcache.storage.value_log import bulk_reader
from crdtcache.storage.value_log.bulk_reader import BulkReader
from crdtcache.storage.value_log.log import ValueLog
from crdtcache.storage.value_log.segment_file import SLOT, Segment, id_of, key_id, segments_in
from crdtcache.storage.value_log.value_cleaner import Cleaner
from tests.tables import needs_native

pytestmark = needs_native

SEEDS = int(os.environ.get("FUZZ_SEEDS", "150"))
USUAL_KEYS = ["", "a", "ü" * 40, "k" * 300, b"", b"\xff" * 300, 0, -33, 2**64 - 1, -(2**63), (), ("a", (1, b"b"))]
KEYS = [*USUAL_KEYS, "k" * 5_000, tuple(range(200)), *[f"row:{number}" for number in range(30)]]
USUAL_VALUES = ["", "text" * 30, "ü", "ü" * 50, "€" * 200, b"", b"\0" * 700, Packed(b"\x01\x90" * 60)]
VALUES = [*USUAL_VALUES, None, True, 7, 1.5, b"large" * 2_000]
BYTES = [0, 1, 2, 3, 4, 0x1D, 0x7F, 0x80, 0xA1, 0xBF, 0xC0, 0xD9, 0xDA, 0xDB, 0xFF]
HEADER_BYTES = 16


def written(folder, pairs):
    """Write `pairs` into segments of 16 kB, and return their ghosts."""
    with closing(ValueLog(folder, 0)) as log:
        log.add(pairs)
    return [(key, (*entry[:STATE], GHOST, None)) for key, entry in pairs]


def slots_of(path):
    with closing(Segment(path, os.O_RDONLY)) as segment:
        return list(SLOT.iter_unpack(segment.read_slots()))


def change_a_byte(rng, data, start, end):
    if start < min(end, len(data)):
        at = rng.randrange(start, min(end, len(data)))
        data[at] = rng.choice([rng.choice(BYTES), data[at] ^ 1 << rng.randrange(8)])


def damage(rng, path):
    """Some of the damage gets a right checksum, so that it reaches the code behind that check."""
    slots = slots_of(path)
    data = bytearray(path.read_bytes())
    for _ in range(rng.choice([1, 2, 8]) if slots else 0):
        number = rng.randrange(len(slots))
        record_id, offset, size = slots[number]
        slot_at = HEADER_BYTES + number * SLOT.size
        kind = rng.choice(["byte", "slot", "other record", "fields", "fields", "content", "shorter", "cut"])
        if kind == "byte":
            change_a_byte(rng, data, 0, rng.choice([HEADER_BYTES, len(data), len(data)]))
        elif kind == "slot":
            change_a_byte(rng, data, slot_at, slot_at + SLOT.size)
        elif kind == "other record":
            data[slot_at : slot_at + SLOT.size] = SLOT.pack(record_id, *rng.choice(slots)[1:])
        elif kind == "cut":
            del data[offset + rng.randrange(size + 1) :]
        else:
            if kind == "shorter":
                size = rng.randrange(min(size, 45) + 1)
                data[slot_at : slot_at + SLOT.size] = SLOT.pack(record_id, offset, size)
            else:
                change_a_byte(rng, data, offset + (23 if kind == "fields" else 29), offset + min(size, 45))
            data[offset : offset + 8] = xxh3_64_digest(bytes(data[offset + 8 : offset + size]))
    path.write_bytes(data)


def read_all(reader, ghosts):
    """The result for each ghost, in a form that tells `Packed` from `bytes`, and lets a NaN equal itself."""
    keys, entries = map(list, zip(*ghosts, strict=True))
    found = []
    while len(found) < len(keys):
        some = reader.read(keys[len(found) :], entries[len(found) :])
        assert some
        found += some
    return [entry and described(entry) for entry in found]


def described(entry):
    return entry[:VALUE], type(entry[VALUE]), msgpack.packb(entry[VALUE])


def outcome(folder, ghosts, max_value_bytes):
    with closing(ValueLog(folder, 0, 1, writes=False)) as log:
        index = list(log.index.buckets), log.index.count
        found = read_all(BulkReader(log, max_value_bytes), ghosts)
        log.apply_notes()
        return index, found, log.damaged, [(each.held_bytes, each.is_damaged) for each in log.segments.values()]


def test_both_readers_find_the_same_values_and_the_same_damage(tmp_path, monkeypatch):
    monkeypatch.setattr("crdtcache.process.files.sync_file", lambda _: None)
    monkeypatch.setattr("crdtcache.storage.value_log.log.sync_folder", lambda _: None)
    damaged = values = 0
    for seed in range(SEEDS):
        rng = random.Random(seed)
        stamps = rng.sample(range(1, 1 << 62), rng.choice([1, 10, 80]))
        pairs = [(rng.choice(KEYS), live_entry(stamp, rng.getrandbits(64), 0, rng.choice(VALUES))) for stamp in stamps]
        ghosts = written(tmp_path, pairs)
        ghosts += [("absent", None), ("unknown", ghosts[0][1]), pairs[0], ("dead", (*pairs[0][1][:STATE], DEAD, None))]
        ghosts = rng.choice([ghosts, ghosts[::-1], rng.choices(ghosts, k=len(ghosts))])
        for path in segments_in(tmp_path / "values"):
            if rng.random() < 0.7:
                damage(rng, path)
        # The sanitizer notices a read beyond a record only at the end of a portion, so some portions are small.
        monkeypatch.setattr(bulk_reader, "PORTION_BYTES", rng.choice([200, 1_000, 100_000]))
        monkeypatch.setattr(BulkReader, "_is_cold", lambda *_, is_cold=seed % 3 == 0: is_cold)
        limit = rng.choice([500, 1 << 20, 1 << 20])
        ours = outcome(tmp_path, ghosts, limit)
        with monkeypatch.context() as patch:
            patch.setattr(native, "extension", None)
            assert ours == outcome(tmp_path, ghosts, limit), seed
        values += sum(map(bool, ours[1]))
        damaged += ours[2]
        shutil.rmtree(tmp_path / "values")
    assert values > 10 * SEEDS
    assert damaged > SEEDS / 2


def test_usual_records_need_no_python(tmp_path, monkeypatch):
    pairs = [(key, value) for key in USUAL_KEYS for value in [*USUAL_VALUES, "ü" * 40_000]]
    pairs = [(key, live_entry(stamp, 7, 0, value)) for stamp, (key, value) in enumerate(pairs, 1)]
    ghosts = written(tmp_path, pairs)
    monkeypatch.delattr(ValueLog, "read")
    with closing(ValueLog(tmp_path, 0)) as log:
        assert read_all(BulkReader(log, 1 << 20), ghosts) == [described(entry) for _, entry in pairs]


def use(node, rng):
    for _ in range(1_500):
        key = f"{rng.choice('abc')}:{rng.randrange(400)}"
        action = rng.random()
        if action < 0.7:
            node.set(key, rng.choice(["small", "x" * 300, b"y" * 900, ["ü" * 99]]), rng.choice([None, 3_600]))
        elif action < 0.9:
            node.fetch(key)
        elif action < 0.997:
            node.delete(key)
        else:
            node.namespace("a").clear()


def restored(folder, copy, **settings):
    with Node(listen=None, control=False, path=shutil.copytree(folder, copy), **settings) as node:
        assembly = assembly_of(node)
        with assembly.state.lock:
            table = assembly.state.table
            order = [(key, table.is_used(key)) for key in table.recent()]
            # The overhead has the index of prefixes, which a clear makes the node build in the background.
            size = table.budget.bytes - table.budget.overhead
            return dict(table.entries), order, size, table.digest.root()


@pytest.mark.parametrize("policy", ["lru", "sieve"])
@pytest.mark.parametrize("limit", [{"maxsize": 5_000}, {"maxsize": 300}, {"max_bytes": 350_000}], ids=str)
def test_a_restart_in_bulk_leaves_the_table_as_one_value_by_value_does(tmp_path, monkeypatch, policy, limit):
    with Node(listen=None, control=False, path=tmp_path / "saved", maxsize=600, policy=policy) as node:
        use(node, random.Random(policy))
    monkeypatch.setattr(bulk_reader, "PORTION_BYTES", 1 << 22)  # so that both readers make the same portions
    in_bulk = restored(tmp_path / "saved", tmp_path / "bulk", policy=policy, **limit)
    monkeypatch.setattr(BulkReader, "_read_natively", BulkReader._read_singly)
    monkeypatch.setattr(checkpoint, "fill_ghosts", lambda *_: False)
    assert in_bulk == restored(tmp_path / "saved", tmp_path / "singly", policy=policy, **limit)
    assert len(in_bulk[1]) >= 200


def random_writes(rng):
    values = [*VALUES, "x" * 70_000]
    return [(key, live_entry(64 * rng.randint(1, 3), 2**64 - 1, 0, rng.choice(values))) for key in rng.sample(KEYS, 30)]


@pytest.mark.parametrize("seed", range(3))
def test_both_write_the_same_files_and_the_same_index(seed, tmp_path, monkeypatch):
    def outcome(folder):
        folder.mkdir()
        rng = random.Random(seed)
        with closing(ValueLog(folder, 0)) as log:
            found = []
            for _ in range(3):
                log.add(random_writes(rng))
                found += [(log.has(key, entry), log.note_use(key, entry)) for key, entry in random_writes(rng)]
                log.apply_notes()
            assert any(log.index.uses())
            files = [segment.path.read_bytes()[HEADER_BYTES:] for segment in log.segments.values()]
            return found, log.index.buckets, files

    in_c = outcome(tmp_path / "c")
    monkeypatch.setattr(native, "extension", None)
    assert outcome(tmp_path / "python") == in_c


def test_only_changes_that_outdate_no_record_are_skipped(tmp_path):
    rng = random.Random(1)
    with closing(ValueLog(tmp_path, 0)) as log:
        saved = random_writes(rng)
        log.add(saved)
        changes = [*saved, *random_writes(rng), *dict.fromkeys(KEYS).items()]
        changes += [(key, (*entry[:STATE], state, None)) for key, entry in saved for state in (GHOST, DEAD)]
        for key, entry in changes:
            needed = id_of(key, entry) if entry and entry[STATE] != DEAD else None
            outdates = bool(log.index.versions(key_id(key), but=needed))
            is_left_to_python = len(repr(key)) > 800 and key not in USUAL_KEYS
            assert any(log.index.outdating([(key, entry)])) == (outdates or is_left_to_python)


def test_both_retire_the_same_records(tmp_path, monkeypatch):
    def outcome(folder):
        folder.mkdir()
        rng = random.Random(1)
        entries = {}
        with closing(ValueLog(folder, 0)) as log:
            cleaner = Cleaner(
                log, NodeParts(SimpleNamespace(table=SimpleNamespace(entries=entries)), None, None, None), 0, None
            )
            for _ in range(6):
                saved = dict(random_writes(rng))
                later = random_writes(rng)[:5]
                log.add([*saved.items(), *later])
                saved |= dict.fromkeys(rng.sample(KEYS, 8))
                entries |= saved | dict(later)
                cleaner.retire(saved)
            assert log.held_bytes < log.size / 2
            return log.index.buckets, log.index.count, [segment.held_bytes for segment in log.segments.values()]

    in_c = outcome(tmp_path / "c")
    monkeypatch.setattr(native, "extension", None)
    assert outcome(tmp_path / "python") == in_c


def test_both_tables_find_the_same_untouched_keys():
    rng = random.Random(1)
    table = new_table(None, None, seed=1)
    for key in KEYS[::2]:
        table.replace(key, (64, 7, rng.choice([64, 128, 192]), 7, 0, 64, rng.randrange(4), None), None)
    table.expect(KEYS)
    assert table.untouched_since(KEYS, 128) == Table.untouched_since(table, KEYS, 128) != []


def test_both_measure_the_same_sizes():
    stored = [*KEYS, *VALUES, (2**64 - 1, 5)]
    assert list(map(native.compiled.wire_size, stored)) == list(map(value_bytes._wire_size, stored))
    assert list(map(native.compiled.weight, stored)) == list(map(budget._weight, stored))
