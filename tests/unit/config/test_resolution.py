"""Every entry point knows where its settings came from, and says what seems wrong about them."""

import traceback

import pytest

import crdtcache
from crdtcache import ConfigError, Node
from crdtcache.config import resolution
from crdtcache.config.addresses import own_port
from crdtcache.config.private import PRIVATE
from crdtcache.contrib._shared.first_use import shared
from crdtcache.node import assembly_of
from tests.extras import needed

SECRET = "k3Vq8-example_secret-of-the-tests-Zx91Lm40Q"
URL = f"crdtcache://:{SECRET}@eu1:{own_port('shop')}/shop?region=eu&preset=production&max_bytes=900MB"


@pytest.fixture(autouse=True)
def variables(monkeypatch):
    def set_all(**texts):
        for name, text in texts.items():
            monkeypatch.setenv(f"CRDTCACHE_{name}", text)

    monkeypatch.setattr(resolution, "_said", set())
    return set_all


def of_adapter(url=None, beside=(), **options):
    return vars(shared(url, options, 0, [*beside, (url, options)], {}))["_node"]


def slips_of(node):
    return [each["text"] for each in node.status()["condition_records"] if each["kind"] != "not-started"]


each_entry = pytest.mark.parametrize("make", [Node.from_env, of_adapter])


@each_entry
def test_each_setting_has_its_source(variables, make, caplog):
    variables(URL=URL, ZONE="a", CLOSE_TIMEOUT="40s")
    node = make(ttl="1h", max_bytes=900_000_000)
    wanted = {
        "policy": "default",
        "listen": "the preset",
        "secret": "CRDTCACHE_URL",
        "close_timeout": "CRDTCACHE_CLOSE_TIMEOUT",
        "ttl": "the code",
    }
    assert wanted.items() <= node.status()["setting_sources"].items()
    assert slips_of(node) == caplog.messages == []
    assert set(Node().status()["setting_sources"].values()) == {"Node(...)"}


@each_entry
@pytest.mark.parametrize(
    ("texts", "code", "said"),
    [
        ({}, {}, "CRDTCACHE_URL is not set"),
        ({"ADVERTISE": "10.0.0.2"}, {"cluster": "shop"}, "CRDTCACHE_URL is not set"),
        ({"LISTEN": "127.0.0.2:7000"}, {}, "CRDTCACHE_URL is not set"),
        ({"URL": URL}, {"max_bytes": "1GB"}, "900MB from CRDTCACHE_URL is overridden by max_bytes=1GB from the code"),
        ({"URL": URL, "MAX_BYTES": "1GB"}, {}, "is overridden by max_bytes=1GB from CRDTCACHE_MAX_BYTES"),
        ({"URL": f"{URL}&region=us"}, {}, "region=eu from CRDTCACHE_URL is overridden by region=us"),
        ({"URL": URL, "TTL": "1h"}, {"ttl": 5}, "ttl=1h from CRDTCACHE_TTL is overridden"),
        ({"URL": URL, "SECRET": "hush"}, {}, "secret= from CRDTCACHE_URL is overridden by secret= from"),
        ({"URL": URL.partition("&")[0]}, {}, "seems cut off"),
        ({"URL": "crdtcache:///shop", "SECRET": SECRET}, {}, "names no host"),
    ],
)
def test_a_slip_is_in_the_log_and_in_the_status(variables, caplog, make, texts, code, said):
    variables(**texts)
    [slip] = slips_of(make(**code))
    assert said in slip
    assert caplog.messages == [slip]


@pytest.mark.parametrize("texts", [{"PEERS": "localhost"}, {"LISTEN": "none"}, {"PRIVATE": "1", "URL": URL}])
def test_a_deliberate_set_up_has_no_slip(variables, texts):
    variables(**texts)
    assert slips_of(Node.from_env()) == []


def test_a_seed_needs_no_url(variables):
    assert slips_of(Node.from_env(listen="127.0.0.1:7000")) == []
    variables(LISTEN="127.0.0.1:7000", SECRET=SECRET)
    assert slips_of(Node.from_env()) == []


