"""Handlers, watches and long keys of nodes that have a thread, a port or a child process."""

import os
import subprocess
import sys
import textwrap
import threading

import pytest

from crdtcache import Node
from tests.system.server.support import Peer, door
from tests.unit.cache.test_long_keys import TOO_LONG
from tests.unit.cache.test_watch import both_loops


@pytest.fixture
def node():
    return Node()


def test_a_handler_may_close_its_node_and_another_thread_too():
    with Node(listen="127.0.0.1:0") as node:
        closed = threading.Event()

        def close(event):
            node.close()
            closed.set()

        node.on("set", call=close)
        node["a"] = 1
        assert closed.wait(5)
        assert not node.running


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_handler_may_fork_and_the_child_has_handlers_too(node):
    children = []

    def fork(event):
        if event.key == "fork":
            children.append(os.fork())
            if not children[-1]:
                reported = []
                node.on("set", prefix="child", call=lambda event: reported.append(event.key))
                node["child"] = 1
                os._exit(0 if node.wait_handled() and reported == ["child"] else 1)

    node.on("set", call=fork)
    node["fork"] = 1
    assert node.wait_handled()
    assert os.waitstatus_to_exitcode(os.waitpid(children[0], 0)[1]) == 0


def test_a_node_that_is_closed_ends_the_threads_that_watch_it():
    seen = []
    with Node(listen="127.0.0.1:0") as node:
        watch = node.watch("set")
        taker = threading.Thread(target=lambda: seen.extend(event.key for event in watch), daemon=True)
        taker.start()
        node["a"] = 1
    taker.join(10)
    assert not taker.is_alive()
    assert seen == ["a"]
    later = node.watch("set")  # local calls go on, and so does who watches from now on
    node["b"] = 1
    assert next(later).key == "b"
    node.close()
    assert list(later) == []


@both_loops
def test_a_node_that_is_closed_ends_the_tasks_that_watch_it(run):
    async def main():
        async with Node(listen="127.0.0.1:0") as node:
            watch, closing = node.watch(), threading.Event()

            def close():
                closing.wait(10)
                node.close()

            closer = threading.Thread(target=close, daemon=True)
            closer.start()
            node["a"] = 1
            closing.set()
            return [event.key async for event in watch]

    assert run(main) == ["a"]


def test_a_thread_that_watches_does_not_keep_its_process_alive():
    code = """
        import threading
        from crdtcache import Node
        cache = Node(listen="127.0.0.1:0").start()
        threading.Thread(target=list, args=(cache.watch("set"),)).start()
    """
    subprocess.run([sys.executable, "-c", textwrap.dedent(code)], check=True, timeout=30)


def test_a_delete_reaches_the_nodes_that_show_the_other_secret():
    """While the secret was changed, a log-out with a long token had no effect on half of the nodes."""
    with (
        Node(listen="127.0.0.1:0", secret=["old", "new"]) as old,
        door(peers=[old.status()["address"]], secret=["new", "old"]) as (new, port),
        Peer(port) as client,
    ):
        keys = [f"{TOO_LONG}{number}" for number in range(4)]
        old.set_many(dict.fromkeys(keys, "session"))
        assert new.wait_ready()
        assert old.wait_replicated().ok
        new.delete(keys[0])
        new.delete_many([keys[1]])
        new.pop(keys[2], None)
        client.ask("DEL", keys[3])
        assert new.wait_replicated().ok
        assert old.get_many(keys) == {}
