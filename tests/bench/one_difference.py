"""The bytes that make two replicas equal after one missed write: `python -m tests.bench.one_difference [KEYS]`.

It counts in memory, so each run gives the same figures. It also runs in a checkout of 0.11.0.
"""

import argparse

import crdtcache
from tests.protocol.repairs import equal_pair, repair


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("keys", type=int, nargs="?", default=100_000)
    keys = parser.parse_args().keys
    if keys < 1:
        parser.error("keys must be positive")
    for way, by_digest in [("from the log", False), ("by the digest", True)]:
        done = repair(equal_pair(keys), 1, by_digest=by_digest)
        print(f"{crdtcache.__version__}, one difference among {keys:,} keys, {way}: {done.bytes:,} bytes", flush=True)


if __name__ == "__main__":
    main()
