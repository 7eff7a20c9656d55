"""Whether the failure of a function has broken its caller's transaction. Then no stale value may stand in for it.

After a failed statement, PostgreSQL answers COMMIT by rolling back, without an error. A caller that was given a stale
value would report a success for writes that are lost. A failure inside a savepoint that the function has rolled back
breaks nothing, and neither does one in a transaction that the function has opened and closed by itself.
"""

from __future__ import annotations

import functools
import sys
from typing import Any

from crdtcache.loading.steps import Run, running
from crdtcache.loading.transactions import Transaction, current

__all__ = ["has_broken", "watch_sqlalchemy"]


def has_broken(error: Exception, run: Run, before: tuple[Transaction, ...]) -> bool:
    """Whether `run`, which has raised `error`, leaves a transaction broken. `before`: those open when it began."""
    return (
        any(each.is_broken(error) for each in (*before, *current()))
        or any(map(_is_unresolved, run.failed_in))
        or any(transaction is not None and each.get_transaction() is not transaction for each, transaction in run.given)
    )


def watch_sqlalchemy(run: Run, arguments: tuple[Any, ...]) -> None:
    """Note the failures and rollbacks of SQLAlchemy in `run`, also of a `Connection` and without `follow_sessions`."""
    if hasattr(sys.modules.get("sqlalchemy"), "Engine"):
        _listen()
        run.given = tuple((each, each.get_transaction()) for each in arguments if _has_transaction(each))


def _has_transaction(argument: object) -> bool:
    return any(
        base.__module__.startswith("sqlalchemy.") and "get_transaction" in vars(base) for base in type(argument).__mro__
    )


@functools.cache
def _listen() -> None:
    sqlalchemy = sys.modules["sqlalchemy"]
    sqlalchemy.event.listen(sqlalchemy.Engine, "handle_error", _note_failure)


def _note_failure(context: Any) -> None:
    connection = context.connection
    if connection is not None and (root := connection.get_transaction()) is not None:
        for run in running():
            run.failed_in += ((connection, root, connection.get_nested_transaction() or root),)


def _is_unresolved(failure: tuple[Any, Any, Any]) -> bool:
    """Whether the transaction of a failed statement goes on, and its innermost savepoint was not rolled back."""
    connection, root, innermost = failure
    return connection.get_transaction() is root and bool(innermost.is_active or connection.invalidated)
