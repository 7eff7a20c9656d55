"""Links with `secret=` or `tls=`: who joins, who is told why not, and what a listener on the path sees."""

import os
import ssl
import tempfile
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import NameOID

from crdtcache import Node
from crdtcache.config.addresses import Address
from crdtcache.config.security import TLS, bits, exposed, new_secret
from crdtcache.errors import ConfigError
from crdtcache.network.security.certificates import FromFiles, from_secrets
from crdtcache.network.security.hello import Refused
from tests.system.network.support import Party, running
from tests.unit.network.test_handshake import HELLO, OTHER, meet


def general_name(text):
    if ip := Address(text, 0).ip:
        return x509.IPAddress(ip)
    return x509.UniformResourceIdentifier(text) if "://" in text else x509.DNSName(text)


class Authority:
    """A company's certificate authority, and the files that it gives to a node."""

    def __init__(self, folder, name="company"):
        self.folder = folder
        self.key = Ed25519PrivateKey.generate()
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.ca = folder / f"{name}.ca"
        self.ca.write_bytes(self._sign(self.key, self.name, []).public_bytes(serialization.Encoding.PEM))

    def _sign(self, key, subject, names, days=1):
        now = datetime.now(UTC)
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self.name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=9))
            .not_valid_after(now + timedelta(days=days))
            .add_extension(x509.BasicConstraints(ca=not names, path_length=None), critical=True)
        )
        if names:
            kinds = list(map(general_name, names))
            builder = builder.add_extension(x509.SubjectAlternativeName(kinds), critical=True)
        return builder.sign(self.key, None)

    def issue(self, *names, accepts=(), days=1, file="node"):
        key = Ed25519PrivateKey.generate()
        pem = serialization.Encoding.PEM
        secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        (self.folder / f"{file}.key").write_bytes(secret)
        (self.folder / f"{file}.crt").write_bytes(self._sign(key, x509.Name([]), names, days).public_bytes(pem))
        return TLS(self.ca, self.folder / f"{file}.crt", self.folder / f"{file}.key", accepts)


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


async def join(one, two):
    """What each of two nodes with these files gets from the other."""
    return await meet(HELLO, OTHER, FromFiles(one)(), FromFiles(two)())


async def test_nodes_of_one_identity_meet(authority):
    one, two = authority.issue("cache.example", file="one"), authority.issue("cache.example", file="two")
    assert await join(one, two) == (OTHER, HELLO)


async def test_another_service_of_the_company_does_not_join_and_both_sides_say_why(authority):
    ours, theirs = authority.issue("cache.example", file="one"), authority.issue("mail.example", file="two")
    caller, listener = await join(theirs, ours)
    assert "names= accepts ['mail.example']" in str(caller)
    assert "certificate" in str(listener)
    tolerant = authority.issue("mail.example", file="two", accepts=["*.example"])
    caller, listener = await join(tolerant, ours)
    assert "its certificate is for ['mail.example'], and names= accepts ['cache.example']" in str(listener)
    assert str(caller) == "names= does not accept this certificate"


async def test_accepted_identities_may_be_patterns(authority):
    one = authority.issue("spiffe://prod/shop/one", accepts=["spiffe://prod/shop/*"], file="one")
    two = authority.issue("spiffe://prod/shop/two", accepts=["spiffe://prod/shop/*"], file="two")
    assert await join(one, two) == (OTHER, HELLO)


