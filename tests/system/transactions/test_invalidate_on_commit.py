"""A change of a declared table ends the results that have read it. SHELVES_SEEDS sets the number of seeds."""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

import pytest

from crdtcache.loading.transactions.tables import DeclaredTable, DeclaredTables
from tests.extras import needed
from tests.ports import free_port

ORMS = ["django", "sqlalchemy"]


class Named(DeclaredTable):
    def cache(self):
        return None

    def names(self):
        return [self.model]


@pytest.mark.parametrize(
    ("sql", "changed"),
    [
        ("select * from plan for update", ""),
        ('UPDATE "shop"."Plan" SET price = 1', "plan"),
        ("update `order items` set plan = 1", "plan order items"),
        ("update orders set plan = 1", ""),
        ("insert into plans (id) select id from plan", ""),
        ("delete from plan", "plan"),
        ("update orders join plan using (id) set price = 1", "plan"),
        ("delete from orders where id = 1; delete from plan", "plan"),
        ("with gone as (delete from plan returning *) select * from gone", "plan"),
        ("/* why */ truncate plan", "plan"),
        ("update asset join plan using (id) set plan.price = 1", "plan"),
        (str(b"update\nplan set price = 1"), "plan"),
        ("copy plan (price) from stdin", "plan"),
        ("copy (select * from plan) to stdout", ""),
        ("copy (delete from plan returning *) to stdout", "plan"),
        ("call reprice()", "plan order items"),
    ],
)
def test_a_statement_changes_each_table_that_it_may_change(sql, changed, monkeypatch):
    monkeypatch.setattr("crdtcache.loading.transactions.tables.conclusions", [])
    monkeypatch.setattr(Named, "cache", lambda _: None)
    tables = DeclaredTables()
    tables.declare([Named(name, name, None) for name in ("plan", "order items")])
    assert " ".join(table.model for table in tables.changed_by(sql)) == changed


def test_a_table_is_known_whose_name_ends_in_a_keyword(monkeypatch):
    monkeypatch.setattr("crdtcache.loading.transactions.tables.conclusions", [])
    tables = DeclaredTables()
    tables.declare([asset := Named("asset", "asset", None)])
    assert tables.changed_by("update asset a set price = 1") == [asset]
    assert tables.changed_by("insert into asset select 1") == [asset]


def test_the_text_of_a_bulk_insert_is_not_kept(monkeypatch):
    monkeypatch.setattr("crdtcache.loading.transactions.tables.conclusions", [])
    tables = DeclaredTables()
    tables.declare([plan := Named("plan", "plan", None)])
    sql = "insert into plan values " + "(1), " * 10_000
    references = sys.getrefcount(sql)
    assert tables.changed_by(sql) == [plan]
    assert sys.getrefcount(sql) == references


def database(orm, tmp_path, postgres=None):
    needed(orm)
    if postgres:
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": postgres}
        return json.dumps(settings) if orm == "django" else f"postgresql+psycopg://postgres@/postgres?host={postgres}"
    options = {"timeout": 60, "transaction_mode": "IMMEDIATE", "init_command": "pragma synchronous = off"}
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{tmp_path}/shop.db", "OPTIONS": options}
    return json.dumps(settings) if orm == "django" else f"sqlite:///{tmp_path}/shop.db?timeout=60"


@pytest.mark.parametrize("orm", ORMS)
def test_what_ends_and_what_stays(orm, tmp_path):
    needed("aiosqlite")
    variables = {**os.environ, "SHELVES": database(orm, tmp_path), "CRDTCACHE_PRIVATE": "1"}
    command = [sys.executable, "-m", "tests.system.transactions.declared_cases", orm]
    subprocess.run(command, env=variables, check=True, timeout=120)


def ask(host, line):
    print(line, file=host.stdin, flush=True)
    return json.loads(host.stdout.readline())


@contextmanager
def two_hosts(orm, shelves, *options):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("CRDTCACHE_")}
    variables |= {"SHELVES": shelves, "CRDTCACHE_SECRET": "k3-Vq8_secret_of_the_shelves"}
    command = [sys.executable, "-m", "tests.system.transactions.shelves_host", orm, *options]
    with ExitStack() as stack:
        hosts = []
        for address in addresses:
            own = variables | {"CRDTCACHE_LISTEN": address, "CRDTCACHE_PEERS": ",".join(addresses)}
            host = subprocess.Popen(command, env=own, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            hosts.append(stack.enter_context(host))
            stack.callback(host.kill)
            print("join", file=host.stdin, flush=True)
        assert [json.loads(host.stdout.readline()) for host in hosts] == [True, True]
        ask(hosts[0], "create")
        yield hosts


def differences_at_rest(hosts):
    assert all(ask(host, "rest") for host in hosts)
    return [each for host in hosts for each in ask(host, "differences")]


def first_difference(orm, shelves, seeds, *options):
    """Let two hosts take turns to write while both read. Returns the first seed after which a result is outdated."""
    with two_hosts(orm, shelves, *options) as hosts:
        for seed in range(int(os.environ.get("SHELVES_SEEDS", seeds))):
            for host in hosts:
                ask(host, "read")
            ask(hosts[seed // 4 % 2], f"write {seed}")
            if found := differences_at_rest(hosts):
                return seed, found
        assert all(ask(host, "hits") for host in hosts)
    return None


@pytest.mark.parametrize("orm", ORMS)
def test_at_rest_each_function_equals_its_query_on_two_hosts(orm, tmp_path):
    assert first_difference(orm, database(orm, tmp_path), 24) is None


@pytest.mark.long
@pytest.mark.parametrize("orm", ORMS)
def test_a_save_ends_the_results_of_a_row_that_another_host_has_moved(orm, tmp_path):
    with two_hosts(orm, database(orm, tmp_path)) as hosts:
        for host in hosts:
            ask(host, "hold")
        ask(hosts[1], "save shop_id 2")
        time.sleep(0.6)  # a result of the next half second is not stored, because clocks differ
        assert differences_at_rest(hosts) == []
        ask(hosts[0], "save price 7")
        assert differences_at_rest(hosts) == []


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


@pytest.mark.long
def test_a_copy_into_a_table_ends_its_readers(tmp_path, postgres):
    variables = {**os.environ, "SHELVES": database("django", tmp_path, postgres), "CRDTCACHE_PRIVATE": "1"}
    drop = "shop.run('drop schema public cascade; create schema public')"
    subprocess.run([sys.executable, "-c", COPIES + drop], env=variables, check=True, timeout=120)


@pytest.mark.long
@pytest.mark.parametrize("orm", ORMS)
def test_so_it_does_on_postgres(orm, tmp_path, postgres):
    assert first_difference(orm, database(orm, tmp_path, postgres), 60) is None


@pytest.mark.long
def test_it_does_not_without_the_declarations(tmp_path):
    assert first_difference("django", database("django", tmp_path), 24, "undeclared") is not None
