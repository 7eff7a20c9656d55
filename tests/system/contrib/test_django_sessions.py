"""Django's session engine: logins and logouts across workers."""

import pytest

from tests.system.contrib.log_outs import undone
from tests.system.contrib.support import DJANGO, script

WORKER = """
    from crdtcache.contrib.django import CrdtCache
    from django.contrib.sessions.backends.cache import SessionStore
    from crdtcache.contrib._shared.first_use import FirstUse
    from crdtcache.testing import LocalCluster

    class Worker(SessionStore):
        def __init__(self, node, key=None):
            super().__init__(key)
            self._cache = CrdtCache("", {})
            self._cache._first_use = FirstUse(node, timeout=0)
"""


def test_after_a_log_in_the_next_request_may_reach_any_worker_of_the_region():
    script(
        DJANGO
        + WORKER
        + """
    with LocalCluster(2) as cluster:
        one, other = cluster
        cluster.latency(0.1)
        log_in = Worker(one)
        log_in["user"] = "Ada"
        log_in.save()
        request = Worker(other, log_in.session_key)
        assert request["user"] == "Ada"
        request["calls"] = 1
        asyncio.run(request.asave())
        assert Worker(one, log_in.session_key)["calls"] == 1
        Worker(one, log_in.session_key).flush()
        assert not Worker(other, log_in.session_key).load()
    """
    )


def test_a_log_out_wins_over_a_request_that_saves_the_session_at_the_same_time():
    script(
        DJANGO
        + WORKER
        + """
    import time
    from threading import Event, Thread
    from crdtcache.process.wait import wait_until
    from tests.stalls import stall
    with LocalCluster(2) as cluster:
        one, other = cluster
        for log_out in (Worker.flush, lambda session: asyncio.run(session.aflush())):
            log_in = Worker(one)
            log_in["user"] = "Ada"
            log_in.save()
            request, session = Worker(other, log_in.session_key), Worker(one, log_in.session_key)
            request["calls"] = 1
            session._cache._wait_s = 30
            key, hears = request._cache.make_key(request.cache_key), Event()
            before = other.version(key)
            stall(other, lambda: hears.wait(30))
            leaving, saving = Thread(target=log_out, args=[session]), Thread(target=request.save)
            leaving.start()
            assert wait_until(lambda: key not in one, 30)
            time.sleep(0.002)  # the save is to be later than the delete
            saving.start()  # it has not heard of the log-out
            assert wait_until(lambda: other.version(key) != before, 30)
            hears.set()
            leaving.join()
            saving.join()
            assert cluster.converged()
            assert not Worker(one, log_in.session_key).load() and not Worker(other, log_in.session_key).load()
    """
    )


def test_a_log_out_between_the_check_and_the_write_of_a_save_is_final():
    script(
        DJANGO
        + WORKER
        + """
    from threading import Thread

    class Interrupted(Worker):
        def get_expiry_age(self):  # the engine calls it between the two
            leaving = Thread(target=Worker(one, self.session_key).flush)
            leaving.start()
            leaving.join()
            assert cluster.converged(20)
            return 600

        async def aget_expiry_age(self):
            return await asyncio.to_thread(self.get_expiry_age)

    with LocalCluster(2) as cluster:
        one, other = cluster
        for save in (Worker.save, lambda session: asyncio.run(session.asave())):
            log_in = Worker(other)
            log_in["user"] = "Ada"
            log_in.save()
            request = Interrupted(other, log_in.session_key)
            request["calls"] = 1
            save(request)
            assert not Worker(other, log_in.session_key).load()

    key = log_in.cache_key  # a program that copies sessions may still create them with `set`
    for remove in (lambda: cache.delete(key), cache.clear, lambda: None):
        cache.set(key, {"user": "Ada"})
        assert cache.get(key) == {"user": "Ada"}
        remove()
    """
    )


