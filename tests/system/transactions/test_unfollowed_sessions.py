"""A session of SQLAlchemy warns until `follow_sessions` is called. That holds for a process, so each case has one."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.extras import needed

PROGRAM = """
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session
from crdtcache import Node
from crdtcache.contrib.sqlalchemy import follow_sessions

cache = Node()
load = cache.cached(key="row:{id}")(lambda db, id: id)
change = cache.invalidates(load)(lambda db, id: None)
"""


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("calls", "warnings"),
    [
        ("load(Session(), 1); load(Session(), 2)", 1),
        ("change(db=AsyncSession(), id=1)", 1),
        ("load(None, 1)\nwith cache.deferred(): change(Session(), 1)\nfollow_sessions(); load(Session(), 2)", 0),
    ],
    ids=["cached", "invalidates", "followed"],
)
def test_a_session_whose_transactions_are_not_followed_warns_once(calls, warnings):
    needed("sqlalchemy.ext.asyncio")
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM + calls], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stderr.count("follow_sessions()") == warnings
