"""Its tests, in this order. They override the database."""

from unittest import TestCase

from fastapi.testclient import TestClient
from prices_under_faults import ITEMS, assert_that_the_careless_view_fails, no_price_is_stale
from sqlmodel import Session, SQLModel, create_engine

from api_of_prices.main import app
from api_of_prices.tables import Item, get_session
from crdtcache.testing import chaos

engine = create_engine("sqlite:///test.db")


def get_test_session():
    with Session(engine) as session:
        yield session


def fill():
    SQLModel.metadata.drop_all(engine)
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all(Item(id=item, price=1) for item in ITEMS)


class Prices(TestCase):
    def setUp(self):
        app.dependency_overrides[get_session] = get_test_session
        self.addCleanup(app.dependency_overrides.clear)

    def test_1_a_dict_in_each_process_fails(self):
        assert_that_the_careless_view_fails("api_of_prices.main:app", fill)

    def test_2_an_ordinary_test(self):
        fill()
        with TestClient(app) as web:
            assert web.get("/prices/1").json()["price"] == 1

    @chaos("api_of_prices.main:app", seeds=3)
    def test_3_a_cached_function_passes(self, sim):
        fill()
        no_price_is_stale(sim)
