"""The moments at which a write of a table invalidates, and the rows and names that it must not miss."""

from contextlib import suppress
from decimal import Decimal
from enum import Enum, IntEnum

import pytest

from crdtcache import ArgumentTypeError
from crdtcache.loading.transactions.statement_tables import Verb
from crdtcache.loading.transactions.table_writes import (
    SavedRow,
    TableChange,
    changes_by,
    note_done,
    report_change,
    writing,
)
from crdtcache.loading.transactions.tables import NamedModel, Reference, each_ignored
from crdtcache.loading.transactions.tag_templates import ModelColumn, TagTemplates
from tests.unit.loading.test_fills import elsewhere
from tests.unit.loading.transactions.support import READ, WRITE, begun
from tests.unit.loading.transactions.test_tables import COLUMNS, KEYS, Host, Item, _alone, of_shop, readers, repeats  # noqa: F401 - two are fixtures

# ruff: noqa: F811


def in_autocommit(host):
    return writing(changes_by(host.tables, WRITE)[0], lambda: None, lambda _: False)


def test_a_statement_in_autocommit_invalidates_before_it_runs(cache):
    host = Host(cache)
    remaining = readers(cache, host)
    with in_autocommit(host):
        assert remaining() == []  # the writer may die right after the statement


@pytest.mark.parametrize(("error", "repeated"), [(ValueError, 0), (KeyboardInterrupt, 1)])
def test_a_statement_that_raises_invalidates_again_and_repeats_that_if_it_may_go_on(cache, repeats, error, repeated):
    host = Host(cache)
    with suppress(error), in_autocommit(host):
        remaining = readers(cache, host)
        raise error
    assert (remaining(), len(repeats)) == ([], repeated)


@pytest.mark.parametrize("error", [None, OSError()], ids=["done", "failed"])
def test_a_transaction_that_has_written_a_table_gets_no_result_of_others(cache, error):
    host = Host(cache)
    source = {"price": "old"}
    price = cache.cached(key="price")(lambda: host.read() or source["price"])
    transaction = begun(WRITE)
    host.write(transaction=transaction, error=error)
    assert elsewhere(price) == "old"
    source["price"] = "own"
    assert (price(), elsewhere(price)) == ("own", "old")


def test_a_lost_commit_invalidates_at_once_and_also_for_a_failed_statement(cache, repeats):
    host = Host(cache)
    transaction = begun(WRITE)
    host.write(transaction=transaction, error=OSError())
    remaining = elsewhere(readers, cache, host)
    transaction.note_lost_commit()
    assert elsewhere(remaining) == []
    transaction.end(committed=False)
    readers(cache, host)
    repeats[0]()
    assert remaining() == []


def test_a_transaction_that_may_end_unseen_invalidates_until_its_end_is_seen(cache, repeats):
    host = Host(cache)
    transaction = begun(WRITE, may_end_unseen=True)
    host.write(transaction=transaction)
    remaining = elsewhere(readers, cache, host)
    [again] = repeats
    again()
    assert elsewhere(remaining) == []
    transaction.end(committed=True)
    readers(cache, host)
    again()
    assert remaining() == KEYS


def test_an_invalidation_that_fails_is_logged_and_does_not_fail_the_write(cache, caplog, monkeypatch):
    host = Host(cache)
    monkeypatch.setattr(type(host.loads.invalidations), "invalidate_tags", lambda *_, **__: 1 / 0)
    host.write()
    assert "could not be invalidated" in caplog.text


def test_each_cache_gets_the_invalidations_of_its_own_declarations(cache):
    other = type(cache)(listen=None)
    host = Host(cache, None, [("shop", "")])
    second = Host(other, None)
    host.tables.append(second)
    for node, each in (cache, host), (other, second):
        node.get_or_set("price", lambda each=each: each.read("SELECT 1 FROM item, shop"))
    host.write("DELETE FROM shop")
    assert ("price" in cache, "price" in other) == (True, False)


def test_a_cache_does_not_get_the_invalidations_of_another_for_the_same_statement(cache):
    host = Host(cache, None)
    second = Host(type(cache)(listen=None), None, references=[Reference("item", "shop", "id", Verb.DELETE)])
    host.tables.append(second)
    assert not is_invalidated(cache, host, "DELETE FROM shop", READ)


def test_a_query_between_the_definitions_of_two_models_does_not_ask_the_orm_for_its_tables(cache):
    host = Host(cache)
    host.describe = lambda _: pytest.fail("the ORM cannot name its tables yet")
    assert changes_by(host.tables, READ) == ([], [])


def test_a_statement_that_changes_only_ignored_tables_is_no_change(cache):
    assert changes_by(Host(cache, ignored=[("log", "")]).tables, "DELETE FROM log") == ([], [])


def test_a_reported_change_is_counted_and_not_repeated_by_a_transaction_that_has_only_read(cache):
    host = Host(cache)
    transaction = begun(READ)
    report_change(host, ["item"])
    remaining = elsewhere(readers, cache, host)
    transaction.end(committed=True)
    assert remaining() == KEYS
    assert host.loads.usage.tables.report() == [["item", "writes", "", 1]]


# ---- rows ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("model", "has_age"), [(object, True), (Item, False)], ids=["another model", "unknown age"])
def test_a_save_whose_old_tags_are_in_doubt_invalidates_all_readers(cache, model, has_age):
    host = Host(cache)
    remaining = readers(cache, host)
    state = {"id": 7, "shop": 1}
    row = SavedRow(model, 7, state, state, host.tables.moments() if has_age else {})
    note_done([TableChange(host, host.loads, frozenset(["item"]), row)], None)
    assert remaining() == []


