"""Quotes and comments, which an ini file passes on to an adapter's options."""

import pytest

from crdtcache import Node
from crdtcache.config.env_and_url import from_url
from crdtcache.contrib._shared.text_options import from_text

each_form = pytest.mark.parametrize("form", ['"{}"', "'{}'", " {}", "{}  # as agreed", '"{}" # as agreed'])


@each_form
def test_they_change_no_setting(form):
    clean = {"path": "/srv/cache", "ttl": "1h", "follow": "true", "WAIT_FOR": "all", "outage_timeout": "5s"}
    typed = {name: form.format(text) for name, text in clean.items()}
    assert from_text(typed) == {**clean, "follow": True}
    assert from_url(form.format("crdtcache://localhost/shop")) == {"peers": "localhost", "cluster": "shop"}


@each_form
def test_names_and_secrets_stay_as_running_nodes_have_them(form, caplog):
    typed = {"cluster": form.format("quoted-shop"), "pickle_key": form.format("hidden")}
    assert from_text(typed) == from_text(typed) == typed
    for _ in range(2):
        Node(cluster=typed["cluster"])
    [warning] = caplog.messages
    assert warning.endswith("if you mean 'quoted-shop', write only that")


def test_a_folder_that_was_made_with_its_quotes_keeps_its_data(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    (tmp_path / '"data"').mkdir()
    assert from_text({"path": '"data"'}) == {"path": '"data"'}
    assert "a folder of this very name exists" in caplog.text
