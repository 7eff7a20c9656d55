"""`refresh_ahead` in whole requests, on a real PostgreSQL. REFRESH_REQUESTS=2000 runs longer."""

import json
import os
import subprocess
import sys

import pytest

from tests.extras import needed

pytestmark = pytest.mark.slow

REQUESTS = int(os.environ.get("REFRESH_REQUESTS", "400"))


def serve(framework, folder, *more):
    command = [sys.executable, "-m", f"tests.system.transactions.refreshes_{framework}", folder, str(REQUESTS), *more]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=200).stdout)
    print(report)
    assert (report.pop("right"), report.pop("open", 0)) == (REQUESTS, 0)
    return report


def test_no_refresh_uses_the_session_of_a_request(postgres):
    needed("asyncpg")
    report = serve("fastapi", postgres)
    assert [name for name in report if "background" in name] == ["engine in background"]
    assert min(report["attribute in caller"], report["variable in caller"]) > 5  # the first loads of five items
    assert report["failed"] == 0


def test_each_tenant_gets_its_own_rows(postgres):
    needed("django_tenants")
    assert serve("django", postgres, "tenants")["elsewhere"] > 8  # the first loads


def test_the_background_has_the_language_and_time_zone_of_the_request(postgres):
    assert serve("django", postgres, "plain")["background"] > 0


def test_without_the_background_a_thread_local_tenant_holds_and_each_refresh_runs_once(postgres):
    needed("django")
    report = serve("tenants", postgres)
    assert report["north"] == report["south"] == report["rounds"]
