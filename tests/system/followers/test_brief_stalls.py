"""After a stall that is too short for a pause, a replica reads its peers' writes before it answers a follower."""

import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from math import inf

import pytest

from crdtcache import Node
from crdtcache.followers import server
from tests.system.followers.support import address_of, following
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.usefixtures("long_timeouts")

KEY = "session:7"


def holds(descriptors, data):
    """Whether one of these sockets has `data` among its unread bytes."""
    for descriptor in [*descriptors]:
        with socket.socket(fileno=os.dup(descriptor)) as copy, suppress(BlockingIOError):
            if data in copy.recv(1 << 20, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                return True
    return False


@pytest.mark.parametrize("step", ["_serve", "_receive"], ids=["before a turn", "within a turn"])
def test_a_write_that_has_come_during_the_stall_is_no_miss(monkeypatch, step):
    stalled, resumes = [], threading.Event()
    usual = getattr(server.Server, step)

    def stall(self):
        if self._links and self._pump._readers and self._stalled_s == inf and not stalled:
            self._stall_ns -= server._STALL_NS
            stalled.append(self)
            resumes.wait(LIMIT_S)

    def stalling(self, *args, **kwargs):
        if step == "_serve":
            stall(self)
        result = usual(self, *args, **kwargs)
        if step == "_receive":
            stall(self)
        return result

    with (
        Node(listen="127.0.0.1:0", control=False) as replica,
        following(address_of(replica)) as follower,
        Node([address_of(replica)], listen=None, control=False) as writer,
        ThreadPoolExecutor(1) as pool,
    ):
        assert writer.wait_ready(LIMIT_S)
        monkeypatch.setattr(server.Server, step, stalling)
        try:
            eventually(lambda: follower.set("other", 1) and stalled)
            writer[KEY] = "Ada"
            eventually(lambda: holds(stalled[0]._pump._readers, KEY.encode()))
            found = pool.submit(follower.get, KEY)
            eventually(lambda: holds(stalled[0]._links, KEY.encode()))
        finally:
            resumes.set()
        assert found.result() == "Ada"
