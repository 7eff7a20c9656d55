"""Under eventlet and under uWSGI without threads, a node works or names the cure."""

from importlib.util import find_spec

from crdtcache import Node
from tests.extras import missing
from tests.system.contrib.support import script


def test_green_threads_of_eventlet_miss_at_the_same_time():
    if find_spec("eventlet") is None:
        missing("needs eventlet: pip install -e '.[test-data]'")
    with Node(listen="127.0.0.1:0") as upstream:
        upstream.update({number: number for number in range(40)})
        code = f"""
            import warnings
            warnings.simplefilter("ignore")
            import eventlet
            eventlet.monkey_patch()
            from crdtcache import Node
            with Node({upstream.status()["address"]!r}, follow=True) as cache:
                cache.wait_ready(30)
                print(sum(eventlet.GreenPool(8).imap(lambda key: cache.fetch(key, timeout=30), range(40))))
        """
        assert script(code) == "780\n"
