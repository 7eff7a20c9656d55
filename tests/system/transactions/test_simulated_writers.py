"""In a simulation, requests wait for each other's row locks in PostgreSQL, and a crash frees those."""

import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from crdtcache.testing import Simulation, sleep
from tests.extras import needed

pytestmark = pytest.mark.slow


def check_turns(transaction):
    def add(_):
        with transaction() as execute:
            [count] = execute("UPDATE simulated SET n = n + 1 RETURNING n").fetchone()
            sleep(1)
        return count

    with transaction() as execute:
        execute("DROP TABLE IF EXISTS simulated")
        execute("CREATE TABLE simulated AS SELECT 0 AS n")
    with Simulation(lambda node: node) as sim:
        calls = [sim.request(add, at=host) for host in sim.hosts]
        sleep(0.5)
        sim.fault("crash", "node-1", 1)
        sim.settle()
    assert {call.result for call in calls} == {None, 1, 2}


def check_django(folder):
    from django.conf import settings
    from django.db import connection, transaction

    @contextmanager
    def atomic():
        with closing(connection), transaction.atomic(), connection.cursor() as cursor:
            yield cursor.execute

    database = {"ENGINE": "django.db.backends.postgresql", "HOST": folder, "USER": "postgres", "NAME": "postgres"}
    settings.configure(DATABASES={"default": database})
    check_turns(atomic)


def test_django(postgres):
    program = f"from {__name__} import check_django; check_django({postgres!r})"
    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[3], timeout=300, check=True)


def test_sqlalchemy(postgres):
    engine = needed("sqlalchemy").create_engine(f"postgresql+psycopg://postgres@/postgres?host={postgres}")

    @contextmanager
    def begin():
        with engine.begin() as connection:
            yield connection.exec_driver_sql

    check_turns(begin)
    engine.dispose()
