"""`writes` and `invalidates`: what a function changes elsewhere is changed in the cache too, by one line above it."""

import asyncio
import functools
import inspect
import threading

import pytest
import trio

from crdtcache import MISSING
from crdtcache.cache.state.write_gate import Outcome
from crdtcache.errors import ConfigError, NotSaved
from crdtcache.node import Node
from crdtcache.testing import FakeClock

both_loops = pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])


class User:
    def __init__(self, number: int) -> None:
        self.id = number


@pytest.fixture
def node():
    return Node()


def test_a_cached_function_is_no_key_of_what_is_written(node):
    load = node.cached(key="user:{user_id}")(lambda user_id: "Ada")
    with pytest.raises(ConfigError, match=r"load\.key"):
        node.writes(load)(len)


def test_a_disk_that_fails_prevents_no_invalidation(node, caplog):
    def fail():
        raise NotSaved("the disk is full")

    node.update(a=1, b=2, c=3)
    node._assembly.state.saved = fail
    node.invalidates("a", "b", "c")(lambda: None)()
    assert list(node) == []
    with pytest.raises(NotSaved):
        node.set_many(dict.fromkeys(range(5_000), 1))
    assert len(node) == 5_000
    assert "the disk is full" in caplog.text


def test_what_a_function_returns_is_written_through():
    node = Node(clock=FakeClock())

    @node.writes("user:{user.id}", ttl=60)
    def save(user: User, name: str = "Ada") -> dict[str, str]:
        """Its docstring."""
        return {"name": name}

    assert save(User(7)) == {"name": "Ada"} == node["user:7"]
    assert save(User(7), name="Grace") == node["user:7"]
    assert 59 < node.ttl("user:7") <= 60
    assert (save.__name__, save.__doc__) == ("save", "Its docstring.")


def test_a_function_that_returns_nothing_deletes_what_is_old_now(node):
    database = {}

    @node.cached(key="user:{user_id}")
    def load(user_id):
        return database.get(user_id)

    @node.writes("user:{user_id}")
    def save(user_id, name):
        database[user_id] = name

    for name in ("Ada", "Grace"):
        save(7, name)
        assert load(7) == name


@pytest.mark.parametrize("waits", [False, True], ids=["def", "async def"])
def test_a_function_that_fails_deletes_what_may_be_old_now(node, waits):
    def save() -> int:
        raise TimeoutError("the database has not answered")

    async def asave() -> int:
        save()

    node["k"] = "before"
    with pytest.raises(TimeoutError):
        trio.run(node.writes("k")(asave)) if waits else node.writes("k")(save)()
    assert "k" not in node


def test_a_result_that_cannot_be_stored_deletes_what_is_old_now(node, caplog):
    @node.writes("k")
    def save() -> object:
        return object()

    node["k"] = "before"
    save()
    save()
    assert "k" not in node
    assert caplog.text.count("not cached") == 1
    assert node.stats()["unstored"] == 2


def test_invalidating_a_cached_function_a_key_and_what_a_function_says(node):
    @node.cached
    def get_user(user_id: int, lang: str = "en") -> str:
        return f"user {user_id} {lang}"

    @node.invalidates(get_user, "user:{user_id}", lambda user_id, name: ("names", name))
    def rename(user_id: int, name: str) -> None:
        assert get_user.peek(user_id)

    get_user(7)
    get_user(7, "de")
    get_user(8)
    node.update({"user:7": 1, "user:8": 1, ("names", "Ada"): 1, ("names", "Grace"): 1})
    rename(7, name="Ada")
    assert sorted(map(str, node)) == sorted(map(str, [get_user.key(8), "user:8", ("names", "Grace")]))


def test_invalidating_what_takes_any_arguments(node):
    stock = {"tea": 1}

    @node.cached
    def search(text, /, *tags, **options):
        return stock[text]

    @node.invalidates(search)
    def change(text, *tags, **options):
        stock[text] += 1

    for args, kwargs in [(("tea",), {}), (("tea", "green"), {}), (("tea", "green", 2), {"size": 1})]:
        found = search(*args, **kwargs)
        change(*args, **kwargs)
        assert search(*args, **kwargs) == found + 1


