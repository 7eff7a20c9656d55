"""The tables, and the sessions of the development database."""

import enum

from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

engine = create_engine("sqlite:///development.db")


class Currency(enum.Enum):
    EURO = "EUR"


class Price(SQLModel):
    price: int


class Shelf(SQLModel, table=True):
    id: int = Field(primary_key=True)
    items: list[Item] = Relationship(back_populates="shelf")


class Item(Price, table=True):
    id: int = Field(primary_key=True)
    currency: Currency = Currency.EURO
    shelf_id: int | None = Field(default=None, foreign_key="shelf.id")
    shelf: Shelf | None = Relationship(back_populates="items")


def get_session():
    with Session(engine) as session:
        yield session
