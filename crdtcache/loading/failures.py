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

__all__ = ["Failures", "has_broken"]


def has_broken(error: Exception, run: Run, before: tuple[Transaction, ...]) -> bool:
    """Whether `run`, which has raised `error`, leaves a transaction broken. `before`: those open when it began."""
    return any(each.is_broken(error) for each in (*before, *current())) or run.failures.has_broken()


class Failures:
    """What SQLAlchemy does during one run. It needs no `follow_sessions`, and covers a `Connection` too."""

    def __init__(self, arguments: tuple[Any, ...]) -> None:
        #: For each failed statement, its connection, its transaction, and its innermost savepoint or transaction.
        self.statements: list[tuple[Any, Any, Any]] = []
        #: The transactions and savepoints of sessions that the run has begun.
        self.begun: list[object] = []
        #: Those that were rolled back during the run, as by a flush that failed.
        self.rolled_back: list[object] = []
        #: The connections among the arguments, each with its transaction at the beginning.
        self._given: list[tuple[Any, object]] = []
        if hasattr(sys.modules.get("sqlalchemy"), "Engine"):
            _listen_to_engines()
            self._given = [(each, each.get_transaction()) for each in arguments if _is_connection(each)]
        if hasattr(sys.modules.get("sqlalchemy.orm"), "Session"):
            _listen_to_sessions()

    def has_broken(self) -> bool:
        """Whether a failed transaction goes on after the run, or one of the caller's was ended."""
        return (
            any(
                connection.get_transaction() is root and (innermost.is_active or connection.invalidated)
                for connection, root, innermost in self.statements
            )
            or any(each not in self.begun for each in self.rolled_back)
            or any(began is not None and each.get_transaction() is not began for each, began in self._given)
        )


def _is_connection(argument: object) -> bool:
    kind = type(argument)
    return kind.__name__ in ("Connection", "AsyncConnection") and kind.__module__.startswith("sqlalchemy.")


def _watching() -> list[Failures]:
    return [run.failures for run in running() if run.failures is not None]


@functools.cache
def _listen_to_engines() -> None:
    sqlalchemy = sys.modules["sqlalchemy"]
    sqlalchemy.event.listen(sqlalchemy.Engine, "handle_error", _note_failure)


@functools.cache
def _listen_to_sessions() -> None:
    listen, session = sys.modules["sqlalchemy"].event.listen, sys.modules["sqlalchemy.orm"].Session
    listen(session, "after_transaction_create", _note_beginning)
    listen(session, "after_soft_rollback", _note_rollback)


def _note_failure(context: Any) -> None:
    connection = context.connection
    if connection is not None and (root := connection.get_transaction()) is not None:
        for failures in _watching():
            failures.statements.append((connection, root, connection.get_nested_transaction() or root))


def _note_beginning(_session: object, transaction: object) -> None:
    for failures in _watching():
        failures.begun.append(transaction)


def _note_rollback(_session: object, transaction: Any) -> None:
    while transaction.parent is not None and not transaction.nested:  # that of a flush takes its parent with it
        transaction = transaction.parent
    for failures in _watching():
        failures.rolled_back.append(transaction)
