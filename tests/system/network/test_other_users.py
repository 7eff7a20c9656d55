"""Without a secret, a cache serves only the account that runs it, and the workers that its process has forked."""

import os
import socket
import subprocess
import sys
from contextlib import suppress

import pytest

from crdtcache import Node
from crdtcache.process.socket_owner import is_of_other_user, names_owners
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="only root can change its user")

# The imports come first, because the other user may be unable to read this Python.
BEGIN = """
import os, socket, sys
import crdtcache.followers.upstream_discovery
from crdtcache import JoinRefused, Node
from crdtcache.testing import LocalCluster

with LocalCluster(2) as cluster:
    cluster[0]["a"] = 1
    cluster.converged()

def as_other_user(address, **options):
    os.setuid(54321)
    with Node([address], control=False, **options) as node:
        try:
            print(node.wait_ready(30) and node.get("session"), flush=True)
        except JoinRefused as refusal:
            print(refusal, flush=True)
"""


def output_of(code):
    done = subprocess.run(
        [sys.executable, "-c", BEGIN + code], capture_output=True, text=True, timeout=120, check=False
    )
    return done.stdout or done.stderr


@pytest.mark.parametrize("role", ["listen=None", "follow=True"])
@pytest.mark.parametrize(("insecure", "said"), [(False, "different users"), (True, "Ada")])
def test_another_user_joins_only_an_insecure_node(role, insecure, said):
    with Node(listen="127.0.0.1:0", insecure=insecure) as node:
        node["session"] = "Ada"
        assert said in output_of(f"as_other_user({node.status()['address']!r}, {role})")


@pytest.mark.parametrize("user", [0, 54321])
def test_a_listener_that_has_answered_and_hung_up_is_known_by_its_port(user):
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as caller:
        os.fchown(listener.fileno(), user, -1)
        caller.connect(listener.getsockname())
        ends = caller.getsockname(), caller.getpeername()
        listener.accept()[0].close()
        assert is_of_other_user(*ends) is bool(user)
        listener.close()
        with pytest.raises(ConnectionResetError):
            is_of_other_user(*ends)


def test_a_forked_worker_that_gives_up_root_joins_its_parent():
    assert "Ada" in output_of("""
reader, writer = os.pipe()
if not os.fork():
    as_other_user(os.read(reader, 99).decode(), listen=None)
    os._exit(0)
with Node(listen="127.0.0.1:0") as parent:
    parent["session"] = "Ada"
    os.write(writer, parent.status()["address"].encode())
    os.wait()
""")


@pytest.mark.parametrize(
    ("port", "request_bytes", "said"),
    [
        ("resp", b"GET session\r\n", "only the user who runs it"),
        ("http", b"GET /keys/session HTTP/1.0\r\nHost: localhost\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n", " 403 "),
        ("http", b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n", " 200 "),
    ],
)
def test_a_port_without_a_password_gives_another_user_no_value(port, request_bytes, said):
    with Node(listen=None, **{port: "127.0.0.1:0"}) as node:
        node["session"] = "Ada"
        number = node.status()[port].rpartition(":")[2]
        assert said in output_of(f"""
os.setuid(54321)
with socket.socket() as client:
    client.connect(("127.0.0.1", {number}))
    client.sendall({request_bytes!r})
    print(client.recv(999))
""")


def test_where_no_owner_is_named_a_private_file_keeps_the_accounts_apart():
    said = output_of("""
import shutil, tempfile
from crdtcache.process.socket_owner import names_owners
import crdtcache.network.security.certificates
del socket.AF_NETLINK
names_owners.cache_clear()
tempfile.tempdir = os.environ["TMPDIR"] = folder = tempfile.mkdtemp(dir="/tmp")
os.chmod(folder, 0o1777)
reader, writer = os.pipe()
if not os.fork():
    os.close(writer)
    as_other_user(os.read(reader, 99).decode(), listen=None)
    os._exit(0)
with Node(listen="127.0.0.1:0") as first:
    first["session"] = "Ada"
    os.write(writer, first.status()["address"].encode())
    os.wait()
    with Node([first.status()["address"]], listen=None) as own:
        print("own:", own.wait_ready(30) and own.get("session"))
shutil.rmtree(folder)
""")
    other, _, own = said.partition("own:")
    assert "secret" in other
    assert "Ada" not in other
    assert own.strip() == "Ada"


@pytest.mark.parametrize(
    ("port", "request_bytes"),
    [("resp", b"GET session\r\n"), ("http", b"GET /keys/session HTTP/1.0\r\nHost: localhost\r\n\r\n")],
)
def test_a_port_refuses_an_unknown_owner_and_names_the_cure(monkeypatch, request, port, request_bytes):
    monkeypatch.delattr(socket, "AF_NETLINK")
    names_owners.cache_clear()
    request.addfinalizer(names_owners.cache_clear)
    with Node(listen=None, **{port: "127.0.0.1:0"}) as node:
        node["session"] = "Ada"
        with socket.create_connection(("127.0.0.1", node.status()[port].rpartition(":")[2]), 60) as client:
            client.sendall(request_bytes)
            with suppress(ConnectionResetError):
                assert b"Ada" not in client.makefile("rb").read()
        eventually(lambda: "give the port and its clients a password" in str(node.status()))