def test_a_second_cache_and_a_test_run_differ_on_purpose(variables):
    variables(URL=URL)
    assert slips_of(of_adapter(beside=[(None, {})], cluster="pages", max_bytes="64MB")) == []
    assert slips_of(of_adapter(**PRIVATE)) == []


@each_entry
def test_a_url_without_hosts_meets_at_the_port_of_its_project(variables, caplog, make):
    variables(URL="crdtcache:///blog")
    settings = make().status()["settings"]
    assert settings["peers"] == [settings["listen"]] == [f"localhost:{own_port('blog')}"]
    assert not caplog.messages
    assert make(secret=SECRET).status()["settings"]["listen"] == "auto", "other machines may call a seed"


def test_the_url_of_a_laptop_does_not_hide_that_of_production(variables):
    variables(URL=URL)
    with pytest.raises(ConfigError, match="CRDTCACHE_URL is overridden by the URL in the code"):
        of_adapter("crdtcache:///blog")


def test_a_template_has_left_the_hosts_of_production_out():
    with pytest.raises(ConfigError, match="names no host"):
        of_adapter("crdtcache:///shop?region=eu&preset=production")


def test_a_url_and_a_secret_may_be_wrapped():
    wrap = needed("pydantic").SecretStr
    for node in (Node.from_url(wrap(URL)), of_adapter(wrap(URL)), Node(secret=wrap(SECRET))):
        assert node._assembly.settings.secret == (SECRET.encode(),)


def contrib(name, library):
    needed(library)
    return needed(f"crdtcache.contrib.{name}")


@pytest.mark.parametrize(
    "make",
    [
        crdtcache.connect,
        Node.from_url,
        lambda url: Node(url),  # noqa: PLW0108 - in place of the peers
        lambda _: Node(secret=SECRET, ttl="soon"),
        lambda _: crdtcache.connect(URL, tll=5),
        lambda url: contrib("limits", "limits").CrdtStorage(url),
        lambda url: contrib("dogpile", "dogpile.cache").CrdtBackend({"url": url}),
        lambda url: contrib("django", "django").CrdtCache(url, {"OPTIONS": {"maxsize": "many"}}),
        lambda url: contrib("flask", "flask_caching").CrdtCache.factory(
            needed("flask").Flask("shop"), {"CACHE_CRDTCACHE_URL": url}, [], {}
        ),
    ],
)
@pytest.mark.parametrize("url", [f"{URL}&ttl={SECRET}", f"crdtcache://:eu1@{SECRET}/shop", f"{URL}&{SECRET}"])
def test_no_frame_of_the_package_has_the_secret(make, url):
    with pytest.raises((ConfigError, TypeError)) as raised:
        make(url)
    ours = [frame.f_locals for frame, _ in traceback.walk_tb(raised.tb) if frame.f_code.co_filename != __file__]
    assert SECRET[:12] not in f"{raised.value} {ours}"


@pytest.mark.parametrize(
    ("given", "cache_bytes"),
    [
        ({"FOLLOW": "true"}, 32_000_000),
        ({"FOLLOW": "true", "FOLLOWER_MAX_BYTES": "100MB"}, 100_000_000),
        ({"FOLLOW": "true", "MAX_BYTES": "10MB"}, 10_000_000),
        ({"FOLLOW": "true", "URL": URL.replace("&preset=production", "")}, 900_000_000),
    ],
)
def test_the_preset_limits_the_cache_of_a_follower(variables, given, cache_bytes):
    variables(**{"URL": URL, **given})
    assert assembly_of(Node.from_env()).state.table.budget.max_bytes == cache_bytes


def test_the_preset_leaves_the_cache_of_a_worker_beside_its_replica_as_it_is(variables):
    variables(URL=URL, FOLLOW="false")
    assert assembly_of(Node.from_env()).settings.follower_max_bytes is None


def test_a_follower_needs_no_memory_for_the_whole_cache(variables, monkeypatch):
    monkeypatch.setattr("crdtcache.config.settings.memory_limit", lambda: 500_000_000)
    variables(URL=URL, FOLLOW="true")
    assert assembly_of(Node.from_env()).settings.memory_warning() == ""
