"""CRDTCACHE_URL and `preset=production`: one URL means the same everywhere, and no message shows its secret."""

import json
import logging
import os
import traceback
from urllib.parse import quote

import pytest

import crdtcache
from crdtcache import ConfigError, Node
from crdtcache.config import unread_variables
from crdtcache.config.env_and_url import one_setting
from crdtcache.config.host_defaults import own_cluster
from crdtcache.contrib._shared import first_use
from crdtcache.contrib.locations import inherited
from crdtcache.node import assembly_of

SECRET = "k3Vq8-example_secret-of-the-tests-Zx91Lm40Q"
URL = f"crdtcache://:{SECRET}@eu1:27412,us1:27412/shop?region=eu&preset=production&path=/var/lib/shop-cache"


def settings_of(node):
    return {name: value for name, value in node.status()["settings"].items() if name != "name"}


def test_the_preset_stands_for_the_settings_of_production():
    found = settings_of(Node.from_url(URL))
    wanted = {"one_copy_per_host": "process", "join_timeout": 86_400, "close_timeout": 25, "maxsize": None}
    assert {name: found[name] for name in wanted} == wanted
    assert found["listen"] == "*:27412"


def test_a_url_without_the_preset_keeps_the_defaults(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_URL", "crdtcache://eu1:7000/shop")
    assert settings_of(Node.from_env()) == settings_of(Node(["eu1:7000"], cluster="shop"))


@pytest.mark.parametrize(
    ("hosts", "listen"),
    [
        ("a,b", "auto"),
        ("a:7000,b:7001", "auto"),
        ("[2001:db8::1]:7000,[2001:db8::2]:7000", "*:7000"),
        ("localhost:7000", "localhost:7000"),
        ("[::1]:7000", "[::1]:7000"),
    ],
)
def test_the_preset_listens_at_the_port_of_all_seeds(hosts, listen):
    assert settings_of(Node.from_url(f"crdtcache://{hosts}/shop?preset=production"))["listen"] == listen


@pytest.mark.parametrize("typed", ["{}", " {}\r\n", "'{}'", '"{}"', "'{}' # for eu", "{} # for eu"])
def test_the_variable_means_what_the_url_means(monkeypatch, typed):
    monkeypatch.setenv("CRDTCACHE_URL", typed.format(URL))
    node = Node.from_env()
    assert settings_of(node) == settings_of(Node.from_url(URL))
    assert assembly_of(node).settings.secret == (SECRET.encode(),)


def test_a_secret_may_have_any_character(monkeypatch):
    secret = "a/b?c#d@e:f%g+h&i=j$k é"
    monkeypatch.setenv("CRDTCACHE_URL", f"crdtcache://:{quote(secret, safe='')}@eu1/shop")
    assert assembly_of(Node.from_env()).settings.secret == (secret.encode(),)


def test_arguments_beat_variables_which_beat_the_url_and_its_preset(monkeypatch, tmp_path):
    (tmp_path / "secret").write_text("from a file")
    monkeypatch.setenv("CRDTCACHE_URL", f"{URL}&close_timeout=40s&ttl=1h")
    for name, text in {"REGION": "us", "MAXSIZE": "7", "TTL": "2h", "PEERS": "ap1:9000"}.items():
        monkeypatch.setenv(f"CRDTCACHE_{name}", text)
    monkeypatch.setenv("CRDTCACHE_SECRET_FILE", str(tmp_path / "secret"))
    found = assembly_of(Node.from_env(ttl=3)).settings
    assert (found.region, found.maxsize, found.close_timeout, found.ttl) == ("us", 7, 40, 3)
    assert (found.peers, found.listen, found.secret) == (["ap1:9000"], "*:9000", (b"from a file",))


def test_another_prefix_has_a_url_too(monkeypatch):
    monkeypatch.setenv("PAGES_URL", "crdtcache://eu1/pages")
    assert Node.from_env("PAGES_").cluster == own_cluster("pages")


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        (" ", "is empty"),
        (SECRET, "begins with crdtcache://"),
        (f"{SECRET}@eu1:27886/shop", "begins with crdtcache://, as in"),
        (f"redis://:{SECRET}@eu1/0", "begins with crdtcache://, this one with redis:"),
        (f"CRDTCACHE_URL='{URL}'", "remove what stands before that"),
        (f"crdtcache://{SECRET}@eu1/shop", "between a : and an @"),
        (f"crdtcache://:{SECRET}eu1/shop", "between a : and an @"),
        (f"crdtcache://default:{SECRET}@eu1/shop?preset=production", "between a : and an @"),
        (f"crdtcache://:{SECRET}/x@eu1/shop", "%xx"),
        (f"crdtcache://eu1/shop?secret={SECRET}", "The secret and the peers come first"),
        (f"{URL}'", "quote at one end"),
        (f"{URL}?max_bytes=1GB", "has ?max_bytes="),
        (f"crdtcache://:{SECRET}@eu1/shop&preset=production", "has &preset="),
        (f"{URL}&preset=prod", "write production"),
        (f"{URL}&ttl=soon", "CRDTCACHE_URL: ttl='soon'"),
        (f"{URL}\nCRDTCACHE_TTL=1h", "assignment of another variable"),
        (f"crdtcache://:{SECRET}@eu1:http/shop?preset=production", "is not a number"),
    ],
)
@pytest.mark.parametrize("make", [Node.from_env, crdtcache.connect])
def test_a_mistake_is_named_and_the_secret_is_not(monkeypatch, make, typed, said):
    monkeypatch.setenv("CRDTCACHE_URL", typed)
    with pytest.raises(ConfigError, match="CRDTCACHE_URL") as raised:
        make()
    assert said in str(raised.value)
    frames = raised.tb.tb_next  # without that of this test
    report = traceback.TracebackException(ConfigError, raised.value, frames, capture_locals=True)
    assert SECRET[:12] not in "".join(report.format())


