"""The values that releases have stored still decode, and the releases can read those of this checkout."""

import pytest

from crdtcache.core.entry import Packed
from crdtcache.values.format import decode, encode
from tests.compat.release import DATA
from tests.compat.stored_values import values
from tests.unit.values.conftest import each_encoder, registered  # noqa: F401 - fixtures

STORED = {
    (release, name): data
    for release in ("0.4.0", "0.5.0")
    for name, data in map(str.split, (DATA / f"values-{release}.txt").read_text(encoding="ascii").splitlines())
}


@pytest.mark.usefixtures("each_encoder")
@pytest.mark.parametrize(("release", "name"), STORED)
def test_a_value_of_the_release_decodes_and_has_the_same_bytes_today(release, name):
    value, stored = values()[name], Packed(bytes.fromhex(STORED[release, name]))
    found = decode(stored)
    assert (type(found), found, encode(found)) == (type(value), value, encode(value))
    # Since 0.5.0, `Page[Item]` names the module of `Item`.
    assert (encode(value) == stored) != (release == "0.4.0" and name.startswith("renamed"))
