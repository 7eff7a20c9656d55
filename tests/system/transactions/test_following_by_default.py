"""The cache follows SQLAlchemy's sessions without a call. That holds for a process, so each case has one."""

import pytest

from tests.extras import needed
from tests.system.contrib.support import script

ORM = "from sqlalchemy import create_engine, text; from sqlalchemy.orm import Session\n"
CACHE = "from crdtcache import Node\n"
BEGIN = """
engine = create_engine("sqlite://")
with engine.begin() as connection:
    connection.execute(text("create table product as select 100 as price"))
session = Session(engine)
session.execute(text("update product set price = 1"))
"""
CHECK = """
cache = Node(listen=None)

@cache.cached(key="price", ignore=["session"])
def price(session):
    return session.scalar(text("select price from product"))

assert price(session) == 1
session.rollback()
assert price(session) == 100 == cache["price"]

session.execute(text("update product set price = 120"))
cache.delete("price")
import contextvars; contextvars.Context().run(cache.set, "price", 100)
session.commit()
assert price(session) == 120
assert not session.info
session.close(), engine.dispose()
"""


@pytest.mark.parametrize(
    "start",
    [ORM + CACHE + BEGIN, CACHE + ORM + BEGIN, ORM + BEGIN + CACHE],
    ids=["orm first", "cache first", "in a transaction"],
)
def test_in_any_order_of_imports(start):
    needed("sqlalchemy")
    script(start + CHECK)


def test_a_program_gets_no_library_that_it_has_not_imported():
    needed("sqlalchemy")
    script("""
        import sys
        from crdtcache import Node

        Node(listen=None).get_or_set("key", 1)
        assert not {"sqlalchemy", "celery"} & set(sys.modules)
        import sqlalchemy.orm

        assert "starlette" not in sys.modules
        assert type(sqlalchemy.orm.__loader__) is type(sqlalchemy.__loader__)
    """)
