"""The recommended set-up from end to end. CI runs this on every Python, also on portable builds such as conda's."""

import os
import sys
import tempfile
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.cache import presence
from crdtcache.config.security import new_secret
from crdtcache.context_variables import assigned
from crdtcache.native import extension
from tests.system.followers import support
from tests.system.followers.support import Worker, eventually, replicas_in

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the test finds replicas in /proc")

ACCOUNT = """
import dataclasses, crdtcache

@crdtcache.register
@dataclasses.dataclass
class Account:
    number: int
    blocked: bool = False
"""


def test_two_workers_share_a_replica_process_and_an_object_reaches_another_host(monkeypatch):
    monkeypatch.setattr(support, "PROGRAM", ACCOUNT + support.PROGRAM)
    secret = new_secret()
    with tempfile.TemporaryDirectory() as here, tempfile.TemporaryDirectory() as there:
        host, settings = Path(here), {"listen": "127.0.0.1:0", "one_copy_per_host": "process", "secret": secret}
        with (
            Worker(Path(there), one_copy_per_host=False, secret=secret) as far,
            Worker(host, far.address, **settings) as writer,
            Worker(host, far.address, **settings) as reader,
        ):
            assert [each("cache.wait_ready(60)") for each in (writer, reader)] == [True, True]
            [replica] = replicas_in(host)
            assert os.getsid(replica) != os.getsid(writer.process.pid)  # Ctrl-C in a terminal does not reach it

            writer("bool(cache.set('account', Account(7, blocked=True)))")
            for each in (writer, reader, far):
                eventually(lambda each=each: each("'account' in cache"))
                assert each("[cache['account'].number, cache['account'].blocked]") == [7, True]
            if extension is not None:
                assert "memfd:crdtcache" in Path(f"/proc/{reader.process.pid}/maps").read_text()
        eventually(lambda: not replicas_in(host))


def test_a_handler_lacks_the_context_of_the_write_that_has_started_its_thread():
    """A new thread inherits the context in the free-threaded build."""
    cache, limits = Node(), []
    with cache.on("set", call=lambda _: limits.append(presence.age_limit.get())):
        with assigned(presence.age_limit, lambda *_: True):
            cache["key"] = 1
        assert cache.wait_handled()
    assert limits == [None]
