"""Transactions that a test drives by their statements."""

from crdtcache.loading.transactions.tracking import Transaction

READ = "SELECT price FROM item"
WRITE = "UPDATE item SET price = 7"
LOCK = "SELECT price FROM item FOR UPDATE"


def begun(*statements, follows_commit=False, **state):
    """An open transaction of the caller with this `state`, which has then run the `statements`."""
    transaction = Transaction(follows_commit=follows_commit)
    vars(transaction).update(state)
    transaction.enter()
    for statement in statements:
        transaction.note(statement)
    return transaction


def reloading():
    """One that has only read since a commit of its session."""
    return begun(READ, follows_commit=True)
