"""Q1 to Q3: a lock or a used code outlasts the `add` of another region that replaces its entry."""

from contextlib import ExitStack, suppress

import pytest

from crdtcache import LockError, LockNotOwnedError
from tests.memory import MemoryCluster


@pytest.fixture
def cluster():
    with MemoryCluster(3, regions=["eu", "eu", "us"]) as cluster:
        cluster.cut("us")
        yield cluster


def heal(cluster):
    cluster.heal()
    assert cluster.converged()
    cluster.advance(1)


def is_free(node):
    with suppress(LockError), node.lock("job:1", timeout=0):
        return True
    return False


def redeem(node, ttl):
    return node.add("__lock__:job:1", node.name, ttl=ttl, confirm="region")


@pytest.mark.parametrize("first_to_end", [0, 1])
def test_a_lock_is_taken_until_the_holders_of_both_regions_have_released_it(cluster, first_to_end):
    blocks = [ExitStack(), ExitStack()]
    held = [blocks[0].enter_context(cluster[0].lock("job:1"))]
    cluster.advance(0.1)
    held.append(blocks[1].enter_context(cluster[2].lock("job:1")))
    heal(cluster)
    assert [each.owned() for each in held] == [True, True]
    assert [list(node) for node in cluster] == [["__lock__:job:1"]] * 3
    blocks.pop(first_to_end).close()
    for _ in range(5):
        assert not any(map(is_free, cluster))
        cluster.advance(0.1)
    blocks.pop().close()
    assert cluster.converged()
    assert is_free(cluster[1])


def test_a_code_stays_used_for_its_own_ttl_after_a_shorter_one_has_replaced_it(cluster):
    assert redeem(cluster[0], ttl=12)
    cluster.advance(0.1)
    assert redeem(cluster[2], ttl=0.5)
    cluster.advance(1)
    heal(cluster)
    assert [node.get("__lock__:job:1") for node in cluster] == [cluster[0].name] * 3
    assert not redeem(cluster[1], ttl=1)
    cluster.advance(10)
    assert redeem(cluster[1], ttl=1)


@pytest.mark.parametrize("rivals", [1, 2])
def test_a_code_stays_used_if_the_other_region_has_forgotten_later_keys_before_its_add(rivals):
    with MemoryCluster(3, regions=["eu", "eu", "us"], max_bytes=160_000, maxsize=40) as cluster:
        cluster.cut("us")
        cluster.advance(10)
        assert redeem(cluster[0], ttl=60)
        for second in range(20):
            cluster.advance(1)
            cluster[2].set_many({f"page:{second}:{number}": "x" for number in range(60)})
        assert cluster[2].stats()["forgotten"]
        for _ in range(rivals):
            assert is_free(cluster[2])
        heal(cluster)
        for _ in range(4):
            assert not any(map(is_free, cluster))
            cluster.advance(0.3)


def test_a_reservation_outlasts_the_replica_that_wrote_it(cluster):
    assert redeem(cluster[0], ttl=None)
    cluster.advance(0.1)
    with cluster[2].lock("job:1"):
        heal(cluster)
        cluster[0].close()
    cluster.advance(1)
    assert not redeem(cluster[1], ttl=1)


@pytest.mark.parametrize(
    "remove",
    [
        lambda node: node.delete("__lock__:job:1"),
        lambda node: node.namespace("__lock__").clear(),
    ],
    ids=["delete", "clear of a namespace"],
)
def test_a_removal_frees_the_key_in_all_regions(cluster, remove):
    with pytest.raises(LockNotOwnedError), cluster[0].lock("job:1", ttl=None) as held:  # noqa: PT012
        cluster.advance(0.1)
        assert redeem(cluster[2], ttl=None)
        heal(cluster)
        remove(cluster[1])
        assert is_free(cluster[1])
        cluster.advance(1)
        assert not held.owned()
        assert is_free(cluster[2])


@pytest.mark.parametrize("clearer", range(3))
@pytest.mark.parametrize("has_rival", [False, True])
def test_clears_leave_a_held_lock_and_end_a_code(cluster, clearer, has_rival):
    assert cluster[0].add("code", "used", ttl=60, confirm="region")
    with ExitStack() as blocks:
        held = [blocks.enter_context(cluster[0].lock("job:1", ttl=None))]
        cluster.advance(0.1)
        if has_rival:
            held.append(blocks.enter_context(cluster[2].lock("job:1", ttl=None)))
        heal(cluster)
        for _ in range(2):
            cluster[clearer].clear()
            assert not any(map(is_free, cluster[:2]))
            heal(cluster)
            assert not any(map(is_free, cluster))
            assert all(each.owned() for each in held)
    heal(cluster)
    assert "code" not in cluster[1]
    assert is_free(cluster[1])


def test_a_clear_revives_no_lock(cluster):
    assert is_free(cluster[0])
    cluster[0].clear()
    assert is_free(cluster[0])


def test_an_add_after_a_delete_is_no_conflict_even_if_only_the_add_arrives(cluster):
    heal(cluster)
    assert redeem(cluster[0], ttl=None)
    assert cluster.converged()
    cluster.cut("us")
    cluster[2].delete("__lock__:job:1")
    assert is_free(cluster[2])
    heal(cluster)
    assert is_free(cluster[1])