def test_invalidating_needs_no_parameter_that_is_no_part_of_the_key(node):
    database = {"tea": 1}

    @node.cached(ignore=["connection"])
    def left(connection, item):
        return connection[item]

    @node.invalidates(left)
    def sell(item):
        database[item] = 0

    assert left(database, "tea") == 1
    sell("tea")
    assert left(database, "tea") == 0


def test_invalidating_a_class_method_whose_class_does_not_matter(node):
    class Shop:
        stock = 1

        @classmethod
        @node.cached(ignore=["cls"])
        def left(cls, item):
            return cls.stock

    @node.invalidates(Shop.__dict__["left"].__func__)
    def sell(item):
        Shop.stock = 0

    assert Shop.left("tea") == 1
    sell("tea")
    assert Shop.left("tea") == 0


def test_invalidating_the_method_of_an_object(node):
    class Shop:
        def __init__(self, name):
            self.name = name
            self.stock = 1

        @node.cached(key="{self.name}:{item}")
        def left(self, item):
            return self.stock

    eu, us = Shop("eu"), Shop("us")

    @node.invalidates(eu.left)
    def sell(item):
        eu.stock = us.stock = 0

    assert (eu.left("tea"), us.left("tea")) == (1, 1)
    sell("tea")
    assert (eu.left("tea"), us.left("tea")) == (0, 1)


def test_a_function_that_fails_invalidates_all_the_same(node):
    @node.invalidates("k")
    def save() -> None:
        raise TimeoutError("the database has not answered")

    node["k"] = 1
    with pytest.raises(TimeoutError):
        save()
    assert "k" not in node


@both_loops
def test_async_functions_stay_async_and_act_when_they_are_through(node, run):
    @node.cached(key="user:{user_id}")
    async def load(user_id: int) -> str:
        return "loaded"

    @node.writes("user:{user_id}")
    async def save(user_id: int) -> str:
        assert "user:1" not in node
        return "saved"

    @node.invalidates(load)
    async def drop(user_id: int) -> str:
        assert "user:1" in node
        return "dropped"

    async def main():
        assert await save(1) == node["user:1"] == await load(1) == "saved"
        assert await drop(user_id=1) == "dropped"
        assert "user:1" not in node

    assert inspect.iscoroutinefunction(save)
    assert inspect.iscoroutinefunction(drop)
    run(main)


def test_methods(node):
    class Accounts:
        region = "eu"

        @node.cached(key="account:{self.region}:{number}")
        def find(self, number: int) -> int:
            return number

        @node.writes("account:{self.region}:{number}")
        def save(self, number: int) -> int:
            return -number

        @node.invalidates(find)
        def close(self, number: int) -> None:
            pass

    accounts = Accounts()
    assert (accounts.find(5), accounts.save(5), accounts.find(5)) == (5, -5, -5)
    accounts.close(number=5)
    assert accounts.find(5) == 5


def test_they_stand_on_one_another(node):
    @node.invalidates("list")
    @node.writes("item:{number}")
    def save(number: int) -> int:
        return number

    node["list"] = [1]
    save(2)
    assert dict(node) == {"item:2": 2}


def test_mistakes_are_reported_at_the_decorator(node):
    @node.cached
    def get_user(user_id: int, lang: str = "en") -> str:
        return ""

    for decorate in (
        lambda: node.writes("user:{nobody}")(lambda x: x),
        lambda: node.writes(5)(lambda x: x),
        lambda: node.invalidates()(lambda x: x),
        lambda: node.invalidates("user:{nobody}")(lambda x: x),
        lambda: node.invalidates("k")(classmethod(lambda cls: 1)),
    ):
        with pytest.raises(ConfigError):
            decorate()
    with pytest.raises(ConfigError, match="needs user_id"):
        node.invalidates(get_user)(lambda number: number)


def test_of_two_saves_that_overlap_the_cache_keeps_none(node):
    database = {}
    first_is_in, go_on = threading.Event(), threading.Event()

    @node.writes("user:{i}")
    def save(i, name):
        database[i] = name
        if name == "slow":
            first_is_in.set()
            assert go_on.wait(10)
        return name

    slow = threading.Thread(target=save, args=(1, "slow"))
    slow.start()
    assert first_is_in.wait(10)
    save(1, "quick")
    assert node["user:1"] == "quick"
    go_on.set()
    slow.join(10)
    assert node.get("user:1") is None  # the database may have either
    save(1, "later")
    assert node["user:1"] == "later"


