"""If SQLAlchemy or Django has renamed a private part, transactions and `attach` take a safe way."""

import pytest

from tests.extras import needed
from tests.system.contrib.test_lost_private_parts import warns_once, without

SHOP = """
import logging, tempfile
import sqlalchemy as sa
from sqlalchemy import orm
from crdtcache import ConfigError, Node
from crdtcache.contrib.sqlalchemy import attach, follow_sessions
from tests.system.transactions import shop

logging.basicConfig()
cache, folder = Node(), tempfile.TemporaryDirectory()
engine = sa.create_engine(f"sqlite:///{folder.name}/shop.db")
shop.Base.metadata.create_all(engine)

def run(script):
    with engine.begin() as connection:
        for statement in script:
            connection.exec_driver_sql(statement)

run(shop.RESET)
"""

LOCK_AND_FILTER = """
@cache.cached(key="user", ignore=["session"])
def load(session):
    return session.get(shop.Account, 1, options=[orm.selectinload(shop.Account.orders.and_(shop.Order.id == 1))])

with orm.Session(engine) as session:
    load(session)
run(shop.OUTDATE)
with orm.Session(engine) as session:
    user = attach(session, load(session))
    user.kind = "account"
    session.add(shop.Receipt())
    session.flush()
    orders = [each.id for each in user.orders]
    session.get(shop.Account, 1, with_for_update=True)
    print(user.amount, orders, len(cache))
"""


@pytest.mark.sampled
@pytest.mark.parametrize("part", ["_for_update_arg", "_with_options", "invoked_statement"])
def test_without_a_part_of_sqlalchemy_no_row_is_cached(part, tmp_path):
    needed("sqlalchemy")
    output, log = without(part, "sqlalchemy", SHOP + LOCK_AND_FILTER, tmp_path, f"{part}_renamed")
    assert output == "110 [1] 0"
    assert warns_once(log, "SQLAlchemy", part)


@pytest.mark.long
def test_without_the_steps_of_an_option_no_row_is_cached(tmp_path):
    """Too much is named `context` for a rename. So the cache gets a class without it."""
    hidden = "from crdtcache.contrib._sqlalchemy import needed_parts\nneeded_parts.Load = object\n"
    output, log = without("eager_from_alias", "sqlalchemy", SHOP + hidden + LOCK_AND_FILTER, tmp_path)
    assert output == "110 [1] 0"
    assert warns_once(log, "SQLAlchemy", "context")


UNRECOGNIZED = """
with orm.Session(engine) as session:
    try:
        attach(session, [session.get(shop.Account, 1)])
    except ConfigError as error:
        print(error)
"""


@pytest.mark.long
def test_attach_raises_if_it_cannot_recognize_a_mapped_class(tmp_path):
    output, _ = without("_sa_class_manager", "sqlalchemy", SHOP + UNRECOGNIZED, tmp_path)
    assert "lacks its private part _sa_class_manager" in output


IN_DJANGO = """
import logging
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
from django import db
from django.db import transaction
from crdtcache import Node

logging.basicConfig()
cache = Node()
load = cache.cached(key="rows")(lambda: 1)
with transaction.atomic():
    db.connection.cursor().execute("create table item (id)")
    print(load(), list(cache))
"""


@pytest.mark.long
def test_without_its_part_of_django_each_atomic_block_counts(tmp_path):
    output, log = without("_from_testcase", "django", IN_DJANGO, tmp_path)
    assert output == "1 []"
    assert warns_once(log, "Django", "_from_testcase")
