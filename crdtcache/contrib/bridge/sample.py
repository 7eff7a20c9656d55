"""Compares a fresh sample of Redis's keys with crdtcache. The site's own reads never show the keys of idle users."""

import time
from collections import Counter
from collections.abc import Iterable
from typing import Final

from crdtcache.contrib.bridge import copying
from crdtcache.contrib.bridge.both import DualWriter
from crdtcache.process.fork_hooks import rng
from crdtcache.timeouts import TIMEOUTS

SESSIONS: Final = "sessions"
_SIZE: Final = 1_000  # of each kind


def compared(both: DualWriter, names: Iterable[str]) -> dict[str, Counter[str]]:
    """For sessions and for other keys: how many there are in "all", and are "sampled", "missing" and "different"."""
    samples: dict[str, list[str]] = {SESSIONS: [], "other keys": []}
    counts = {kind: Counter[str]() for kind in samples}
    for name in names:  # reservoir sampling
        kind = SESSIONS if both.ours.is_session(name) else "other keys"
        counts[kind]["all"] += 1
        if len(samples[kind]) < _SIZE:
            samples[kind].append(name)
        elif (place := rng.randrange(counts[kind]["all"])) < _SIZE:
            samples[kind][place] = name

    def differing(names: list[str]) -> list[str]:
        return [name for name in names if both.evidence.verdict(name) == "different"]

    for kind, sample in samples.items():
        counts[kind]["sampled"] = len(sample)
        counts[kind]["missing"] = sum(batch[copying.LOST] for batch in copying.read_back(both, sample))
        suspects = differing(sample)
        time.sleep(TIMEOUTS.bridge_lag_s if suspects else 0)  # the site may be writing these keys
        counts[kind]["different"] = len(differing(suspects))
    return counts
