"""Handlers with `scope="one"` run once for each event, also if only followers on other hosts have them."""

import threading
from contextlib import ExitStack
from itertools import count

import pytest

from crdtcache import Node
from crdtcache.cli.output import overview_lines
from crdtcache.followers import spreading
from crdtcache.followers.protocol import upstream
from crdtcache.node import assembly_of
from crdtcache.runtime.views import replica_view
from tests.system.followers.support import Worker, address_of, following, upstream_of
from tests.waiting import eventually

pytestmark = pytest.mark.usefixtures("long_timeouts")


class Site:
    """The replicas `a` and `b`, which have no handlers at first."""

    def __init__(self, stack):
        self._stack = stack
        self._rounds = count()
        self.handled = []
        self.handlers = []
        self.a = stack.enter_context(Node(listen="127.0.0.1:0", name="a", control=False))
        self.b = stack.enter_context(Node([address_of(self.a)], listen="127.0.0.1:0", name="b", control=False))
        assert self.b.wait_ready(20)

    def follower(self, replica):
        return self._stack.enter_context(following(address_of(replica)))

    def handle_on(self, node):
        self.handlers.append(node)
        return node.on("set", lambda event: self.handled.append((event.key, node)), prefix="job", scope="one")

    def end(self, node):
        self.handlers.remove(node)
        node.close()

    def write_jobs(self, writer):
        """Write keys that are each handled once, and return the nodes that have handled some."""
        keys = [f"job{next(self._rounds)}" for _ in range(40)]
        for replica in (self.a, self.b):  # behind what each has announced
            replica["marker"] = 1
            replica.wait_replicated(to="all", timeout=20)
        for node in self.handlers:
            len(node)  # a deputy has its share by now, and so judges its own writes as the others do
        self.handled.clear()
        for key in keys:
            writer[key] = 1
        eventually(lambda: len(self.handled) >= len(keys))
        assert writer.wait_replicated(to="all", timeout=20).ok
        for node in self.handlers:
            len(node)  # the reply is behind its events
            node.wait_handled()
        assert sorted(key for key, _ in self.handled) == sorted(keys)
        return {node.name for _, node in self.handled}


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(spreading, "nearest", lambda origins, _: origins[0])  # each follower stays where it is
    for module in (replica_view, upstream):  # on a busy machine, `on` may return before the members know of it
        monkeypatch.setattr(module, "SPREAD_S", 8)
    with ExitStack() as stack:
        yield Site(stack)


def test_one_follower_of_each_replica_takes_its_share(site):
    first, second, third = site.follower(site.a), site.follower(site.a), site.follower(site.b)
    for node in (first, second, third):
        site.handle_on(node)
    for writer in (first, second, site.b):
        assert site.write_jobs(writer) == {first.name, third.name}


def test_the_share_of_a_replica_without_followers_is_handled_too(site):
    follower = site.follower(site.a)
    site.handle_on(follower)
    assert site.write_jobs(site.b) == {follower.name}


def test_a_follower_that_only_listens_is_no_deputy(site):
    for replica in (site.a, site.b):
        site.follower(replica).on("set", lambda _: None)
    follower = site.follower(site.a)
    site.handle_on(follower)
    assert site.write_jobs(follower) == {follower.name}


def test_a_replica_with_its_own_handler_needs_no_deputy(site):
    job, web = site.follower(site.a), site.follower(site.b)
    for node in (job, web, site.a):
        site.handle_on(node)
    assert site.write_jobs(job) == {"a", web.name}


def test_the_next_follower_takes_over_from_one_that_ends_or_unsubscribes(site):
    first, second, third = site.follower(site.a), site.follower(site.a), site.follower(site.b)
    site.handle_on(first)
    site.handle_on(second)
    subscription = site.handle_on(third)
    site.end(first)
    eventually(lambda: site.a.status()["remote_followers"] == 1)
    assert site.write_jobs(second) == {second.name, third.name}
    subscription.close()
    len(third)
    assert site.write_jobs(third) == {second.name}


def test_a_former_deputy_that_subscribes_again_is_no_second_one(site):
    first, second = site.follower(site.a), site.follower(site.a)
    subscription = site.handle_on(first)
    site.handle_on(second)
    subscription.close()
    len(first)
    site.handle_on(first)
    assert site.write_jobs(site.b) == {second.name}