@pytest.mark.parametrize(
    ("own", "accepts", "theirs", "is_accepted"),
    [
        ("a", "10.0.0.1 10.0.0.2", "10.0.0.2", True),
        ("a", "10.0.0.*", "b.example 10.0.0.2", True),
        ("a", "2001:DB8:0::2", "2001:db8::2", True),
        ("a", "10.0.*", "10.0.0.2", False),
        ("a", "*", "10.0.0.2", True),
        ("a", "*.Cache.example", "B.cache.EXAMPLE", True),
        ("a", "*.cache.example", "x.b.cache.example", False),
        ("a", "*.cache.example", "spiffe://other/x.cache.example", False),
        ("a", "b.cache.example", "*.cache.example", False),
        ("a", "spiffe://Prod.example/shop/*", "spiffe://prod.example/shop/sa/web", True),
        ("a", "spiffe://prod/shop", "spiffe://prod/Shop", False),
        ("a", "spiffe://*/shop", "spiffe://prod/mail/shop", False),
        ("cache.example", "", "Cache.Example", True),
        ("a.example cache.example", "", "b.example cache.example", True),
        ("cache.example localhost 127.0.0.1", "", "mail.example localhost 127.0.0.1", False),
        ("cache.example 10.0.0.1", "", "mail.example 10.0.0.1", False),
        ("10.0.0.1 10.0.0.2", "", "10.0.0.2", True),
        ("localhost", "", "localhost", True),
        ("*.example", "", "*.example", True),
        ("*.example", "", "mail.example", False),
    ],
)
def test_which_names_are_accepted(authority, own, accepts, theirs, is_accepted):
    ours = FromFiles(authority.issue(*own.split(), accepts=accepts.split(), file="one"))()
    shown = authority.issue(*theirs.split(), file="two").cert.read_text()
    assert (ours.accepts(ssl.PEM_cert_to_DER_cert(shown)) == "") is is_accepted


@pytest.mark.parametrize("way", ["a subclass", "a patched method"])
async def test_a_program_that_makes_ssl_trust_more_admits_no_other_authority(authority, tmp_path, monkeypatch, way):
    public = Authority(tmp_path, "public")
    original = ssl.SSLContext.wrap_bio

    def wrap_bio(context, *args, **kwargs):
        context.load_verify_locations(public.ca)
        return original(context, *args, **kwargs)

    if way == "a subclass":
        monkeypatch.setattr(ssl, "SSLContext", type("Trusting", (ssl.SSLContext,), {"wrap_bio": wrap_bio}))
    else:
        monkeypatch.setattr(ssl.SSLContext, "wrap_bio", wrap_bio)
    ours = authority.issue("cache.example", file="one")
    theirs = public.issue("cache.example", file="two")
    _, listener = await join(TLS(authority.ca, theirs.cert, theirs.key), ours)
    assert "its certificate is not accepted" in str(listener)
    assert await join(ours, ours) == (OTHER, HELLO)


@pytest.mark.parametrize("wrong", ["another authority", "expired"])
async def test_a_refused_certificate_is_explained_on_both_sides(authority, tmp_path, wrong):
    ours = authority.issue("cache.example", file="one")
    if wrong == "expired":
        theirs = authority.issue("cache.example", file="two", days=-1)
    else:
        theirs = Authority(tmp_path, "other").issue("cache.example", file="two")
        theirs = TLS(authority.ca, theirs.cert, theirs.key)
    caller, listener = await join(theirs, ours)
    assert isinstance(caller, Refused)
    assert "it does not accept this node's certificate: " in str(caller)
    assert "its certificate is not accepted: " in str(listener)


async def test_changed_files_are_read_again_and_broken_ones_change_nothing(authority):
    source = FromFiles(authority.issue("cache.example"))
    first = source()
    assert source() is first
    authority.issue("cache.example", "new.example")
    second = source()
    assert second is not first
    (authority.folder / "node.crt").write_text("half a file")
    broken = source()
    assert broken._replace(problem="") == second
    assert "the former certificate stays in use" in broken.problem
    assert source().problem  # until it can be read


def test_files_that_cannot_be_read_are_an_error_at_the_start(tmp_path):
    with pytest.raises(ConfigError, match=r"nowhere\.crt"):
        FromFiles(TLS(tmp_path / "ca", tmp_path / "nowhere.crt", tmp_path / "key"))()


