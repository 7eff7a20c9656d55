"""What all adapters share: a missing framework is named, the first request waits, and counts are not lost."""

import textwrap

import pytest

from crdtcache import Node
from tests.system.contrib.support import DJANGO, script

HOSTS = {"celery": "celery", "django": "django", "fastapi": "fastapi", "flask": "flask-caching"}


@pytest.mark.parametrize("host", HOSTS)
def test_a_missing_host_is_named_with_what_to_install(host):
    said = script(f"""
        import sys
        sys.modules[{host!r}] = None
        try:
            import crdtcache.contrib.{host}
        except ImportError as error:
            print(error)
    """)
    assert said.startswith(f"crdtcache.contrib.{host} needs ")
    assert said.endswith(f"pip install {HOSTS[host]}\n")


def test_no_host_is_loaded_by_a_node():
    loaded = script("import sys; from crdtcache import Node; Node(listen=None).start().close(); print(*sys.modules)")
    assert not {"celery", "django", "fastapi", "flask", "starlette", "werkzeug"} & set(loaded.split())


FIRST_REQUESTS = {
    "django": """
        from django.conf import settings
        settings.configure(CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": URL}})
        from django.core.cache import cache
        assert cache.get("session") == "Ada"
    """,
    "django in a loop": """
        import asyncio
        from django.conf import settings
        settings.configure(CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": URL}})
        from django.core.cache import cache
        assert asyncio.run(cache.aget("session")) == "Ada"
    """,
    "flask": """
        from flask import Flask
        from flask_caching import Cache
        app = Flask("shop")
        cache = Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_CRDTCACHE_URL": URL})
        with app.app_context():
            assert cache.get("session") == "Ada"
    """,
    "celery": """
        from celery import Celery
        from celery.signals import worker_process_init
        from crdtcache import Node
        from crdtcache.contrib.celery import use
        cache, app = use(Node.from_url(URL)), Celery()

        @app.task
        def look():
            return cache.get("session")

        worker_process_init.send(None)
        assert look.apply().get() == "Ada"
        cache.close()
    """,
    "fastapi": """
        import asyncio
        from crdtcache import Node
        from crdtcache.contrib.fastapi import lifespan

        async def main():
            async with lifespan(Node.from_url(URL))("app") as state:
                assert state["crdtcache"]["session"] == "Ada"

        asyncio.run(main())
    """,
}


@pytest.mark.sampled
@pytest.mark.parametrize("host", FIRST_REQUESTS)
def test_the_first_request_after_a_restart_finds_the_sessions_of_the_others(host):
    with Node(listen="127.0.0.1:0", cluster="shop") as peer:
        prefix = ":1:" if "django" in host else "flask_cache_:" if host == "flask" else ""
        peer[f"{prefix}session"] = "Ada"
        url = f"crdtcache://{peer.status()['address']}/shop?listen=127.0.0.1:0"
        script(f"URL = {url!r}\n" + textwrap.dedent(FIRST_REQUESTS[host]))


COUNT = """
    import sys
    from threading import Thread

    sys.setswitchinterval(1e-5)
    threads = [Thread(target=lambda: [count() for _ in range(500)]) for _ in range(4)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert cache.get("hits") == 2_000, cache.get("hits")
"""


@pytest.mark.long
def test_threads_that_count_in_one_process_lose_nothing():
    script(DJANGO + "    cache.set('hits', 0)\n    count = lambda: cache.incr('hits')\n" + COUNT)
    script(
        """
    from crdtcache import Node
    from crdtcache.contrib.flask import CrdtCache
    cache = CrdtCache(Node(listen=None))
    count = lambda: cache.inc("hits")
    """
        + COUNT
        + """
    assert cache.dec("hits", 5) == 1_995 and cache.dec("other") == -1
    """
    )
