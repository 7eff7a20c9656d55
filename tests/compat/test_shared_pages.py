"""A page that a release has shared among visitors by mistake is not served after the upgrade."""

import pytest

from tests.compat.release import TOP, output
from tests.extras import needed

needed("fastapi")
needed("itsdangerous")


@pytest.mark.slow
@pytest.mark.parametrize("each_release", ["0.11.0"], indirect=True)
def test_a_page_of_one_visitor_does_not_outlive_the_upgrade(each_release, tmp_path):
    assert output(each_release, "shared_page", tmp_path, "ada") == "ada\n"
    assert output(each_release, "shared_page", tmp_path, "bob") == "ada\n"  # the fault of that release
    assert output(TOP, "shared_page", tmp_path, "eve") == "eve\n"
