"""Transactions of a real PostgreSQL, through Django and through SQLAlchemy. CONTENTION_SECONDS=10 runs longer."""

import contextvars
import json
import os
import subprocess
import sys

import pytest

from crdtcache import Node
from tests.extras import needed

pytestmark = pytest.mark.slow


def contend(kind, folder, seconds, *more, program="contention"):
    needed(kind)
    command = [sys.executable, "-m", f"tests.system.transactions.{program}", kind, folder, seconds, *more]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=200).stdout)
    print(report)
    return report


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["sqlalchemy", "django"])
def test_the_cache_equals_the_database_and_shows_no_row_that_was_rolled_back(postgres, kind):
    report = contend(kind, postgres, os.environ.get("CONTENTION_SECONDS", "3"))
    assert (report["wrong"], report["dirty"], report["not_own"]) == (0, 0, 0)
    assert all(report[name] for name in ("commits", "rollbacks", "hits", "cached"))


def test_the_checks_fail_if_the_cache_does_not_see_the_transactions(postgres):
    report = contend("django", postgres, "1.5", "blind")
    assert report["wrong"] + report["dirty"] > 0


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["django", "sqlalchemy"])
def test_each_request_that_succeeds_beside_timeouts_has_its_row(postgres, kind):
    report = contend(kind, postgres, os.environ.get("CONTENTION_SECONDS", "1"), program="timeouts")
    assert (report["lost"], report["wrong"]) == (0, 0)
    assert all(report[name] for name in ("confirmed", "refused", "stood_in", "cached"))


def test_rows_are_lost_if_a_stale_value_hides_each_error(postgres):
    assert contend("django", postgres, "0", "blind", program="timeouts")["lost"] > 0


def test_the_cases_of_django(postgres):
    subprocess.run([sys.executable, "-m", "tests.system.transactions.django_cases", postgres], check=True, timeout=200)


@pytest.mark.parametrize("level", ["AUTOCOMMIT", "READ COMMITTED", "REPEATABLE READ"])
def test_a_connection_stores_a_changed_key_only_without_a_snapshot(postgres, level):
    sa, cache = needed("sqlalchemy"), Node()
    engine = sa.create_engine(f"postgresql+psycopg://postgres@/postgres?host={postgres}", isolation_level=level)
    with engine.connect() as connection:
        connection.scalar(sa.select(1))
        contextvars.Context().run(cache.delete, "row")
        assert cache.get_or_set("row", lambda: connection.scalar(sa.select(1))) == 1
        assert ("row" in cache) is (level != "REPEATABLE READ")
    engine.dispose()
