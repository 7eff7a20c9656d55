"""A process that was stopped does not serve what was deleted meanwhile, if it reads by a call that may wait."""

import signal
import subprocess
import sys

import pytest

from crdtcache import Node
from tests.waiting import eventually

HANDLER = """
import asyncio, sys
from crdtcache import Node
from crdtcache.contrib._shared.first_use import FirstUse
cache = Node([sys.argv[1]], listen=None).start()
adapter = FirstUse(cache, 30)
assert adapter.node().wait_ready(30)
print(cache.get("token"), flush=True)
print(eval(sys.stdin.readline()), flush=True)
"""
READS = [
    "cache.fetch('token', 'revoked', 30)",
    "asyncio.run(cache.afetch('token', 'revoked', 30))",
    "cache.wait_ready(30) and cache.get('token', 'revoked')",
    "asyncio.run(cache.aready(30)) and cache.get('token', 'revoked')",
    "adapter.fetch('token', 'revoked')",
]


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="no process can be stopped here")
def test_a_resumed_process_catches_up_before_it_reads():
    with Node(listen="127.0.0.1:0") as service:
        service["token"] = "valid"
        command = [sys.executable, "-c", HANDLER, service.status()["address"]]
        handlers = [subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) for _ in READS]
        try:
            assert [handler.stdout.readline() for handler in handlers] == ["valid\n"] * len(READS)
            for handler in handlers:
                handler.send_signal(signal.SIGSTOP)
            eventually(lambda: not any(peer.connected for peer in service.peers))
            service.delete("token")
            for handler, read in zip(handlers, READS, strict=True):
                print(read, file=handler.stdin, flush=True)
                handler.send_signal(signal.SIGCONT)
                assert handler.stdout.readline() == "revoked\n", read
        finally:
            for handler in handlers:
                handler.kill()
                handler.communicate()
