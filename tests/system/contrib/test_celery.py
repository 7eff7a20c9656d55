"""Celery's signals start the node."""

from tests.system.contrib.support import script


def test_a_celery_worker_ends_if_its_node_cannot_run():
    """Celery only logs other exceptions of a signal handler. The worker would go on, and its writes would be lost."""
    script("""
        import socket
        from celery.signals import worker_ready
        from crdtcache import Node
        from crdtcache.contrib.celery import use

        class Worker:
            pool = "solo"

        with socket.create_server(("127.0.0.1", 0)) as foreign:
            use(Node(listen=f"127.0.0.1:{foreign.getsockname()[1]}"))
            try:
                worker_ready.send(Worker())
            except SystemExit as error:
                assert "is in use" in str(error)
            else:
                raise AssertionError("it goes on")
    """)


def test_a_celery_child_does_not_wait_for_its_node():
    """Celery kills a child that is not ready after 4 s. With a large disk, each of them would be killed."""
    script("""
        import threading, time
        from celery import Celery
        from celery.signals import worker_process_init
        from crdtcache import Node
        from crdtcache.contrib.celery import use

        may_start = threading.Event()

        class Slow(Node):
            __slots__ = ()

            def start(self, timeout=5.0):
                assert self.running or may_start.wait(30)
                return super().start(timeout)

        cache, app = use(Slow(listen="127.0.0.1:0")), Celery()

        @app.task
        def runs():
            return cache.running

        began = time.monotonic()
        worker_process_init.send(None)
        assert time.monotonic() - began < 3
        may_start.set()
        assert runs.apply().get()
        cache.close()
    """)


def test_the_read_of_an_earlier_task_does_not_count():
    script("""
        from celery import Celery
        from celery.signals import worker_process_init
        from crdtcache import Node
        from crdtcache.contrib.celery import use
        from crdtcache.contrib._shared.rewrites import note_read, was_read

        cache, app = use(Node(listen=None)), Celery()

        @app.task
        def job(reads):
            if reads:
                note_read("flag", "off", None)
            return was_read("flag")

        worker_process_init.send(None)
        assert [job.apply([reads]).get() for reads in (True, False)] == [True, False]
        cache.close()
    """)
