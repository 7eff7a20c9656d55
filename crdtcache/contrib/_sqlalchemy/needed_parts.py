"""Checks the private parts of SQLAlchemy without which `attach` would overlook a lock or a filter.

If one is missing, no mapped object is cached, so there is nothing to overlook. The loss of any other part raises.
"""

import functools

import sqlalchemy
from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.orm import Load
from sqlalchemy.orm.instrumentation import ClassManager

from crdtcache._private_parts import PrivatePart
from crdtcache.errors import ConfigError


@functools.cache
def are_present() -> bool:
    """Whether SQLAlchemy has all these parts. If not, warn once."""
    query = sqlalchemy.select()
    owners = {"_for_update_arg": query, "_with_options": query, "invoked_statement": DefaultExecutionContext}
    owners |= {"context": Load}
    parts = {PrivatePart("SQLAlchemy", name, "no mapped object is cached"): owner for name, owner in owners.items()}
    return all(part.is_on(owner) for part, owner in parts.items())


def check_mapped_classes() -> None:
    """Raises `ConfigError` if mapped classes cannot be recognized. `attach` would leave their objects in a list."""
    if ClassManager.MANAGER_ATTR != "_sa_class_manager":
        raise ConfigError(
            f"SQLAlchemy {sqlalchemy.__version__} lacks its private part _sa_class_manager, which attach() needs. "
            "Upgrade crdtcache, or use an earlier SQLAlchemy"
        )
