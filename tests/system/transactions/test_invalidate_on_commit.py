"""A change of a declared table ends the results that have read it. SHELVES_SEEDS sets the number of seeds."""

import json
import os
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.compat.conftest import unpacked
from tests.extras import needed
from tests.ports import free_port
from tests.system.transactions import wagtail_hosts

ORMS = ["django", "sqlalchemy"]


def database(orm, tmp_path, postgres=None, mariadb=None):
    needed(orm)
    name = f"shelves_{uuid.uuid4().hex}"
    if postgres:
        with needed("psycopg").connect(host=postgres, user="postgres", autocommit=True) as connection:
            connection.execute(f"create database {name}")
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "USER": "postgres", "HOST": postgres}
        return json.dumps(settings) if orm == "django" else f"postgresql+psycopg://postgres@/{name}?host={postgres}"
    if mariadb:
        socket = mariadb.partition("unix_socket=")[2]
        with needed("pymysql").connect(unix_socket=socket, user="root") as connection:
            connection.query(f"create database {name}")
        settings = {"ENGINE": "django.db.backends.mysql", "NAME": name, "USER": "root", "HOST": socket}
        return json.dumps(settings) if orm == "django" else mariadb.replace("/test?", f"/{name}?")
    options = {"timeout": 60, "transaction_mode": "IMMEDIATE", "init_command": "pragma synchronous = off"}
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{tmp_path}/shop.db", "OPTIONS": options}
    return json.dumps(settings) if orm == "django" else f"sqlite:///{tmp_path}/shop.db?timeout=60"


@pytest.mark.parametrize("orm", ORMS)
@pytest.mark.parametrize("cases", ["declared_cases", "whole_cases"])
def test_what_ends_and_what_stays(orm, cases, tmp_path):
    needed("aiosqlite")
    variables = {**os.environ, "SHELVES": database(orm, tmp_path), "CRDTCACHE_PRIVATE": "1"}
    command = [sys.executable, "-m", f"tests.system.transactions.{cases}", orm]
    subprocess.run(command, env=variables, check=True, timeout=120)


def test_a_result_from_the_snapshot_of_an_unfinished_async_stream_is_not_stored(tmp_path):
    needed("sqlalchemy")
    needed("aiosqlite")
    command = [sys.executable, "-m", "tests.system.transactions.streamed_rows", tmp_path / "shop.db"]
    assert subprocess.check_output(command, text=True, timeout=120).split() == ["5", "7"]


def ask(host, line):
    print(line, file=host.stdin, flush=True)
    return json.loads(host.stdout.readline())


