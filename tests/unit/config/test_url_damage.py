"""The output of `crdtcache init`, after shells, templates and editors have damaged it.

Each result means the same, is refused with its cause, or is itself a well-formed URL. A name may have a space
or a dash, but only with a warning. `URL_SEEDS=200` searches longer.
"""

import base64
import html
import json
import os
import re
import traceback
from functools import partial
from random import Random
from urllib.parse import quote

import pytest

from crdtcache import ConfigError, Node
from crdtcache.cli import init
from crdtcache.cli.commands import main
from crdtcache.config.addresses import own_port, parse_peers
from crdtcache.config.env_and_url import from_url
from crdtcache.config.resolution import resolve

SEEDS = range(int(os.environ.get("URL_SEEDS", "10")))
HOSTS = ["eu=eu1,eu2 us=us1,us2", "10.0.0.2,10.0.0.3", "eu-west=cache.eu.example us=2001:db8::1"]
PATHS = ["/var/lib/shop-cache", "/srv/the cache", "/data/region=eu"]

# This grammar is independent of the parser. No value of it has a =, a space or a quote.
WORD = r"[\w.%-]+"
HOST = rf"({WORD}|\[[0-9a-f:]+\])(:\d+)?"
WELL_FORMED = re.compile(rf"crdtcache://((:{WORD}@)?({HOST},?)+)?(/({WORD})?)?(\?(\w+=[\w./%-]+(&|$))*)?", re.ASCII)

HARMLESS = ["'{}'", '"{}"', "\u2018{}\u2019", " {}\r\n", "\ufeff{}", "{} # eu", "'{}' # eu", "{}# eu", "{}&"]
AROUND = {
    "{}'": "quote",
    '"{}': "quote",
    "`{}`": "before that",
    "<{}>": "before that",
    "CRDTCACHE_URL={}": "before that",
    "{0}\n{0}": "several URLs",
    "{}#eu": "comment",
    "{}\nHOST_IP=10.0.0.2": "another variable",
    "{};": "punctuation|not a size",
    "{},": "punctuation|not a size",
    "{}\\n": "backslash|not a size",
    "{} \\": "backslash|not a size",
    "{} HOST_IP=10.0.0.2": "space|not a size",
}
AMPERSANDS = ["__URL__", "", " ", "%26", "%2526", r"\u0026", r"\&", "^&", "&amp;", "&#38;", ";", ",", "?", "\uff06"]
ENCODERS = [
    html.escape,
    re.escape,
    partial(quote, safe=""),
    partial(quote, safe=":/@,"),
    partial(quote, safe=":/@,?"),
    lambda url: url.replace("=", r"\u003d"),
    lambda url: json.dumps(url).replace("/", r"\/"),
    lambda url: url.replace("-", "\u2013"),
    lambda url: url.replace("?", ""),
    lambda url: url.replace("?", "/"),
    lambda url: url.replace("/shop?", "/${CLUSTER}?"),
    lambda url: url.replace("path=", "path={{ root }}"),
]
WRAPS = ["\n", "\r\n", "\n  ", "\\\n", " ", "\t", "\xa0", "\u200b", "\xad"]


class Printed:
    """One URL of `init`, perhaps with the size that the manual lets an operator add."""

    def __init__(self, seed, monkeypatch, capsys):
        self.random = Random(seed)
        self._monkeypatch = monkeypatch
        self._secret = base64.urlsafe_b64encode(self.random.randbytes(32)).decode().rstrip("=")
        monkeypatch.setattr(init, "new_secret", lambda: self._secret)
        main(["init", "shop", *self.random.choice(HOSTS).split(), "--path", self.random.choice(PATHS)])
        self.url = self.random.choice(re.findall("='(.*)'", capsys.readouterr().out))
        self.url += self.random.choice(["", "&max_bytes=2GB"])
        self.meaning = self.read(self.url)
        assert self.meaning.one_copy_per_host == "process"

    def read(self, text):
        """The settings that `text` gives, or the message that refuses it."""
        self._monkeypatch.setenv("CRDTCACHE_URL", text)
        try:
            return Node.from_env(name="web")._assembly.settings
        except ConfigError as error:
            report = traceback.TracebackException(ConfigError, error, error.__traceback__.tb_next, capture_locals=True)
        shown = "".join(report.format())
        assert not any(self._secret[start : start + 10] in shown for start in range(34)), text
        assert "CRDTCACHE_URL" in str(report)
        return str(report)

    def is_same_or_refused(self, text):
        result = self.read(text)
        return result == self.meaning or isinstance(result, str)

    def is_warned_of(self, text):
        """Whether `text` differs only by spaces and dashes, and each part that they change has a warning."""
        intact = from_url(self.url)
        changed = {name for name, value in from_url(text).items() if value != intact[name]}
        warned = {slip.subject for slip in self.read(text).setup.slips if "taken as it stands" in slip.text}
        return changed == warned and text.replace(" ", "").replace("\u2013", "-") == self.url


