"""Which results end when a declared table changes, whatever the ORM."""

from types import SimpleNamespace

import pytest

from crdtcache import EncodeError
from crdtcache.context_variables import assigned
from crdtcache.contrib._shared.internals import Internals
from crdtcache.loading.transactions import tables
from crdtcache.loading.transactions.tables import DeclaredTable, DeclaredTables, DefaultRun
from crdtcache.process import request_scope
from crdtcache.values.registry import is_result
from crdtcache.values.tag_envelope import tag_versions_in
from tests.unit.loading.test_fills import elsewhere, request
from tests.unit.loading.transactions.support import READ, WRITE, begun


class Table(DeclaredTable):
    def __init__(self, node, name="item", *, is_tagged=True, prefix=""):
        super().__init__(Table, name, (lambda row: [f"shop:{row}"]) if is_tagged else None)
        self.loads = node is not None and Internals(node).loads
        self.name = name
        self.prefix = prefix

    def cache(self):
        return self.loads or None

    def names(self):
        return [f'public."{self.name}"']

    def tag_prefix(self):
        return self.prefix


@pytest.fixture(autouse=True)
def _without_cached_pages(monkeypatch):
    """Another test of this process may have declared one."""
    monkeypatch.setattr(request_scope.RequestScope, "notes_results", False)


def declared(*each):
    declarations = DeclaredTables()
    declarations.declare([*each])
    return declarations


def readers(cache, table):
    """Store results that have read `table`, and return a function that names those which are left."""
    cache.cached(key="all")(lambda: table.note_read())()  # noqa: PLW0108
    cache.cached(key="added")(lambda: (table.note_read(), cache.add_tags("shop:1")))()
    for shop in 1, 2:
        cache.get_or_set(f"shop {shop}", table.note_read, tags=[f"shop:{shop}"])
    cache.get_or_set("other table", bool)
    assert len(cache.get_many(["all", "added", "shop 1", "shop 2"])) == 4
    return lambda: [key for key in ("all", "added", "shop 1", "shop 2") if key in cache and "other table" in cache]


ONE, TWO, NONE = {"shop:1"}, {"shop:2"}, set()


@pytest.mark.parametrize(
    ("old", "new", "left"),
    [
        (ONE, ONE, ["shop 2"]),
        (NONE, TWO, ["added", "shop 1"]),
        (TWO, NONE, ["added", "shop 1"]),
        (ONE, TWO, []),
        (None, ONE, []),
        (ONE, None, []),
    ],
    ids=["update", "insert", "delete", "move", "old unknown", "new unknown"],
)
def test_a_save_ends_the_results_of_its_rows_and_those_without_a_tag(cache, old, new, left):
    table = Table(cache)
    remaining = readers(cache, table)
    table.note_save(None, 7, old, new)
    assert remaining() == left


@pytest.mark.parametrize("options", [{"is_tagged": False}, {"prefix": None}, {"prefix": "app:"}], ids=str)
def test_each_change_ends_the_results_whose_tags_the_writer_cannot_name(cache, options):
    table = Table(cache, **options)
    remaining = readers(cache, table)
    table.note_save(None, 7, {"shop:3"}, {"shop:3"})
    assert remaining() == []


@pytest.mark.parametrize("is_tagged", [False, True])
def test_a_statement_ends_all_results(cache, is_tagged):
    table = Table(cache, is_tagged=is_tagged)
    remaining = readers(cache, table)
    table.note_write(None)
    assert remaining() == []
    assert table.tags_of(1) == (ONE if is_tagged else NONE)


def test_a_batch_with_one_untagged_result_and_a_run_without_a_result_end_with_each_change(cache):
    table = Table(cache)
    tagged, own = SimpleNamespace(tags=["shop:1"]), SimpleNamespace(tags=[f"{tables.OWN}call"])
    runs = [SimpleNamespace(added_tags=(), loads=loads) for loads in ([tagged], [tagged, own], [])]
    assert [table.tag_for(run).endswith(":bulk") for run in runs] == [True, False, False]


@pytest.mark.parametrize(
    ("change", "is_trusted"),
    [
        (lambda table, clock: None, True),
        (lambda table, clock: clock.tick(6), False),
        (lambda table, clock: table.note_write(None), False),
        (lambda table, clock: table.note_save(None, 7, ONE, ONE), True),
        (lambda table, clock: table.note_save(None, 7, ONE, TWO), False),
        (lambda table, clock: table.note_save(None, 7, None, None), False),
        (lambda table, clock: table.note_save(None, 8, ONE, TWO), True),
    ],
    ids=["none", "long ago", "statement", "update", "move", "unknown", "other row"],
)
def test_the_loaded_state_of_a_row_counts_until_it_may_have_moved(cache, clock, change, is_trusted):
    table = Table(cache)
    loaded = declared(table, Table(cache, is_tagged=False), Table(None)).moments()
    assert [*loaded] == [id(table)]
    change(table, clock)
    assert table.trusts(7, loaded) is is_trusted
    assert not table.trusts(7, {})


def test_an_insert_and_a_table_without_tags_mark_no_move(cache):
    Table(cache).note_save(None, None, NONE, ONE)
    Table(cache, is_tagged=False).note_write(None)
    traces = [Internals(cache).loads.latest(f"__tag__:__table__:item:moved{row}") for row in ("", ":None")]
    assert traces == [0, 0]


def test_a_declaration_without_a_cache_does_nothing(cache):
    table = Table(cache)
    loaded = declared(table).moments()
    table.loads = None
    table.note_write(begun(WRITE))
    with assigned(is_result, True):
        table.note_read()
    assert not table.trusts(7, loaded)


