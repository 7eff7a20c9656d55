"""Both ports follow the files of their certificate, and report a port that another program has."""

import socket
import ssl
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from crdtcache import ConfigError, Node
from crdtcache.process.platforms import has_beacon
from crdtcache.timeouts import TIMEOUTS
from tests.ports import free_port
from tests.unit.network.test_certificates import Authority
from tests.waiting import eventually


@pytest.mark.parametrize(("argument", "scheme"), [("resp", "rediss"), ("http", "https")])
@pytest.mark.parametrize("mishap", ["old key", "no key", "half a certificate"])
def test_a_renewal_takes_effect_only_when_it_is_complete(tmp_path, monkeypatch, argument, scheme, mishap):
    monkeypatch.setattr(TIMEOUTS, "certificate_reload_s", 0.02)
    (tmp_path / "next").mkdir()
    own, renewed = (Authority(folder).issue("localhost") for folder in (tmp_path, tmp_path / "next"))
    cert, key, new_cert, new_key = map(Path, (own.cert, own.key, renewed.cert, renewed.key))
    with Node(listen=None, control=False, **{argument: f"{scheme}://127.0.0.1:0?cert={cert}&key={key}"}) as node:
        address = "127.0.0.1", int(node.status()[argument].rpartition(":")[2])
        first = ssl.get_server_certificate(address)
        cert.write_bytes(new_cert.read_bytes()[: 300 if mishap == "half a certificate" else None])
        if mishap == "no key":
            key.unlink()
        eventually(lambda: any("the former one stays in use" in text for text in node.status()["conditions"]))
        assert ssl.get_server_certificate(address) == first
        new_cert.replace(cert)
        new_key.replace(key)
        eventually(lambda: not any("certificate" in text for text in node.status()["conditions"]))
        assert ssl.get_server_certificate(address) == cert.read_text() != first


def test_an_encrypted_key_is_refused_without_a_prompt(tmp_path):
    own = Authority(tmp_path).issue("localhost")
    key = serialization.load_pem_private_key(Path(own.key).read_bytes(), None)
    locked = serialization.BestAvailableEncryption(b"hush")
    Path(own.key).write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked))
    with pytest.raises(ConfigError, match="the key is encrypted"):
        Node(listen=None, resp=f"rediss://127.0.0.1:0?cert={own.cert}&key={own.key}").start()


@pytest.fixture
def quick_retries(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "port_retry_s", 0.02)


def unserved(node):
    return [text for text in node.status()["conditions"] if "is not served" in text]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the beacons")
@pytest.mark.usefixtures("quick_retries")
@pytest.mark.parametrize("argument", ["resp", "http"])
def test_a_port_that_another_program_has_is_a_condition_until_it_is_free(argument, caplog):
    address = f"127.0.0.1:{(port := free_port())}"
    with (
        socket.create_server(("127.0.0.1", port)) as program,
        Node(listen="127.0.0.1:0", control=False) as replica,
        Node([replica.status()["address"]], follow=True, control=False, **{argument: address}) as node,
    ):
        eventually(lambda: any("another program has the port" in line for line in caplog.messages))
        [text] = unserved(node)
        assert text.startswith(f"{argument}={address!r}")
        program.close()
        eventually(lambda: node.status()[argument] == address and not unserved(node))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the beacons")
@pytest.mark.usefixtures("quick_retries")
@pytest.mark.parametrize("argument", ["resp", "http"])
def test_a_port_that_a_sibling_has_is_no_condition(argument, monkeypatch):
    answers = []

    def recorded(name):
        answers.append(has_beacon(name))
        return answers[-1]

    monkeypatch.setattr("crdtcache.server.shared_port.has_beacon", recorded)
    port = free_port()
    settings = {"control": False, argument: f"127.0.0.1:{port}"}
    with (
        Node(listen="127.0.0.1:0", **settings) as first,
        Node([first.status()["address"]], follow=True, **settings) as second,
    ):
        eventually(lambda: len(answers) > 5)
        assert all(answers)
        assert not unserved(second)
    eventually(lambda: has_beacon(f"crdtcache-port-{port}") is False)
