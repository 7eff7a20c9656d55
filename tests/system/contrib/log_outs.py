"""Counts the log-outs that concurrent saves undo, with Django's `cache` engine in three real processes.

python -m tests.system.contrib.log_outs 400
"""

import multiprocessing
import os
import random
import sys
import tempfile
import time
from contextlib import suppress

from tests.ports import free_port


def _serve(pipe, folder, options):
    """One worker. It carries out each request from `pipe`, and answers."""
    os.environ["TMPDIR"] = tempfile.tempdir = folder
    from django.conf import settings

    backend = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {**options, "WAIT": 20}, "READY_TIMEOUT": 60}
    settings.configure(SECRET_KEY="tests only" * 5, CACHES={"default": backend})
    from django.contrib.sessions.backends.base import UpdateError
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache

    for request, key in iter(pipe.recv, None):
        session = SessionStore(key)
        if request == "meet":
            cache.get("start")
            assert cache.node.wait_ready(60, min_peers=2)
        elif request == "log in":
            session["user"] = "Ada"
            session.save()
        elif request == "log out":
            time.sleep(random.uniform(0, 0.005))
            session.flush()
        elif request == "save" and "user" in session:
            with suppress(UpdateError):
                for _ in range(5):
                    session.save()
        pipe.send(session.session_key if request == "log in" else "user" in SessionStore(key))
    cache.node.close()


def undone(count: int, one_copy_per_host: bool | str) -> int:
    """Log out `count` times while two other workers save the session. Returns how many sessions are back."""
    context, address = multiprocessing.get_context("spawn"), f"127.0.0.1:{free_port()}"
    options = {"peers": [address], "listen": address, "one_copy_per_host": one_copy_per_host}
    pipes = [context.Pipe() for _ in range(3)]

    def ask(key, *requests):
        for (pipe, _), request in zip(pipes, requests, strict=True):
            pipe.send((request, key))
        assert all(pipe.poll(90) for pipe, _ in pipes)
        return [pipe.recv() for pipe, _ in pipes]

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        workers = [context.Process(target=_serve, args=(end, folder, options), daemon=True) for _, end in pipes]
        for worker in workers:
            worker.start()
        try:
            ask(None, "meet", "meet", "meet")
            back = 0
            for _ in range(count):
                key = ask(None, "log in", "read", "read")[0]
                assert all(ask(key, "read", "read", "read"))
                ask(key, "log out", "save", "save")
                back += any(ask(key, "read", "read", "read"))
            return back
        finally:
            for (pipe, _), worker in zip(pipes, workers, strict=True):
                pipe.send(None)
                worker.join(20)
                worker.kill()


if __name__ == "__main__":
    results = {set_up: undone(int(sys.argv[1]), set_up) for set_up in (False, "process")}
    print(f"log-outs undone, of {sys.argv[1]}, by one_copy_per_host: {results}")
    sys.exit(any(results.values()))
