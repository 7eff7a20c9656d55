"""Celery: a node runs in each process that runs tasks, and is closed before that process ends.

    cache = use(Node.from_env())

In a prefork pool, each child is a member of its own, and the parent has no running node. In the other pools there is
one process. The first task waits until the node has the entries of the others, 10 seconds at most.

`Node.from_env().start()` works as well, but then the first tasks of a child find an empty cache.
"""

import _thread
import signal
import threading
from contextlib import suppress
from typing import Any, Final

from crdtcache.contrib._shared.requirements import importing

with importing(__name__, "Celery"):
    from celery.concurrency.prefork import TaskPool as Prefork
    from celery.exceptions import SoftTimeLimitExceeded
    from celery.signals import (
        task_postrun,
        task_prerun,
        worker_process_init,
        worker_process_shutdown,
        worker_ready,
        worker_shutdown,
    )

from crdtcache import ConfigError, JoinRefused, Node
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib._shared.rewrites import forget_reads
from crdtcache.timeouts import READY_S

__all__ = ["use"]


_REPEAT_S: Final = 0.5  # time enough for a task to begin


def use[N: Node[Any, Any]](node: N) -> N:
    """Start `node` in each process that runs tasks, and close it at the end of that process. Returns `node`."""
    first_use = FirstUse(node, READY_S)
    # Set in worker processes. A web process may run a task eagerly, which must not start the node.
    works = threading.Event()
    repeats: list[threading.Event] = []  # each is set when its task has ended

    def wait(**_: object) -> None:
        try:
            if works.is_set():
                forget_reads()
                first_use.node()
        except SoftTimeLimitExceeded:
            # Celery would only log it here, and run the task without a limit. So send its signal again, into the task.
            repeats.append(threading.Event())
            # `Thread.start` waits, so the signal could strike here again.
            _thread.start_new_thread(_repeat_limit, (threading.get_ident(), repeats[-1]))

    def cancel_repeats(**_: object) -> None:
        while repeats:
            repeats.pop().set()

    def begin() -> None:
        # Ignore a failed start in this background thread. Each task tries the start again, and logs the error.
        with suppress(ConfigError):
            node.start()

    def start(**_: object) -> None:
        works.set()
        # Start the node in a thread, because reading its disk may be slow. Celery kills a child that is not ready after
        # 4 s, and would kill each replacement too.
        threading.Thread(target=begin, name="crdtcache start", daemon=True).start()

    def start_beside(sender: Any, **_: object) -> None:
        if isinstance(sender.pool, Prefork):
            return
        works.set()
        try:
            node.start().wait_ready(READY_S)
        except (ConfigError, JoinRefused) as error:
            # Stop the worker. Celery would only log the error, and run tasks without peers.
            raise SystemExit(f"crdtcache: {error}") from None

    def close(**_: object) -> None:
        node.close()

    task_prerun.connect(wait, weak=False)
    task_postrun.connect(cancel_repeats, weak=False)
    worker_process_init.connect(start, weak=False)
    worker_process_shutdown.connect(close, weak=False)
    worker_ready.connect(start_beside, weak=False)
    worker_shutdown.connect(close, weak=False)
    return node


def _repeat_limit(thread: int, has_ended: threading.Event) -> None:
    if not has_ended.wait(_REPEAT_S):
        signal.pthread_kill(thread, signal.SIGUSR1)
