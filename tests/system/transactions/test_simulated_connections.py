"""A simulation reaches a database on `localhost`, and leaves neither connections nor broken locks behind."""

import socket
import subprocess
import sys
import textwrap

import pytest

from crdtcache.testing import Simulation
from tests.extras import needed

pytestmark = pytest.mark.slow

SERVICES = {
    "sqlalchemy": """
        from sqlalchemy import create_engine
        engine = create_engine(URL)
        kept = []
        def query():
            kept.append(engine.connect())
            with engine.connect() as connection:
                return connection.exec_driver_sql("select 7").scalar()
    """,
    "sqlalchemy.ext.asyncio": """
        from sqlalchemy.ext.asyncio import create_async_engine
        engine = create_async_engine(URL)
        async def query():
            async with engine.connect() as connection:
                return (await connection.exec_driver_sql("select 7")).scalar()
    """,
    "django": """
        from django.conf import settings
        from django.db import connection
        if not settings.configured:
            database = {"ENGINE": "django.db.backends.postgresql", "HOST": HOST, "USER": "postgres", "NAME": "postgres"}
            settings.configure(DATABASES={"default": database})
        def query():
            return connection.cursor().execute("select 7").fetchone()[0]
    """,
    "psycopg": """
        import psycopg
        kept = []
        def query():
            kept.append(psycopg.connect(host=HOST, user="postgres"))
            return kept[0].execute("select 7").fetchone()[0]
    """,
}
SETTINGS = """
import sys
from crdtcache import Node
cache = Node.from_env().start()
HOST = sys.argv[1]
URL = f"postgresql+psycopg://postgres@/postgres?host={HOST}"
"""
TEST = """
import os, time, psycopg
os.environ.update(CRDTCACHE_PRIVATE="1", PGAPPNAME="simulated")
import shop
from crdtcache.testing import Simulation

for seed in range(2):
    with Simulation("shop", 1, seed=seed) as sim:
        assert sim.call("query") == 7
with psycopg.connect(host=shop.HOST, user="postgres", application_name="test", autocommit=True) as own:
    for _ in range(300):
        left = own.execute("select pid from pg_stat_activity where application_name = 'simulated'").fetchall()
        if left:
            time.sleep(0.1)
assert not left, left
"""


@pytest.mark.long
@pytest.mark.parametrize("library", SERVICES)
def test_the_connections_of_a_service_end_with_their_run(postgres, tmp_path, library):
    needed(library)
    (tmp_path / "shop.py").write_text(SETTINGS + textwrap.dedent(SERVICES[library]))
    subprocess.run([sys.executable, "-c", TEST, postgres], cwd=tmp_path, timeout=300, check=True)


def test_psycopg_dials_localhost():
    psycopg = needed("psycopg")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with Simulation(lambda node: node, 1), pytest.raises(psycopg.OperationalError, match="refused"):
            psycopg.connect(host="localhost", port=closed.getsockname()[1])


def test_multiprocessing_works_after_a_simulation_has_imported_it():
    program = """
        from crdtcache.testing import Simulation
        with Simulation(lambda node: node, 1):
            import multiprocessing.pool, multiprocessing.shared_memory
            from concurrent.futures import ProcessPoolExecutor
        for context in map(multiprocessing.get_context, multiprocessing.get_all_start_methods()):
            with ProcessPoolExecutor(1, context) as executor, context.Pool(1) as pool:
                assert executor.submit(abs, -7).result() == pool.apply(abs, [-7]) == 7
    """
    subprocess.run([sys.executable, "-c", textwrap.dedent(program)], timeout=300, check=True)