def test_a_url_behind_a_lost_line_break_is_not_quoted(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_TTL", f"1hCRDTCACHE_URL={URL}")
    with pytest.raises(ConfigError, match="assignment of another") as raised:
        Node.from_env()
    assert SECRET not in str(raised.value)


def test_no_report_has_the_secret(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_URL", URL)
    node = Node.from_env()
    assert SECRET not in f"{node!r} {json.dumps(node.status())} {assembly_of(node).settings!r}"


def test_commands_take_the_cluster_and_the_folder_from_the_url(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_URL", URL)
    monkeypatch.setenv("CRDTCACHE_TYPO", "is no concern of theirs")
    assert (one_setting("cluster"), one_setting("path")) == ("shop", "/var/lib/shop-cache")
    monkeypatch.setenv("CRDTCACHE_PATH", "/data")
    assert one_setting("path") == "/data"


@pytest.mark.parametrize("location", [None, URL])
def test_an_adapter_has_the_url_with_its_overrides(monkeypatch, caplog, location):
    monkeypatch.setattr(first_use, "_shared", {})
    monkeypatch.setenv("CRDTCACHE_URL", URL)
    monkeypatch.setenv("CRDTCACHE_REGION", "us")
    adapter = first_use.shared(location, {}, 0, [(location, {})])
    assert settings_of(vars(adapter)["_node"]) == settings_of(Node.from_env())
    conflict = "region=eu from CRDTCACHE_URL is overridden by region=us from CRDTCACHE_REGION: remove one of them"
    assert caplog.messages == [conflict, conflict]


def test_a_cache_with_another_url_inherits_what_it_would_from_single_variables(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_URL", URL)
    pages = ("crdtcache://:other@eu1/pages?close_timeout=3", {})
    found = inherited(pages, [(None, {}), pages])
    assert os.fspath(found.pop("path")) == "/var/lib/shop-cache/cluster-pages"
    assert found == {"one_copy_per_host": "process", "join_timeout": "1d", "maxsize": None}


def warnings_of_a_start(node, caplog):
    with caplog.at_level(logging.WARNING):
        unread_variables.warn_if_unread(assembly_of(node).settings)
    return [record.getMessage() for record in caplog.records]


@pytest.fixture
def unread(monkeypatch):
    monkeypatch.setattr(unread_variables, "_known", set())
    for name, text in {"URL": URL, "SECRET": "hush", "TTL": "1h", "MAX_BYTES": "1GB"}.items():
        monkeypatch.setenv(f"CRDTCACHE_{name}", text)


@pytest.mark.usefixtures("unread")
def test_a_plain_node_names_the_variables_that_it_ignores_once(caplog):
    node = Node(["localhost"], secret=os.environ["CRDTCACHE_SECRET"], ttl=3_600)
    [warning] = warnings_of_a_start(node, caplog)
    assert warning.startswith("this node ignores CRDTCACHE_MAX_BYTES, CRDTCACHE_URL, because")
    assert warnings_of_a_start(node, caplog) == [warning]


@pytest.mark.usefixtures("unread")
def test_no_warning_for_a_node_without_peers_or_beside_one_that_has_the_variables(caplog):
    assert warnings_of_a_start(Node(), caplog) == []
    Node.from_env()
    caplog.clear()
    assert warnings_of_a_start(Node(["localhost"]), caplog) == []