def test_the_followers_of_a_replica_that_ends_go_on_without_a_second_deputy(site):
    first, second = site.follower(site.a), site.follower(site.b)
    site.handle_on(first)
    site.handle_on(second)
    site.b.close()
    site.b = site.a
    eventually(lambda: upstream_of(second) == "a" and not any(peer.connected for peer in site.a.peers))
    assert site.write_jobs(second) == {first.name}


def test_a_slow_deputy_finishes_the_events_that_it_was_given(site):
    follower, may_go_on, handled = site.follower(site.a), threading.Event(), []
    follower.on("set", lambda event: may_go_on.wait(20) and handled.append(event.key), prefix="job", scope="one")
    follower.set_many({f"job{number}": 1 for number in range(20)})
    site.handle_on(site.a)
    eventually(lambda: not assembly_of(follower).roles.connection.upstream_link.deputy_among)
    may_go_on.set()
    follower.wait_handled()
    assert len(handled) == 20


def test_the_workers_of_a_host_keep_its_share(host):
    with Worker(host, one_copy_per_host="process") as worker, following(worker.address) as job:
        job.on("set", lambda event: job.incr("handled"), prefix="job", scope="one")
        link = assembly_of(job).roles.connection.upstream_link
        eventually(lambda: link.deputy_among)
        worker("cache.on('set', lambda event: cache.incr('handled', 100), prefix='job', scope='one') and 0")
        eventually(lambda: worker("cache._assembly.roles.connection.upstream_link.deputy_among"))
        eventually(lambda: not link.deputy_among)  # until it has heard that, it handles its own writes too
        job["job1"] = 1
        assert eventually(lambda: job.get("handled")) == 100
        job.wait_handled()
        assert job["handled"] == 100


@pytest.mark.parametrize("handlers", ["a", "b", "ab"])
def test_the_replicas_with_a_handler_share_all_events_at_once(site, handlers):
    for name in handlers:
        site.handle_on(getattr(site, name))
    keys = [f"job{number}" for number in range(40)]
    site.a.set_many(dict.fromkeys(keys, 1))
    assert site.a.wait_replicated(to="all", timeout=20).ok
    assert site.a.wait_handled()
    assert site.b.wait_handled()
    assert sorted(key for key, _ in site.handled) == sorted(keys)


@pytest.mark.parametrize("places", ["aa", "ab", "Aa", "Ab", "AB"])
@pytest.mark.parametrize(("kind", "prefix"), [("set", "mail"), ("deleted", "job"), ("set", "")])
def test_each_of_two_services_gets_all_its_events(site, places, kind, prefix):
    """A capital letter is a replica, and a small one is a follower of it."""
    shop, other = (site.follower(getattr(site, at)) if at.islower() else getattr(site, at.lower()) for at in places)
    heard = []
    other.on(kind, lambda event: heard.append(event.key), prefix=prefix, scope="one")
    site.handle_on(shop)
    assert site.write_jobs(site.b) == {shop.name}
    keys = [f"{prefix}:{number}" for number in range(40)]
    site.b.set_many(dict.fromkeys(keys, 1))
    assert site.b.wait_replicated(to="all", timeout=20).ok
    site.b.delete_many(keys)
    eventually(lambda: sorted(key for key in heard if ":" in key) == sorted(keys))


def test_the_workers_of_one_host_may_have_different_handlers(host):
    with Worker(host, one_copy_per_host="process") as first, Worker(host, one_copy_per_host="process") as second:
        first("cache.on('set', lambda event: cache.incr('jobs'), prefix='job:', scope='one') and 0")
        second("cache.on('set', lambda event: cache.incr('mails'), prefix='mail:', scope='one') and 0")
        first("cache.set_many({f'{kind}:{number}': 1 for kind in ('job', 'mail') for number in range(20)}) and 0")
        eventually(lambda: first("[cache.get('jobs'), cache.get('mails')]") == [20, 20])


def test_the_status_of_a_replica_counts_its_followers(site):
    followers = [site.follower(site.a) for _ in range(3)]
    assert [node.status()["remote_followers"] for node in (site.a, site.b, followers[0])] == [3, 0, 0]
    assert "3 followers on other hosts" in overview_lines([site.a.status()])
