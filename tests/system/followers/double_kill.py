"""Kills both replicas of a pair at once, right after confirmed deletes, and fails if a worker shows a deleted value.

    python -m tests.system.followers.double_kill 30 [--no-disks]

The workers live, and read all the time. In each round the host that deletes changes, and so does the age of the values.
"""

import os
import signal
import sys
import time

from tests.system.followers.site import Site, site

_AGES_S = (0.0, 0.3, 1.2)  # by the last, the disks have the values
_PAUSES_S = (0.0, 0.05, 0.0, 0.2, 0.0)  # between the deletes and the kill
_WATCH_S = 0.7  # the reads go on for so long after both replicas are ready
_LONGEST_S = 60.0


def undone_deletes(pair: Site, number: int) -> set[str]:
    """Play one round, and return what was shown after its delete."""
    writer, deleter = pair.workers if number % 2 else pair.workers[::-1]
    writer(f"post(lambda: [cache.set('gone:{number}', 1), cache.set('tagged:{number}', 1, tags=['tag:{number}'])])")
    token = writer("post(lambda: sessions.log_in(7))")
    shown = {
        "a deleted value": f"cache.get('gone:{number}')",
        "an invalidated value": f"cache.get('tagged:{number}')",
        "a session": f"sessions.get({token!r}) and 1",
    }
    assert [deleter(read) for read in shown.values()] == [1, 1, 1]
    time.sleep(_AGES_S[number % len(_AGES_S)])
    removals = f"cache.delete('gone:{number}'), cache.invalidate_tags('tag:{number}'), sessions.log_out({token!r})"
    assert deleter(f"post(lambda: [{removals}]) and cache.wait_replicated(to='region', timeout=10).ok") is True
    # A further write, so that the worker hears that its deletes are safe.
    deleter("post(lambda: cache.set('later', 1))")
    time.sleep(_PAUSES_S[number % len(_PAUSES_S)])
    former = [pair.replica(0), pair.replica(1)]
    assert all(former), "the pid 0 would kill the whole process group"
    for pid in former:
        os.kill(pid, signal.SIGKILL)

    undone: set[str] = set()
    began_s = unready_s = time.monotonic()
    while time.monotonic() < unready_s + _WATCH_S:
        assert time.monotonic() < began_s + _LONGEST_S, "the pair has not become ready"
        for worker in pair.workers:
            is_ready = worker.is_ready_at_home()
            reads = shown if is_ready else dict(list(shown.items())[:2])  # that of a session would wait
            undone |= {name for name, read in reads.items() if worker(read) == 1}
            if not is_ready or {pair.replica(0), pair.replica(1)} & {*former}:
                unready_s = time.monotonic()
        time.sleep(0.01)
    return undone


def play(rounds: int, *, has_disks: bool) -> list[set[str]]:
    """What each round has undone."""
    results = []
    with site(has_disks=has_disks) as pair:
        pair.worker(0)
        pair.worker(1)
        for number in range(rounds):
            pair.await_ready()
            results.append(undone_deletes(pair, number))
            print(f"round {number + 1}: {', '.join(sorted(results[-1])) or 'nothing'} has returned", flush=True)
    return results


if __name__ == "__main__":
    sys.exit(any(play(int(sys.argv[1]), has_disks="--no-disks" not in sys.argv)))