@pytest.fixture(params=SEEDS)
def printed(request, monkeypatch, capsys):
    return Printed(request.param, monkeypatch, capsys)


def test_what_stands_around_the_url_is_removed_or_named(printed):
    for form in HARMLESS:
        assert printed.read(form.format(printed.url)) == printed.meaning, form
    for form, cause in AROUND.items():
        assert re.search(cause, printed.read(form.format(printed.url))), form


def test_a_changed_ampersand_is_named(printed):
    url = printed.url
    for changed in AMPERSANDS:
        at = printed.random.choice([found.start() for found in re.finditer("&", url)])
        for text in (url.replace("&", changed), url[:at] + changed + url[at + 1 :]):
            assert re.search("& before others|plain .* &", printed.read(text)), text


def test_an_encoded_or_wrapped_url_never_means_something_else_in_silence(printed):
    url = printed.url
    texts = [encode(url) for encode in ENCODERS]
    for wrap in WRAPS:
        texts += [url[:at] + wrap + url[at:] for at in printed.random.sample(range(len(url)), 4)]
    for text in texts:
        assert printed.is_same_or_refused(text) or printed.is_warned_of(text), text


@pytest.mark.parametrize(
    ("target", "bug", "inserted"),
    [
        ("resolution.odd_characters_in_url", lambda _: {}, " "),
        ("resolution.odd_characters_in_url", lambda _: {"path": " "}, " "),
        ("url_damage._PERHAPS_MEANT", re.compile(r"\\"), "\\"),
    ],
    ids=["no-warning", "warning-of-another-name", "backslash-passes"],
)
def test_the_exemption_of_a_warned_name_hides_no_planted_bug(monkeypatch, capsys, target, bug, inserted):
    printed = Printed(0, monkeypatch, capsys)
    text = printed.url.replace("/shop?", f"/sh{inserted}op?")
    assert printed.is_same_or_refused(text) or printed.is_warned_of(text)
    monkeypatch.setattr(f"crdtcache.config.{target}", bug)
    assert not printed.is_same_or_refused(text)
    assert not printed.is_warned_of(text)


def test_a_url_that_has_lost_characters_is_refused_or_well_formed(printed):
    url = printed.url
    for at in printed.random.sample(range(len(url)), 12):
        for text in (url[:at], url[:at] + url[at + 1 :]):
            assert printed.is_same_or_refused(text) or WELL_FORMED.fullmatch(text), text


@pytest.mark.parametrize("host", ["a", "[2001:db8::1]"])
def test_a_url_that_ends_before_a_port_is_refused(host):
    with pytest.raises(ConfigError, match="no port after the colon"):
        Node.from_url(f"crdtcache://{host}:")


def test_a_host_that_is_added_without_its_port_gets_that_of_the_cluster():
    port = own_port("shop")
    found = resolve(f"crdtcache://a:{port},b/shop?preset=production", {}).arguments
    assert (found["peers"], found["listen"]) == (f"a:{port},b:{port}", f"*:{port}")
    assert from_url("crdtcache://a:7000,b/shop?preset=production")["peers"] == "a:7000,b"


@pytest.mark.parametrize(
    ("query", "name", "value"),
    [
        ("region=eu west", "region", "eu west"),
        ("preset=production&region=eu%20west", "region", "eu west"),
        ("preset=production&region=z\xfcrich", "region", "z\xfcrich"),
        ("preset=production&path=/data/region=eu", "path", "/data/region=eu"),
        ("preset=production&overflow=redis://r/0?client_name=shop", "overflow", "redis://r/0?client_name=shop"),
        ("path=C:\\cache\\&ttl=1h", "path", "C:\\cache\\"),
    ],
)
def test_unusual_values_are_no_damage(query, name, value):
    assert from_url(f"crdtcache://a, b/shop?{query}")[name] == value


@pytest.mark.parametrize("name", ["cluster", "region", "zone", "name", "path"])
@pytest.mark.parametrize("value", ["East US 2", "shop (old)", "ada's", "a$b", "nord\u2013ost"])
def test_a_name_that_may_be_meant_is_kept_with_a_warning(name, value, caplog):
    url = f"crdtcache://a?preset=production&{name}="
    assert resolve(url + quote(value), {}).arguments[name] == value
    assert caplog.messages == []
    assert resolve(url + value, {}).arguments[name] == value
    assert f"in its {name}, which is taken as it stands" in caplog.text


@pytest.mark.parametrize("hosts", ["a:2738 b:2738", "a b", "['a:2738', 'b:2738']", '["a","b"]'])
def test_the_hosts_may_be_a_list_as_a_template_prints_it(hosts):
    peers = from_url(f"crdtcache://{hosts}/shop?preset=production")["peers"]
    assert parse_peers(peers) == [("a", 2738), ("b", 2738)]


def test_a_folder_that_exists_may_have_any_name(tmp_path):
    (tmp_path / "Ada's data").mkdir()
    path = f"{tmp_path}/Ada's data/cache"
    assert from_url(f"crdtcache://a/shop?preset=production&path={path}")["path"] == path