@pytest.mark.parametrize("is_committing", [False, True])
def test_a_transaction_invalidates_at_its_first_write_and_at_its_end(cache, is_committing):
    table = Table(cache)
    remaining = readers(cache, table)
    transaction = begun(WRITE)
    if is_committing:
        tables.committing.add(transaction)
    table.note_write(transaction)
    assert bool(elsewhere(remaining)) is is_committing
    elsewhere(readers, cache, table)
    table.note_write(transaction)
    assert elsewhere(remaining)
    transaction.end(committed=True)
    assert not remaining()


def test_the_read_of_a_writer_inside_a_run_belongs_to_that_run(cache):
    table = Table(cache)
    save = cache.writes("saved", tags=["team"])(lambda: table.note_read())  # noqa: PLW0108
    cache.get_or_set("outer", save)
    assert "outer" in cache
    table.note_write(None)
    assert "outer" not in cache


def test_a_query_during_the_storing_of_a_result_is_refused(cache):
    with assigned(is_result, True), pytest.raises(EncodeError, match="list"):
        declared(Table(cache)).changed_by(READ)


@pytest.mark.parametrize(
    ("sql", "changed"),
    [
        (READ, []),
        (WRITE, ["item"]),
        ("DELETE FROM item WHERE id IN (SELECT id FROM shop)", ["item"]),
        ("DELETE FROM item WHERE id = 1; DELETE FROM shop", ["item", "shop"]),
        ("TRUNCATE\\nshop", ["shop"]),
        ("CALL restock()", ["item", "shop"]),
        ("UPDATE items SET price = 1", []),
        (READ + " " * 30_000, []),
        (WRITE + " " * 30_000, ["item"]),
    ],
    ids=lambda each: each[:20] if isinstance(each, str) else "",
)
@pytest.mark.parametrize("is_in_a_run", [False, True])
def test_a_statement_changes_the_tables_that_it_may_write(cache, sql, changed, is_in_a_run):
    declarations = declared(Table(cache), Table(cache, "shop"))

    def names():
        return [table.name for table in declarations.changed_by(sql)]

    assert (cache.get_or_set("k", names) if is_in_a_run else names()) == changed
    assert declarations._concerned.cache_info().currsize == (len(sql) < 30_000 and (is_in_a_run or sql != READ))


def test_a_read_belongs_to_the_innermost_result_of_its_own_cache(cache):
    table = Table(cache)
    declarations = declared(table)
    inner = cache.cached(key="inner")(lambda: [*declarations.changed_by(READ)])
    with request():
        cache.get_or_set("outer", lambda: (inner(), cache.get_or_set("sibling", bool)))
        assert request_scope.current() not in tables._read_by
    other = type(cache)(listen=None)
    other.get_or_set("of another node", table.note_read)
    table.note_write(None)
    assert [key in cache for key in ("inner", "outer", "sibling")] == [False, False, True]
    assert [*other] == ["of another node"]


@pytest.mark.parametrize("is_page", [False, True])
def test_only_a_page_ends_with_what_its_request_has_read_before_it(cache, monkeypatch, is_page):
    monkeypatch.setattr(request_scope.RequestScope, "notes_results", True)
    other = type(cache)(listen=None)
    declarations = declared(Table(cache), Table(other, "shop"))
    tags = []

    class Page:
        def __init__(self):
            self.is_page, self.cache = is_page, Internals(cache).loads
            self.added_tags, self.loads, self.add_tags = (), (), tags.extend

    with request():
        declarations.changed_by("SELECT * FROM item, shop")
        tables._add_table_tags(Page())
    tables._add_table_tags(Page())
    assert tags == ["__tag__:__table__:item"] * is_page
    assert tables.conclusions.count(tables._add_table_tags) == 1


@pytest.mark.parametrize("source", ["table", "function", "other tag", "nothing"])
def test_the_default_of_a_framework_gets_tags_only_from_a_table(cache, source):
    table = Table(cache)
    loads = Internals(cache).loads
    produce = {
        "table": table.note_read,
        "function": cache.cached(key="inner")(lambda: table.note_read()),  # noqa: PLW0108
        "other tag": cache.cached(key="inner", tags=["team"])(lambda: 1),
        "nothing": bool,
    }
    runs = []

    def outer():
        runs.append(DefaultRun(loads, "get_or_set", produce[source], [], loads.changes.now(), 0))
        runs[0].block()

    cache.get_or_set("outer", outer)
    assert bool(runs[0].tag_versions()) is (source in ("table", "function"))
    table.note_write(None)
    assert ("outer" in cache) is (source in ("other tag", "nothing"))


@pytest.mark.parametrize(("value", "inherits"), [("of a table", True), ("of another tag", False), ("elsewhere", False)])
def test_that_default_inherits_only_from_a_value_of_its_node_that_was_made_from_a_table(cache, value, inherits):
    other = type(cache)(listen=None)
    loads = Internals(cache).loads
    cache.get_or_set("of a table", Table(cache).note_read)
    cache.set("of another tag", 1, tags=["team"])
    other.get_or_set("elsewhere", Table(other).note_read)
    reader = Internals(other if value == "elsewhere" else cache).loads.reader
    tag_versions = tag_versions_in(reader.peek_entry(value))
    run = DefaultRun(
        loads, "get_or_set", lambda: run.inherit_from(reader, value, tag_versions), [], loads.changes.now(), 0
    )
    run.block()
    assert (run.error, bool(run.learned)) == (None, inherits)
