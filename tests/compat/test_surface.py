"""The public interface only grows: `data/surface.txt` lists what releases have offered."""

from __future__ import annotations

import pytest

from tests.compat.release import TOP, output
from tests.compat.surface import LIST, arguments, missing
from tests.extras import needed

OF_SQLALCHEMY = "contrib.sqlalchemy."  # the one adapter whose library the extra `dev` does not install


@pytest.fixture(scope="module")
def not_offered():
    return missing(LIST.read_text().splitlines(), output(TOP, "surface").splitlines())


def test_everything_that_was_released_is_still_offered(not_offered):
    assert [line for line in not_offered if not line.startswith(OF_SQLALCHEMY)] == []


def test_everything_that_was_released_for_sqlalchemy_is_still_offered(not_offered):
    needed("sqlalchemy")
    assert [line for line in not_offered if line.startswith(OF_SQLALCHEMY)] == []


@pytest.mark.long
@pytest.mark.slow
def test_no_line_of_the_release_was_taken_off_the_list(each_release):
    assert missing(output(each_release, "surface").splitlines(), LIST.read_text().splitlines()) == []


@pytest.mark.parametrize(
    ("changed", "broken"),
    [
        (lambda key, ttl=0, *, local=False, new=0: 0, []),
        (lambda key=0, ttl=0, local=False: 0, []),
        (lambda key, life=0, *, local=False: 0, ["f(ttl #2)", "f(ttl)"]),
        (lambda key, new=0, ttl=0, *, local=False: 0, ["f(ttl #2)"]),
        (lambda key, *, ttl=0, local=False: 0, ["f(ttl #2)"]),
        (lambda key, ttl=0, *, local: 0, ["f requires (key)"]),
        (lambda key, ttl=0, *, local=False, new: 0, ["f requires (key)"]),
    ],
    ids=["added", "relaxed", "renamed", "moved", "keyword only", "default removed", "new and required"],
)
def test_which_changes_of_a_signature_are_breaks(changed, broken):
    assert missing(arguments("f", lambda key, ttl=0, *, local=False: 0), arguments("f", changed)) == broken
