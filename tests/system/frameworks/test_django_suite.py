"""Django's own cache tests hold for the backend."""

import re


def test_djangos_own_cache_tests(django_suite):
    code, output = django_suite()
    assert code == 0, output
    [run] = re.findall(r"^Ran (\d+) tests", output, re.MULTILINE)
    assert int(run) >= 85, output
