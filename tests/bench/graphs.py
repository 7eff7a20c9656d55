"""Hits of results with many parts, beside unpickling them: `python -m tests.bench.graphs`. Times are CPU times."""

from __future__ import annotations

import pickle
import statistics
from time import process_time

import numpy as np
import pandas as pd
from sqlalchemy import ForeignKey, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from crdtcache import Node


class Base(DeclarativeBase):
    pass


class Category(Base):
    __tablename__ = "category"
    id: Mapped[int] = mapped_column(primary_key=True)
    products: Mapped[list[Product]] = relationship(back_populates="category", lazy="selectin")


class Product(Base):
    __tablename__ = "product"
    id: Mapped[int] = mapped_column(primary_key=True)
    category_id: Mapped[int] = mapped_column(ForeignKey("category.id"))
    category: Mapped[Category] = relationship(back_populates="products", lazy="joined")


def products() -> list[Product]:
    """200 objects with one parent, and both sides of the relationship loaded."""
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Category(id=1, products=[Product(id=number) for number in range(200)]))
    with Session(engine) as session:
        return [product for product in session.get_one(Category, 1).products if product.category.id]


def milliseconds(call) -> float:
    began = process_time()
    for _ in range(5):
        call()
    return 200 * (process_time() - began)


def compare(name: str, value: object) -> None:
    cache, pickled = Node(listen=None), pickle.dumps(value)
    hit = cache.cached(key="value")(lambda: value)
    hit()
    rounds = [(milliseconds(hit), milliseconds(lambda: pickle.loads(pickled))) for _ in range(15)]
    assert hit.cache_info().misses == 1
    ours, ratio = statistics.median(each for each, _ in rounds), statistics.median(a / b for a, b in rounds)
    print(f"{name}: {ours:.2f} ms, {ratio:.2f} x unpickling; {cache.stats()['bytes']} bytes, pickle {len(pickled)}")


if __name__ == "__main__":
    numbers = np.random.default_rng(1).random(500_000)
    compare("200 ORM objects with one parent", products())
    compare("a frame of 50,000 x 10 floats", pd.DataFrame(numbers.reshape(50_000, 10)))
    compare("a frame of 250 x 2,000 floats", pd.DataFrame(numbers.reshape(250, 2_000)))
