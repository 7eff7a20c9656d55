"""The values that release 0.4.0 stored still decode, and it can read those of this checkout."""

from __future__ import annotations

import pytest

from crdtcache.core.entry import Packed
from crdtcache.values.format import decode, encode
from tests.compat.release import DATA
from tests.compat.stored_values import values
from tests.unit.values.conftest import each_encoder, registered  # noqa: F401 - fixtures

STORED = dict(map(str.split, (DATA / "values-0.4.0.txt").read_text(encoding="ascii").splitlines()))


@pytest.mark.usefixtures("each_encoder")
@pytest.mark.parametrize("name", STORED)
def test_a_value_of_the_release_decodes_and_has_the_same_bytes_today(name):
    value, stored = values()[name], Packed(bytes.fromhex(STORED[name]))
    found = decode(stored)
    assert (type(found), found, encode(found)) == (type(value), value, encode(value))
    assert (encode(value) == stored) != name.startswith("renamed")  # `Page[Item]` names the module of `Item` now