@contextmanager
def two_hosts(orm, shelves, releases=("first", "first"), former_tree=None):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("CRDTCACHE_")}
    variables |= {"SHELVES": shelves, "CRDTCACHE_SECRET": "k3-Vq8_secret_of_the_shelves"}
    command = [sys.executable, "-m", "tests.system.transactions.shelves_host", orm]
    with ExitStack() as stack:
        hosts = []
        for address, release in zip(addresses, releases, strict=True):
            own = variables | {"CRDTCACHE_LISTEN": address, "CRDTCACHE_PEERS": ",".join(addresses)}
            own |= {"PYTHONPATH": str(Path.cwd())}
            folder = former_tree if release == "former" else None
            host = subprocess.Popen(
                [*command, release], env=own, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            hosts.append(stack.enter_context(host))
            stack.callback(host.kill)
            print("join", file=host.stdin, flush=True)
        assert [json.loads(host.stdout.readline()) for host in hosts] == [True, True]
        ask(hosts[0], "create")
        yield hosts


def differences_at_rest(hosts):
    assert all(ask(host, "rest") for host in hosts)
    return [each for host in hosts for each in ask(host, "differences")]


def first_difference(orm, shelves, seeds, releases=("first", "first"), sqlite_file=None):
    """Let two hosts take turns to write while both read. Returns the first seed after which a result is outdated."""
    with two_hosts(orm, shelves, releases) as hosts:
        for seed in range(int(os.environ.get("SHELVES_SEEDS", seeds))):
            for host in hosts:
                ask(host, "read")
            ask(hosts[seed // 4 % 2], f"write {seed}")
            if found := differences_at_rest(hosts):
                return seed, found
        assert all(ask(host, "hits") for host in hosts)
        assert not (sqlite_file and ask(hosts[0], f"wrong_tables {sqlite_file}"))
    return None


@pytest.mark.parametrize("orm", ORMS)
def test_at_rest_each_function_equals_its_query_on_two_hosts(orm, tmp_path):
    assert first_difference(orm, database(orm, tmp_path), 24, sqlite_file=tmp_path / "shop.db") is None


@pytest.mark.long
@pytest.mark.parametrize("orm", ORMS)
def test_a_save_ends_the_results_of_a_row_that_another_host_has_moved(orm, tmp_path):
    with two_hosts(orm, database(orm, tmp_path)) as hosts:
        for host in hosts:
            ask(host, "hold")
        ask(hosts[1], "save shop_id 2")
        time.sleep(1.1)  # a result of the next second may not be stored, because clocks differ
        assert differences_at_rest(hosts) == []
        ask(hosts[0], "save price 7")
        assert differences_at_rest(hosts) == []


@pytest.mark.long
@pytest.mark.parametrize("orm", ORMS)
def test_changes_cross_to_and_from_a_host_of_0_15_0(orm, tmp_path, tmp_path_factory):
    tree = unpacked("0.15.0", tmp_path_factory)
    with two_hosts(orm, database(orm, tmp_path), ["first", "former"], tree) as (new, old):
        ask(old, "hold")
        for host, line in [
            (old, "save price 7"),
            (old, "save shop_id 2"),
            *((new, f"write {each}") for each in range(8)),
        ]:
            time.sleep(1.1)  # so that the results are stored
            assert differences_at_rest([new, old]) == []
            ask(host, line)
            assert differences_at_rest([new, old]) == [], line


COPIES = """
from django.test import override_settings
from tests.system.transactions import shelves_django as shop

shop.create(), shop.declare()
total = shop.cached(ttl="1h")(shop.total)
for count, debug in enumerate([False, True]):
    assert total() == (count, 5 * count)
    with override_settings(DEBUG=debug), shop.connection.cursor() as cursor:
        with cursor.copy("copy shelves_product to stdout") as stream:
            assert len([*stream.rows()]) == count
        assert total.key() in shop.node()
        with cursor.copy("copy shelves_product (shop_id, price) from stdin") as stream:
            stream.write_row((1, 5))
assert total() == (2, 10)
"""


FUNCTIONS = """
from django.db import transaction
from psycopg import sql
from tests.system.transactions import shelves_django as shop

shop.create(), shop.declare()
shop.run("create function pay() returns void language sql as 'insert into shelves_shop values (4, 4)'")
composed = sql.SQL("select count(*) from {}").format(sql.Identifier("shelves_shop"))
count = shop.cached(ttl="1h")(lambda: shop.run(composed))
for query, is_stored in ("select pay()", False), (t"select set_config('shop.tenant', {"7":l}, true)", True):
    with transaction.atomic():
        shop.run(query)
        count()
        transaction.set_rollback(True)
    assert (count.key() in shop.node()) is is_stored
with shop.connection.connection.transaction():
    shop.run("insert into shelves_shop values (5, 5)")
    assert count() == [(4,)] and count.key() not in shop.node()
"""


@pytest.mark.long
def test_postgres_and_its_driver_say_whether_a_transaction_has_written(tmp_path, postgres):
    variables = {**os.environ, "SHELVES": database("django", tmp_path, postgres), "CRDTCACHE_PRIVATE": "1"}
    subprocess.run([sys.executable, "-c", FUNCTIONS], env=variables, check=True, timeout=120)


@pytest.mark.long
def test_a_copy_into_a_table_ends_its_readers(tmp_path, postgres):
    variables = {**os.environ, "SHELVES": database("django", tmp_path, postgres), "CRDTCACHE_PRIVATE": "1"}
    subprocess.run([sys.executable, "-c", COPIES], env=variables, check=True, timeout=120)


@pytest.mark.long
@pytest.mark.parametrize(
    ("server", "second_release"), [("postgres", "first"), ("postgres", "next"), ("mariadb", "next"), (None, "next")]
)
@pytest.mark.parametrize("orm", ORMS)
def test_so_it_does_on_each_database_and_beside_another_release(orm, server, second_release, tmp_path, request):
    shelves = database(orm, tmp_path, **({server: request.getfixturevalue(server)} if server else {}))
    assert first_difference(orm, shelves, 40, ["first", second_release]) is None


@pytest.mark.long
def test_wagtail_with_one_line_answers_as_without_a_cache(tmp_path):
    needed("wagtail")
    with wagtail_hosts.Site(tmp_path, database("django", tmp_path)) as site:
        site.open()
        assert site.hit_rate() >= 0.95
        for number, edit in enumerate(
            ["publish", "draft", "restrict", "deploy", "open", "move", "unpublish", "publish"]
        ):
            site.edit(edit, number)
            assert site.hit_rate() >= 0.95, edit
        assert site.statuses == {200, 302, 404}


@pytest.mark.long
def test_it_does_not_without_the_declarations(tmp_path):
    assert first_difference("django", database("django", tmp_path), 24, ["undeclared"] * 2) is not None
