"""Its tests, in this order. They bind the sessions to another database."""

from unittest import TestCase

from prices_under_faults import ITEMS, assert_that_the_careless_view_fails, no_price_is_stale
from sqlalchemy import create_engine

from crdtcache.testing import chaos
from flask_of_prices.tables import Base, Item, Session
from flask_of_prices.web import create_app

engine = create_engine("sqlite:///test.db")
Session.configure(bind=engine)


def fill():
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with Session.begin() as session:
        session.add_all(Item(id=item, price=1) for item in ITEMS)


class Prices(TestCase):
    def test_1_a_dict_in_each_process_fails(self):
        assert_that_the_careless_view_fails("flask_of_prices.web:create_app()", fill)

    def test_2_an_ordinary_test(self):
        fill()
        assert create_app().test_client().get("/prices/1").json == {"price": 1}

    @chaos("flask_of_prices.web:create_app()", seeds=3)
    def test_3_get_or_set_passes(self, sim):
        fill()
        no_price_is_stale(sim)
