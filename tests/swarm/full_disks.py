"""Fills the disks of simulated hosts.

While a process of such a host runs, the real process may write no byte to any file. So the kernel refuses each way of
writing, including those of SQLite. Files can still be made, renamed and removed.
"""

import resource
from collections.abc import Iterator
from contextlib import contextmanager

from crdtcache.testing.virtual.scheduler import Process, current
from tests.swarm.history import Trouble


@contextmanager
def enforced(troubles: list[Trouble]) -> Iterator[None]:
    """In a running simulation, let `troubles` fill disks. The list may grow meanwhile."""
    scheduler = current().scheduler
    usual_step = scheduler.before_step
    roomy = resource.getrlimit(resource.RLIMIT_FSIZE)

    def before_step(process: Process) -> None:
        usual_step(process)
        if troubles:
            is_full = any(each.strikes(process.machine.name) and scheduler.now < each.ended for each in troubles)
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, roomy[1]) if is_full and process.kind != "test" else roomy)

    scheduler.before_step = before_step
    try:
        yield
    finally:
        scheduler.before_step = usual_step
        resource.setrlimit(resource.RLIMIT_FSIZE, roomy)
