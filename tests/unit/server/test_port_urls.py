"""A URL that a port cannot use is refused with its cause, and without its password."""

import pytest

from crdtcache import ConfigError, Node


@pytest.mark.parametrize(
    ("setting", "url", "cause"),
    [
        ("resp", "redis://:hush@127.0.0.1:0?confrim=region", "an option other than cert, key and confirm"),
        ("resp", "redis://:hush@127.0.0.1:0/1", "each client selects its own database"),
        ("resp", "redis://default:hush@127.0.0.1:0", "a user name"),
        ("resp", "http://:hush@127.0.0.1:0", "a scheme other than redis:// and rediss://"),
        ("resp", "redis://:12?hush=@127.0.0.1:0", "an option other than"),
        ("http", "http://:hush@127.0.0.1:0?confirm=region", "an option other than cert and key"),
        ("http", "http://:hush@127.0.0.1:0/cache", "has a path"),
    ],
)
def test_the_error_names_the_unknown_part(setting, url, cause):
    with pytest.raises(ConfigError, match=cause) as raised:
        Node(**{setting: url})
    assert "hush" not in str(raised.value)