SAVED = {
    "a comment in UTF-8": lambda pem: "# Müller GmbH\n".encode() + pem,
    "a comment in Latin-1": lambda pem: "# Müller GmbH\n".encode("latin-1") + pem + "ß\n".encode("latin-1"),
    "by Notepad": lambda pem: b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"),
    "no last line end": bytes.rstrip,
}


@pytest.mark.parametrize("way", SAVED)
async def test_files_as_people_save_them(authority, way):
    files = authority.issue("cache.example")
    for path in (files.ca, files.cert, files.key):
        path.write_bytes(SAVED[way](path.read_bytes()))
    assert await join(files, files) == (OTHER, HELLO)


def encrypted(pem):
    locked = serialization.BestAvailableEncryption(b"password")
    key = serialization.load_pem_private_key(pem, None)
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked)


@pytest.mark.parametrize(
    ("file", "change", "message"),
    [
        ("ca", lambda pem: b"", "ca= has no certificate in PEM: it is empty"),
        ("cert", lambda pem: pem.decode().encode("utf-16"), "cert= has no certificate in PEM: it is UTF-16"),
        ("ca", lambda pem: b"\x30\x82\x01\x00", "ca= has no certificate in PEM: it seems to be DER"),
        ("key", encrypted, "key= is encrypted"),
    ],
)
def test_start_names_the_file_that_cannot_be_used_and_why(authority, file, change, message):
    files = authority.issue("cache.example")
    path = getattr(files, file)
    path.write_bytes(change(path.read_bytes()))
    with pytest.raises(ConfigError, match=message):
        Node(listen="127.0.0.1:0", tls=files).start()


# ---- secrets ----


def test_secrets_give_the_same_credentials_once_per_process():
    assert from_secrets((b"s3cret",), "shop") is from_secrets((b"s3cret",), "shop")
    tags = {from_secrets((s,), c).tags for s in (b"a", b"b") for c in ("shop", "bank")}
    assert len(tags) == 4


def _forbidden(_name):
    raise PermissionError(1, "Operation not permitted")


@pytest.mark.parametrize("forbidden", [False, True])  # such as by the seccomp profile of a container
async def test_without_files_in_memory_the_key_passes_through_one_that_is_deleted(forbidden, monkeypatch, tmp_path):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    if forbidden:
        monkeypatch.setattr(os, "memfd_create", _forbidden, raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    made = from_secrets.__wrapped__((b"s3cret",), "shop")
    assert list(tmp_path.iterdir()) == []
    assert await meet(HELLO, OTHER, made, from_secrets((b"s3cret",), "shop")) == (OTHER, HELLO)


@pytest.mark.parametrize("arguments", [{"listen": "0.0.0.0:0"}, {"listen": None, "peers": ["192.0.2.1"]}])
async def test_a_weak_secret_stays_on_this_machine(arguments):
    """A caller sends what guesses can be tested against, so it is refused without a listener too."""
    party = Party("a", secret=b"change me", **arguments)
    with pytest.raises(ConfigError, match=r"secret= could be guessed there: .*27 bits.*`crdtcache secret`"):
        async with running(party.driver):
            raise AssertionError("it runs")


@pytest.mark.parametrize(
    ("secret", "enough"),
    [
        (b"change me", False),
        (b"a long secret", False),
        (b"change me" * 10, False),
        (b"a" * 100, False),
        (b"0123456789" * 10, False),
        (b"5f4dcc3b5aa765d61d8327deb882cf99", True),
        (b"7b0c1a52-3d5e-4f6a-9b8c-0d1e2f3a4b5c", True),
        pytest.param(new_secret().encode(), True, id="a new one"),
    ],
)
def test_weak_secrets_are_recognized_by_a_simple_estimate(secret, enough):
    assert (bits(secret) >= 80) is enough
    assert (exposed((secret,), insecure=False) == "") is enough
    assert (exposed((new_secret().encode(), secret), insecure=False) == "") is enough
    assert exposed((secret,), insecure=True) == ""