def test_of_two_saves_that_overlap_none_is_kept_if_the_first_one_also_ends_first():
    clock = FakeClock()
    node = Node(clock=clock)
    save = node.writes("user:1")(lambda name, meanwhile: meanwhile() or name)
    second_is_in, go_on = threading.Event(), threading.Event()

    def stay_in():
        second_is_in.set()
        assert go_on.wait(10)

    second = threading.Thread(target=save, args=("older", stay_in))

    def begin_the_second():
        clock.tick(0.01)
        second.start()
        assert second_is_in.wait(10)

    save("newer", begin_the_second)
    clock.tick(0.01)
    assert node["user:1"] == "newer"
    go_on.set()
    second.join(10)
    assert node.get("user:1") is None


def test_a_load_that_began_before_a_save_leaves_no_old_value_if_the_key_was_deleted_in_the_same_moment():
    node = Node(clock=FakeClock())
    node.delete("user:1")
    began = node._loads.began("user:1")
    node.writes("user:1")(lambda: "new")()
    assert node._loads.store_loaded("user:1", "old", None, began) == (Outcome.LOST_RACE, None)
    assert node["user:1"] == "new"


def test_a_load_that_began_during_a_slow_save_leaves_no_old_value():
    clock = FakeClock()
    node = Node(clock=clock)
    loads = []

    @node.writes("user:1")
    def save(name):
        clock.tick(2)
        loads.append(node._loads.began("user:1"))  # it reads what `save` has not changed yet
        return name

    save("new")
    assert node._loads.store_loaded("user:1", "old", None, loads[0]) == (Outcome.LOST_RACE, None)
    assert node.get("user:1") is None


def test_the_function_itself_may_make_the_key(node):
    class User:
        id = None

    @node.writes("user:{user.id}")
    def create(user):
        user.id = 7
        return "Ada"

    create(User())
    assert dict(node) == {"user:7": "Ada"}


@pytest.mark.parametrize("key", ["user:{data[id]}", lambda data: f"user:{data.get('id')}"])
def test_a_function_may_take_the_id_out_of_its_argument(node, key):
    node["user:7"] = {"name": "old"}

    @node.writes(key)
    def save(data):
        data.pop("id")
        return data

    assert save({"id": 7, "name": "new"}) == {"name": "new"}
    assert node.get("user:7") != {"name": "old"}


@both_loops
def test_a_plain_decorator_may_stand_between_it_and_a_coroutine_function(node, run):
    """Such a decorator returns a coroutine, and nothing has been written when it does."""
    database = {1: "old"}

    def logged(function):
        @functools.wraps(function)
        def wrapper(*args):
            return function(*args)

        return wrapper

    @node.invalidates("page:{number}")
    @logged
    async def publish(number: int) -> None:
        node[f"page:{number}"] = database[number]  # another request, which still reads the old text
        database[number] = "new"

    @node.writes("user:{number}")
    @logged
    async def save(number: int) -> str:
        return "Ada"

    async def main() -> None:
        await publish(1)
        assert await save(7) == "Ada"

    run(main)
    assert "page:1" not in node
    assert node["user:7"] == "Ada"


@pytest.mark.parametrize("key", [None, "p:{user}:{language}", "p:{language}:{user}", "{language}{user}"])
@pytest.mark.parametrize("user", [1, "a:b", "long" * 400], ids=["number", "ambiguous", "long"])
def test_a_default_that_the_writer_lacks_stands_for_all_values(node, key, user):
    profile = node.cached(key=key)(lambda user, language="en": "old")
    languages = ["en", "de", None, "x" * 2_000]
    for language in languages:
        profile(user, language), profile(10, language)
    node.invalidates(profile)(lambda user: None)(user)
    assert [profile.peek(user, language) for language in languages] == [MISSING] * 4
    assert [profile.peek(10, language) for language in languages[:3]] == ["old"] * 3


def test_a_default_that_the_writer_lacks_stands_for_all_values_with_a_key_function(node):
    profile = node.cached(key=lambda user, language="en": (user, language))(lambda user, language="en": "old")
    calls = [(1, "en"), (1, "de"), (2, "de")]
    for call in calls:
        profile(*call)
    node.invalidates(profile)(lambda user: None)(1)
    assert [profile.peek(*call) for call in calls] == [MISSING, MISSING, "old"]
