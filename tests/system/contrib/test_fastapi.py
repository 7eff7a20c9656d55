"""FastAPI's lifespan and dependency."""

from tests.system.contrib.support import script


def test_fastapis_endpoints_get_the_node_without_a_thread():
    """Slow endpoints may occupy all threads for a while."""
    script("""
    import asyncio
    from starlette.requests import HTTPConnection
    from crdtcache import Node
    from crdtcache.contrib.fastapi import current

    node = Node(listen=None)
    assert asyncio.run(current(HTTPConnection({"type": "http", "state": {"crdtcache": node}}))) is node
    """)


def test_fastapis_own_lifespan_is_kept_and_the_node_closed_after_it():
    script("""
    import asyncio
    from contextlib import asynccontextmanager
    from crdtcache import Node
    from crdtcache.contrib.fastapi import lifespan

    node, ended = Node(listen="127.0.0.1:0"), []

    @asynccontextmanager
    async def own(app):
        yield {"database": app}
        ended.append(node.running)

    async def main():
        async with lifespan(node, own)("app") as state:
            assert state == {"crdtcache": node, "database": "app"} and node.running
        assert ended == [True] and not node.running

    asyncio.run(main())
    """)