def test_a_session_that_was_evicted_here_is_fetched(tmp_path):
    script(f"""
        from django.conf import settings
        settings.configure(CACHES={{"default": {{
            "BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": "crdtcache:///shop?listen=none",
            "OPTIONS": {{"maxsize": 2, "path": {str(tmp_path)!r}}}}}}})
        import asyncio
        from crdtcache.contrib.django_sessions import SessionStore
        sessions = []
        for number in range(10):
            session = SessionStore()
            session["user"] = number
            session.save()
            sessions.append(session.session_key)
        assert [SessionStore(key)["user"] for key in sessions] == list(range(10))

        async def main():
            assert (await SessionStore(sessions[0]).aload())["user"] == 0

        asyncio.run(main())
    """)


def test_djangos_users_log_in_while_the_cache_is_disabled():
    script(
        DJANGO
        + """
    from crdtcache.contrib.django_sessions import SessionStore
    with cache.node.disabled():
        session = SessionStore()
        session["user"] = "Ada"
        session.save()
    """
    )


def test_only_the_first_log_in_waits_long_for_a_process_that_does_not_answer():
    script(
        DJANGO
        + """
    import time
    from crdtcache import Tuning
    from crdtcache.contrib.django import CrdtCache
    from crdtcache.contrib.django_sessions import SessionStore
    from crdtcache.contrib._shared.first_use import FirstUse
    from crdtcache.testing import LocalCluster
    with LocalCluster(3, tuning=Tuning(silent_ms=60_000)) as cluster:
        cluster.cut(2)
        took = []
        for wait_s in (1, 40, 40, 40):
            session = SessionStore()
            session._cache = CrdtCache("", {})
            session._cache._first_use = FirstUse(cluster[0], timeout=0)
            session._cache._wait_s = wait_s
            began = time.monotonic()
            session.save()
            took.append(time.monotonic() - began)
        assert took[0] >= 0.9 and sum(took[1:]) < 20, took
        assert [peer.standing for peer in cluster[0].peers if not peer.connected] in (["alive"], ["suspect"])
    """
    )


def test_a_log_in_waits_for_nobody_if_all_other_processes_are_down(tmp_path):
    script(f"""
        from django.conf import settings
        url = "crdtcache://127.0.0.1:9/shop?listen=127.0.0.1:0&path={tmp_path}"
        backend = {{"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": url, "READY_TIMEOUT": 0}}
        settings.configure(CACHES={{"default": {{**backend, "OPTIONS": {{"WAIT": 100}}}}}})  # longer than the test
        from crdtcache.contrib import django_sessions
        django_sessions.SessionStore().save()
    """)


def test_djangos_sessions_need_a_crdtcache():
    said = script("""
        from django.conf import settings
        settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}})
        from crdtcache.contrib.django_sessions import SessionStore
        try:
            SessionStore()
        except Exception as error:
            print(type(error).__name__, error)
    """)
    assert said.startswith("ImproperlyConfigured SESSION_ENGINE 'crdtcache.contrib.django_sessions' needs a crdtcache")


def test_an_engine_with_a_prefix_of_its_own_is_known_once_it_is_imported():
    said = script("""
        import sys, types
        from django.conf import settings
        settings.configure(SESSION_ENGINE="shop.sessions")
        from crdtcache.contrib.django_settings import is_session
        print(is_session("visitor:1"))
        store = types.SimpleNamespace(cache_key_prefix="visitor:")
        sys.modules["shop.sessions"] = types.SimpleNamespace(SessionStore=store)
        print(is_session("visitor:1"), is_session("django.contrib.sessions.cache1"), is_session("page:1"))
    """)
    assert said.split() == ["False", "True", "True", "False"]


@pytest.mark.sampled
@pytest.mark.parametrize("one_copy_per_host", ["process", False])
def test_no_log_out_is_undone_by_workers_that_keep_saving(one_copy_per_host):
    assert undone(30, one_copy_per_host) == 0
