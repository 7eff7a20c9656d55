"""Secrets from files, with whitespace and quotes around them, and text that only looks like one."""

import base64
import random
import string

import pytest

from crdtcache import ConfigError, Node
from crdtcache.config.security import exposed

SECRET = "k3Jx-Qw9_Lm2ZpRt7VbN4sYd8HfGc1Ae"


def secrets_of(node):
    return tuple(secret.decode() for secret in node._assembly.settings.secret)


@pytest.mark.parametrize("typed", ["{}\n", " {}\r\n", '"{}"', "'{}'\n", "{} # new, since May", "\ufeff{}"])
def test_every_way_to_give_it_has_the_same_secret(tmp_path, monkeypatch, typed):
    text, file = typed.format(SECRET), tmp_path / "secret"
    file.write_bytes(text.encode())
    monkeypatch.setenv("A_SECRET", text)
    monkeypatch.setenv("B_SECRET_FILE", f'"{file}"')
    for node in Node(secret=text), Node(secret=[text]), Node(secret=file), Node.from_env("A_"), Node.from_env("B_"):
        first, *spellings = secrets_of(node)
        assert first == SECRET
        assert all(SECRET in each for each in spellings)


@pytest.mark.parametrize(
    ("given", "accepted"),
    [
        ("hush", ("hush",)),
        (b"hush\n", ("hush", "hush\n")),
        ('"old,new"', ("old", "new", '"old', 'new"')),
        ('"old", "new"', ("old", "new", '"old"', '"new"')),
        (["a,b"], ("a,b",)),
    ],
)
def test_the_spelling_that_former_releases_used_is_accepted_too(given, accepted):
    assert secrets_of(Node(secret=given)) == accepted


def test_a_file_in_utf_16_is_refused_by_its_name(tmp_path):
    (tmp_path / "wide").write_bytes(f"{SECRET}\r\n".encode("utf-16"))
    with pytest.raises(ConfigError, match="wide': the file is UTF-16; save it as UTF-8"):
        Node(secret=tmp_path / "wide")


def test_files_with_a_byte_order_mark_and_of_random_bytes(tmp_path):
    (tmp_path / "marked").write_bytes(f"{SECRET}\r\n".encode("utf-8-sig"))
    (tmp_path / "raw").write_bytes(b"\xc3\x28,\x80")
    assert Node(secret=[tmp_path / "marked", tmp_path / "raw"])._assembly.settings.secret[:2] == (
        SECRET.encode(),
        b"\xc3\x28,\x80",
    )


@pytest.mark.parametrize(
    ("name", "cause"),
    [("none", "No such file"), ("empty", "is empty"), ("large", "more than"), (".", "cannot be read")],
)
def test_a_file_without_a_secret_is_an_error(tmp_path, monkeypatch, name, cause):
    (tmp_path / "empty").write_text("\n")
    (tmp_path / "large").write_text("x" * 100_000)
    monkeypatch.setenv("CRDTCACHE_SECRET_FILE", str(tmp_path / name))
    with pytest.raises(ConfigError, match=f"^CRDTCACHE_SECRET_FILE=.*{cause}"):
        Node.from_env()


def test_a_secret_in_the_place_of_its_file_is_not_repeated(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_SECRET_FILE", SECRET)
    with pytest.raises(
        ConfigError, match=r"^CRDTCACHE_SECRET_FILE: the file cannot be read: No such file or directory$"
    ):
        Node.from_env()


def test_a_secret_and_a_file_are_one_too_many(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_SECRET", SECRET)
    monkeypatch.setenv("CRDTCACHE_SECRET_FILE", "secret.txt")
    with pytest.raises(ConfigError, match="both set"):
        Node.from_env()


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("/run/secrets/shop_cache_secret", "a path"),
        ('"/etc/Shop/MySecrets/CacheKey"', "a path"),
        ("./config/production/cache.key", "a path"),
        ("secrets/production/cache.txt", "a path"),
        ("C:\\ProgramData\\Docker\\secrets\\cache", "a path"),
        ("${CREDENTIALS_DIRECTORY}/cache-secret", "a path"),
        ("%d/shop-cache-secret.production", "a path"),
        ("https://vault.example/v1/shop/cache", "a URL"),
        ("vault:secret/data/shop#cache_key", "a URL"),
        ("arn:aws:secretsmanager:eu-west-1:123456789012:secret:cache-AbCdEf", "a URL"),
        ("$(openssl rand -base64 32 | head -1)", "a command"),
        ("`cat /run/secrets/shop_cache`", "a command"),
        ("${SHOP_CACHE_SECRET_PRODUCTION}", "a command"),
        ("{{ .Values.cache.sharedSecret }}", "a command"),
    ],
)
def test_text_that_names_a_secret_guards_nothing(text, kind):
    with pytest.raises(ConfigError, match=f"secret= is {kind}.*CRDTCACHE_SECRET_FILE"):
        Node(["192.0.2.1"], secret=text, listen=None, control=False).start()


def test_random_secrets_are_not_taken_for_paths():
    rng = random.Random(1)
    made = [base64.b64encode(first + rng.randbytes(23)) for first in (b"\xfc", b"a") for _ in range(2_000)]
    made += ["".join(rng.choices(string.printable[:94], k=24)).encode() for _ in range(2_000)]
    assert made[0].startswith(b"/")
    assert [secret for secret in made if exposed((secret,), insecure=False)] == []
