"""A mistake that only a host can notice names its cause in `crdtcache status` and in the log."""

import os
import secrets
import tempfile
from contextlib import contextmanager

import pytest

from crdtcache import Node
from crdtcache.cli.commands import main
from crdtcache.network.connecting import seed_lookup
from crdtcache.timeouts import TIMEOUTS
from tests.ports import free_port
from tests.waiting import eventually

SECRET = "only-for-this-test-0123456789abcdef"


@contextmanager
def own_tmpdir(monkeypatch):
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, monkeypatch.context() as patch:
        patch.setenv("TMPDIR", folder)
        patch.setattr(tempfile, "tempdir", folder)
        yield


@pytest.fixture(autouse=True)
def own_machine(monkeypatch):
    with own_tmpdir(monkeypatch):
        yield


@pytest.fixture
def status(capsys):
    def run(*words):
        main(["status", *words])
        return capsys.readouterr().out

    return run


@pytest.fixture
def is_named(status, caplog):
    return lambda *parts: all(part in text for text in (status(), caplog.text) for part in parts)


def resolve(monkeypatch, **addresses):
    monkeypatch.setattr(seed_lookup, "hosts_of", lambda name: [addresses[name]])


def kinds(node):
    return {each["kind"] for each in node.status()["condition_records"]}


def test_a_right_pair_has_the_names_of_its_url_and_no_condition(monkeypatch, status, caplog):
    monkeypatch.setattr(TIMEOUTS, "overlap_s", 0)
    resolve(monkeypatch, web1="127.0.0.2", web2="127.0.0.3")
    port = free_port()
    options = {"peers": f"web1:{port},web2:{port}", "secret": SECRET, "close_timeout": 1}
    with (
        Node(listen=f"127.0.0.2:{port}", one_copy_per_host=True, **options) as one,
        Node(listen=f"127.0.0.3:{port}", control=False, max_bytes="20MB", **options) as other,
    ):
        assert one.wait_ready(60, min_peers=1)
        assert other.wait_ready(60, min_peers=1)
        lines = status().splitlines()
        assert lines[0].endswith(": ready, 2 of 2 hosts reached")
        assert lines[2].startswith("  web1  this host, release ")
        assert lines[3].startswith("  web2  connected")
        assert "max_bytes differs: 20.0 MB there, 256.0 MB here" in lines[3]
        assert kinds(one) == kinds(other) == set()


def test_all_seeds_resolve_to_this_host(monkeypatch, is_named):
    resolve(monkeypatch, web1="127.0.1.1", web2="127.0.1.1")
    port = free_port()
    with Node(f"web1:{port},web2:{port}", listen=f"127.0.1.1:{port}", secret=SECRET):
        eventually(lambda: is_named("(web1, web2) resolve to this host (127.0.1.1)", "/etc/hosts"))


def test_a_variable_binds_the_host_to_loopback(monkeypatch, is_named, status):
    resolve(monkeypatch, web1="127.0.0.2", web2="127.0.0.3")
    port = free_port()
    monkeypatch.setenv("CRDTCACHE_URL", f"crdtcache://:{SECRET}@web1:{port},web2:{port}/shop")
    monkeypatch.setenv("CRDTCACHE_LISTEN", f"127.0.0.1:{port}")
    with Node.from_env(close_timeout=1):
        eventually(lambda: is_named("listens only on loopback", "from CRDTCACHE_LISTEN"))
        assert "web2 never reached" in " ".join(status().split())


def test_a_follower_whose_replicas_are_down_says_just_that(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_URL", f"crdtcache://:{SECRET}@127.0.0.1:{free_port()}/shop")
    monkeypatch.setenv("CRDTCACHE_FOLLOW", "true")
    with Node.from_env(close_timeout=1) as node:
        [text] = eventually(lambda: node.status()["conditions"])
        assert "has no replica to follow (127.0.0.1:" in text


def test_a_second_replica_with_a_private_tmpdir(monkeypatch, tmp_path, is_named):
    address = f"127.0.0.1:{free_port()}"
    options = {"peers": address, "listen": address, "one_copy_per_host": True, "path": tmp_path}
    with Node(**options) as first, own_tmpdir(monkeypatch), Node(**options) as second:
        assert second.wait_ready(60, min_peers=1)
        assert kinds(second) == set()  # so far, it may be a deploy
        monkeypatch.setattr(TIMEOUTS, "overlap_s", 0)
        eventually(lambda: is_named(f"a second replica runs on this host, {first.name}", "PrivateTmp="))
        eventually(lambda: is_named(f"not saved in {tmp_path}, because pid {os.getpid()} on"))


def test_a_development_server_may_start_after_another_process_of_its_project(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "overlap_s", 0)
    monkeypatch.setattr("crdtcache.config.addresses._OWN_PORTS", [free_port()])  # other tests use the real ones
    monkeypatch.setenv("CRDTCACHE_URL", f"crdtcache:///shop{secrets.token_hex(4)}")
    with Node.from_env() as shell, Node.from_env(one_copy_per_host=True) as server:
        assert server.wait_ready(60, min_peers=1)
        assert kinds(shell) == kinds(server) == set()


def test_workers_that_share_a_folder_have_no_condition_and_keep_it(monkeypatch, tmp_path):
    monkeypatch.setattr(TIMEOUTS, "overlap_s", 0)
    address = f"127.0.0.1:{free_port()}"
    with Node(address, listen=address, path=tmp_path) as first, Node(address, listen=address, path=tmp_path) as second:
        assert second.wait_ready(60, min_peers=1)
        second["price"] = 10
        second.wait_replicated(timeout=60)
        assert kinds(first) == kinds(second) == set()
    with Node(listen=None, path=tmp_path) as later:
        assert (dict(later), kinds(later)) == ({"price": 10}, set())


class Cart:
    """Only a pickle can hold it."""


def test_the_hosts_sign_with_different_keys(status, caplog):
    with Node(listen="127.0.0.1:0", pickle_key="one-key-" * 4, control=False) as one:
        one["cart"] = Cart()
        with Node(one.status()["address"], listen="127.0.0.1:0", pickle_key="other-key-" * 4) as other:
            assert other.wait_ready(60)
            assert kinds(other) == set()
            assert other.get("cart") is None
            for text in (status(), caplog.text):
                assert "the same SECRET_KEY" in text
                assert "-key-" not in text


def test_a_private_cache_says_so(monkeypatch, status):
    monkeypatch.setenv("CRDTCACHE_PRIVATE", "1")
    with Node.from_env():
        assert "! CRDTCACHE_PRIVATE is set" in status()
