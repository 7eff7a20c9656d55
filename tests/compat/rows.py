"""Rows of the disk that use every column in each of its forms. As a program, it prints their bytes in hex."""

from typing import NamedTuple

from crdtcache.core.entry import Packed
from crdtcache.core.map.checkpoint import Accounted
from crdtcache.storage.change_log.disk_format import encode_accounted, encode_changes


class Frontier(NamedTuple):
    """An entry of the version vector. Releases up to 0.4.0 read its fields by name."""

    origin: int
    last: int
    now: int


T = 0x0194_1F29_7C00_0000
A, B = 0xA1A2_A3A4_A5A6_A7A8, 0xB1

# An entry is (stamp, origin, touch, toucher, expiry, as of, state, value). States are numbers here, as on disk.
CHANGES = {
    "nothing": [],
    "forgotten": [("a", None), ((1, b"b"), None)],
    "plain": [("a", (T, A, T, A, 0, T, 0, "é")), (2, (T + 1, A, T + 1, A, 0, T + 1, 0, 1.5))],
    "encoded": [("a", (T, A, T, A, 0, T, 0, Packed(b"\x01\x90")))],
    "mixed": [
        ("bytes", (T, A, T, A, 0, T, 0, b"\x01\x90")),
        ("encoded", (T + 1, B, T + 1, B, 4_000_000_000_000, T + 1, 0, Packed(b"\x01\x90"))),
        ("touched", (T + 2, A, T + 20, B, 4_000_000_000_001, T + 2, 0, None)),
        ("loaded", (T + 30, A, T + 30, A, 0, T + 3, 0, True)),
        ("evicted", (T + 4, A, T + 4, A, 0, T + 4, 1, None)),
        ("evicted number", (T + 5, A, T + 5, A, 0, T + 5, 1, 12)),
        ("large", (T + 6, A, T + 6, A, 0, T + 6, 1, (40_000, 0xC0FFEE))),
        ("deleted", (T + 7, B, T + 7, B, 0, T + 7, 2, (T, A))),
        ("expired", (T + 8, A, T + 8, A, 1_700_000_000_000, T + 8, 2, None)),
        ("loading", (T + 9, A, T + 9, A, 4_000_000_000_002, T + 1, 3, None)),
        ("count", (T + 10, B, T + 10, B, 0, T + 10, 4, b"\x92\x01\x02")),
        ("forgotten", None),
    ],
    "writers": [(n, (T, n, T, n, 0, T, 0, 0)) for n in range(1, 257)],
}
CONTEXT = Accounted(
    T + 30, (T - 1, B), T - 2, [Frontier(A, T + 9, T + 30), Frontier(B, T + 1, T + 2)], [(T + 7, B)], isolated=True
)

if __name__ == "__main__":
    for name, changes in CHANGES.items():
        print(name, encode_changes(changes).hex())
    print("context", encode_accounted(CONTEXT).hex())
