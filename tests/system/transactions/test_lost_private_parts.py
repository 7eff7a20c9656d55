"""If SQLAlchemy has renamed a private part, `attach` raises, and overlooks no lock or filter."""

import pytest

from tests.extras import needed
from tests.system.contrib.test_lost_private_parts import without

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
def test_without_a_part_of_sqlalchemy_a_query_raises(part, tmp_path):
    needed("sqlalchemy")
    with pytest.raises(AssertionError, match=f"AttributeError.*'{part}'"):
        without(part, "sqlalchemy", SHOP + LOCK_AND_FILTER, tmp_path, f"{part}_renamed")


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
    assert "needs _sa_class_manager" in output