def test_an_insert_has_no_old_tags_and_marks_no_move(cache):
    host = Host(cache)
    loaded = host.tables.moments()
    host.save(None, 1)
    remaining = readers(cache, host)
    host.save(1, 1, loaded=loaded)
    assert remaining() == ["shop:2"]


def test_an_insert_is_never_in_doubt(cache, clock):
    host = Host(cache)
    made = host.tables.moments()
    clock.tick(60)
    remaining = readers(cache, host)
    host.save(None, 1, loaded=made)
    assert remaining() == ["shop:2"]


def test_a_save_does_not_renew_the_trust_in_the_loaded_state_of_its_row(cache, clock):
    host = Host(cache)
    loaded = host.tables.moments()
    clock.tick(4)
    transaction = begun(WRITE)
    host.save(1, 1, transaction, loaded)
    clock.tick(4)
    remaining = elsewhere(readers, cache, host)
    transaction.end(committed=True)
    assert remaining() == []


def test_a_save_of_values_without_tags_counts_as_a_move(cache):
    host = Host(cache)
    loaded = host.tables.moments()
    host.save("1", "2")
    remaining = readers(cache, host)
    host.save(1, 1, loaded=loaded)
    assert remaining() == []


def test_a_transaction_does_not_take_its_own_move_for_that_of_another(cache):
    host = Host(cache)
    transaction = begun(WRITE)
    host.save(1, 3, transaction)
    remaining = elsewhere(readers, cache, host)
    transaction.end(committed=True)
    assert remaining() == ["shop:2"]


def test_its_own_move_does_not_hide_an_earlier_one_of_another(cache):
    host = Host(cache)
    loaded = host.tables.moments()
    host.save(1, 2)
    row = SavedRow(Item, 7, {"id": 7, "shop": 1}, {"id": 7, "shop": 3}, loaded)
    with writing([TableChange(host, host.loads, frozenset(["item"]), row)], lambda: None, lambda _: False):
        remaining = readers(cache, host)
    assert remaining() == []


class Size(IntEnum):
    LARGE = 3


class Named(Enum):
    LARGE = 3


@pytest.mark.parametrize(
    ("kind", "value", "tags"),
    [
        (int, Size.LARGE, {"3"}),
        (Named, Named.LARGE, {"Named.LARGE"}),
        (int, Named.LARGE, None),
        (str, Size.LARGE, None),
        (Decimal, Decimal("3.0"), None),
        (str, "", None),
    ],
)
def test_a_value_gives_a_tag_only_if_it_will_be_loaded_with_the_same_text(kind, value, tags):
    templates = TagTemplates(Item, lambda row: [f"{row.size}"], {"size": ModelColumn("size", kind, is_key=False)})
    assert templates.tags_of({"size": value}) == tags


def test_a_column_with_a_format_can_make_any_text():
    assert TagTemplates(Item, lambda row: [f"month:{row.day:%B}"], COLUMNS).can_make("month:May")


# ---- tables ----------------------------------------------------------------------------------------------------------


def is_invalidated(cache, host, sql, read="SELECT 1 FROM item, shop"):
    cache.get_or_set("result", lambda: host.read(read))
    assert "result" in cache
    host.write(sql)
    return "result" not in cache


@pytest.mark.parametrize("sql", ["TRUNCATE owner CASCADE", "DELETE FROM region"])
def test_the_database_changes_a_table_through_a_chain_of_foreign_keys(cache, sql):
    references = [Reference("kind", "region", "id", Verb.UPDATE), Reference("item", "kind", "code", None, Verb.UPDATE)]
    references += [Reference("item", "owner", "id", None)]
    assert is_invalidated(cache, Host(cache, None, references=references), sql)


def test_a_declared_table_cannot_be_ignored(cache):
    assert is_invalidated(cache, Host(cache, None, [("item", "")]), WRITE)


class WithNamesakes(Host):
    def describe(self, schema):
        super().describe(schema)
        for spelling in "public.shop", "audit.shop", "audit.log":
            schema.add_table(spelling)


@pytest.mark.parametrize(
    ("ignored", "sql", "counts"),
    [
        (["audit.shop"], "DELETE FROM public.shop", True),
        (["audit.shop", "public.shop"], "DELETE FROM public.shop", False),
        (["log"], "DELETE FROM audit.log", False),
    ],
)
def test_a_table_is_ignored_only_together_with_its_namesakes_in_other_schemas(cache, ignored, sql, counts):
    host = WithNamesakes(cache, None, [(table, "") for table in ignored])
    assert is_invalidated(cache, host, sql, "SELECT 1 FROM item, public.shop, audit.log") is counts


def test_a_procedure_may_change_each_table_with_a_model(cache):
    assert "log" in WithNamesakes(cache).effect_of("CALL restock()").cascaded


def test_a_foreign_key_of_a_later_model_counts(cache):
    host = Host(cache, None)
    assert not is_invalidated(cache, host, "DELETE FROM owner")
    host.references = [Reference("item", "owner", "id", Verb.DELETE)]
    host.tables.refresh()
    assert is_invalidated(cache, host, "DELETE FROM owner")


def test_each_table_of_a_model_also_has_the_tag_of_the_model(cache):
    schema = Host(cache).schema
    schema.cover(NamedModel(Item, "Book", TagTemplates(Item, of_shop, COLUMNS)), ["Book", "product"])
    assert schema.counted(["product"]) == {"product", "Book"}


def test_ignore_takes_the_names_of_tables_and_the_columns_of_the_orm():
    assert each_ignored(["log", Item], {Item: ("item", "views")}.get) == {("log", ""), ("item", "views")}
    with pytest.raises(ArgumentTypeError, match="ignore="):
        each_ignored([""], lambda _: None)
