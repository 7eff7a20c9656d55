"""The URL of an overflow store means the same in every working directory."""

from urllib.parse import parse_qsl, urlsplit

from crdtcache.config.overflow_url import read_overflow
from tests.extras import needed

needed("redis")


def test_the_paths_of_certificates_become_absolute(tmp_path, monkeypatch):
    (folder := tmp_path / "a&b@c d").mkdir()
    monkeypatch.chdir(folder)
    url = read_overflow("rediss://:x%40@store?ssl_ca_certs=ca.crt&socket_timeout=2&ssl_keyfile=/etc/k", "overflow")
    assert url.startswith("rediss://:x%40@store?")
    expected = {"ssl_ca_certs": str(folder / "ca.crt"), "socket_timeout": "2", "ssl_keyfile": "/etc/k"}
    assert dict(parse_qsl(urlsplit(url).query)) == expected
    assert read_overflow(url, "overflow") == url
