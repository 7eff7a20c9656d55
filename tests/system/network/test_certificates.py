"""Encryption and certificates on real connections."""

import os
import subprocess
import sys
from functools import partial

import pytest
import trio

from crdtcache import Node
from tests.system.network.support import Party, running
from tests.unit.network.test_certificates import Authority
from tests.waiting import aeventually


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


async def test_nothing_of_keys_values_or_names_travels_in_clear_text():
    heard = bytearray()

    async def tap(near):
        port = int(first.driver.address.rpartition(":")[2])
        async with await trio.open_tcp_stream("127.0.0.1", port) as far, trio.open_nursery() as both:
            both.start_soon(copy, near, far)
            both.start_soon(copy, far, near)

    async def copy(source, sink):
        try:
            while data := await source.receive_some():
                heard.extend(data)
                await sink.send_all(data)
            await sink.send_eof()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass

    first = Party("payments-7", secret=b"s3cret", cluster="classified")
    async with running(first.driver), trio.open_nursery() as nursery:
        listeners = await nursery.start(partial(trio.serve_tcp, tap, 0, host="127.0.0.1"))
        port = listeners[0].socket.getsockname()[1]
        second = Party("payments-8", secret=b"s3cret", cluster="classified", peers=[f"127.0.0.1:{port}"], listen=None)
        async with running(second.driver):
            second.set("session:4711", "token-of-ada")
            await aeventually(lambda: first.get("session:4711") == "token-of-ada")
        nursery.cancel_scope.cancel()
    assert len(heard) > 1_000
    for text in (b"session:4711", b"token-of-ada", b"payments", b"classified", b"default", b"127.0.0.1"):
        assert text not in heard


def test_a_node_without_a_secret_imports_no_cryptography():
    program = "import sys; from crdtcache import Node; Node().start(); print('cryptography' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


def test_status_names_changed_files_that_cannot_be_read_until_they_can(authority):
    files, other = authority.issue("cache.example"), authority.issue("cache.example", file="two")
    certificate = authority.folder / "node.crt"
    whole = certificate.read_text()

    def join(node):
        with Node([node.status()["address"]], listen="127.0.0.1:0", tls=other) as peer:
            assert peer.wait_ready()
        return [text for text in node.status()["conditions"] if "stays in use" in text]

    with Node(listen="127.0.0.1:0", tls=files) as node:
        certificate.write_text("half a file")
        assert join(node)
        certificate.write_text(whole)
        assert not join(node)


def test_an_openssl_without_ed25519_is_explained(tmp_path):
    sections = "openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\nSignatureAlgorithms=ECDSA+SHA256\n"
    (tmp_path / "openssl.cnf").write_text(sections)
    code = "from crdtcache.network.security.certificates import from_secrets; from_secrets((b'a',), 'shop')"
    environment = {**os.environ, "OPENSSL_CONF": str(tmp_path / "openssl.cnf")}
    ended = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False)
    assert "ConfigError: secret= needs TLS 1.3 with Ed25519" in ended.stderr
