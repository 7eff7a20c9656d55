"""The tables for the comparison of `attach`, and the ways to lock their rows."""

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.mutable import MutableDict

Base = orm.declarative_base()


class Account(Base):
    __tablename__ = "shop_account"
    id = sa.Column(sa.Integer, primary_key=True)
    kind = sa.Column(sa.String(200))
    amount = sa.Column(sa.Integer)
    notes = sa.Column(MutableDict.as_mutable(sa.JSON))
    orders = orm.relationship("Order", back_populates="account", order_by="Order.id")
    __mapper_args__ = {"polymorphic_on": kind, "polymorphic_identity": "account"}  # noqa: RUF012


class Firm(Account):
    __tablename__ = "shop_firm"
    id = sa.Column(sa.ForeignKey(Account.id), primary_key=True)
    rebate = sa.Column(sa.Integer)
    __mapper_args__ = {"polymorphic_identity": "firm"}  # noqa: RUF012


class Order(Base):
    __tablename__ = "shop_order"
    id = sa.Column(sa.Integer, primary_key=True)
    amount = sa.Column(sa.Integer)
    total = sa.Column(sa.Integer, sa.Computed("amount * 7", persisted=True))
    edits = sa.Column(sa.Integer, default=0, onupdate=sa.text("edits + 1"))
    account_id = sa.Column(sa.ForeignKey(Account.id))
    account = orm.relationship(Account, back_populates="orders")
    __mapper_args__ = {"eager_defaults": True}  # noqa: RUF012


class Wallet(Base):
    __tablename__ = "shop_wallet"
    id = sa.Column(sa.Integer, primary_key=True)
    amount = sa.Column(sa.Integer)
    version = sa.Column(sa.Integer, nullable=False)
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Receipt(Base):
    __tablename__ = "shop_receipt"
    id = sa.Column(sa.Integer, primary_key=True)
    text = sa.Column(sa.String(200))


ROWS = [(Account, 1), (Firm, 2), (Order, 1), (Order, 2), (Order, 3), (Wallet, 1), (Wallet, 2)]
RESET = [
    *(f"delete from {table.name}" for table in reversed(Base.metadata.sorted_tables)),
    "insert into shop_account values (1, 'account', 10, '{}'), (2, 'firm', 20, '{}')",
    "insert into shop_firm values (2, 3)",
    "insert into shop_order (id, amount, edits, account_id) values (1, 1, 0, 1), (2, 2, 0, 1), (3, 3, 0, 2)",
    "insert into shop_wallet values (1, 30, 1), (2, 40, 1)",
]
OUTDATE = [
    """update shop_account set amount = amount + 100, notes = '{"late": 1}'""",
    "update shop_firm set rebate = 9",
    "update shop_order set amount = amount + 4, account_id = 3 - account_id where id > 1",
    "insert into shop_order (id, amount, edits, account_id) values (4, 8, 0, 1)",
    "update shop_wallet set amount = amount + 100, version = version + 1",
]
#: What other sessions commit while a request runs.
MEDDLING = [
    "update shop_account set amount = amount + 1000",
    """update shop_account set notes = '{"other": 1}' where id = 1""",
    "update shop_order set amount = amount + 20",
    "update shop_order set account_id = 3 - account_id where id = 1",
    "insert into shop_order (id, amount, edits, account_id) values (5, 9, 0, 1), (6, 9, 0, 2)",
    "delete from shop_order where id = 2",
    "update shop_wallet set amount = amount + 9, version = version + 1",
]


def query(model, number):
    """The query of the cached function. It loads all that `describe` reads."""
    found = _select(model, number)
    if model is Wallet:
        return found
    return found.options(orm.joinedload(Order.account) if model is Order else orm.selectinload(model.orders))


def describe(row):
    if isinstance(row, Wallet):
        return [row.amount]
    if isinstance(row, Order):
        return [row.amount, row.total, row.edits, row.account.id, row.account.amount]
    return [row.amount, dict(row.notes), [each.total for each in row.orders], isinstance(row, Firm) and row.rebate]


def base_of(model):
    return Account if model is Firm else model


def _select(model, number, *columns):
    return sa.select(*columns or [model]).where(model.id == number)


def _locking(model, number, *columns, **how):
    return _select(model, number, *columns).with_for_update(**how)


def _join(model, number):
    other = orm.aliased(Order)
    return _locking(model, number, other.id).join_from(other, model, other.id == 1)


def _sql(session, model, number):
    if session.bind.name == "sqlite":  # it has no such clause, so the test defines this function
        return f"select get_lock({number})"
    clause = {"postgresql": "for\nno key update", "mysql": "for\nupdate"}[session.bind.name]
    return f"select 1 from {base_of(model).__tablename__} where id = {number} {clause}"


def _refresh(session, model, number):
    session.refresh(session.get(model, number), None if model is Wallet else ["amount"], with_for_update=True)


def _running(statement):
    return lambda session, *row: session.execute(statement(*row)).all()


LOCKS = {
    "get": lambda session, *row: session.get(*row, with_for_update=True),
    "query": lambda session, model, number: session.query(model).filter_by(id=number).with_for_update().all(),
    "refresh": _refresh,
    "select": _running(_locking),
    "share": _running(lambda *row: _locking(*row, read=True)),
    "base class": _running(lambda model, number: _locking(base_of(model), number)),
    "column": _running(lambda model, number: _locking(model, number, model.id)),
    "load_only": _running(lambda model, number: _locking(model, number).options(orm.load_only(model.id))),
    "stream": _running(lambda *row: _locking(*row).execution_options(stream_results=True)),
    "condition": _running(lambda model, number: sa.select(model).where(model.id + 0 == number).with_for_update()),
    "join": _running(_join),
    "subquery": _running(lambda model, number: sa.select(_locking(model, number, model.id).subquery())),
    "cte": _running(lambda model, number: sa.select(_locking(model, number, model.id).cte())),
    "text": lambda session, *row: session.execute(sa.text(_sql(session, *row))).all(),
    "connection": lambda session, *row: session.connection().execute(_locking(*row)).all(),
    "driver": lambda session, *row: session.connection().exec_driver_sql(_sql(session, *row)).all(),
}
