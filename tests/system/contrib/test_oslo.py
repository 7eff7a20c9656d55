"""oslo.cache chooses the backend by a configuration file alone. `frameworks/test_keystone.py` runs a whole service."""

import pytest

from tests.extras import needed
from tests.system.contrib.support import script

needed("oslo_config")

FILE = """
[DEFAULT]
config_source = crdtcache
[crdtcache]
driver = crdtcache
[cache]
enabled = true
backend = crdtcache
backend_argument = listen:none
"""


@pytest.fixture
def service(tmp_path):
    (tmp_path / "service.conf").write_text(FILE)
    return f"""
    import warnings
    warnings.simplefilter("ignore")
    import oslo_cache
    from oslo_config import cfg

    def start():
        oslo_cache.configure(cfg.CONF)
        cfg.CONF(["--config-dir", {str(tmp_path)!r}])
        return oslo_cache.configure_cache_region(cfg.CONF, oslo_cache.create_region())
    """


def test_the_node_starts_with_the_service(service):
    code = """
    region = start()
    print(region.backend._first_use._node.running, region.get_or_create("a", lambda: 42), region.get("a"))
    """
    assert script(service + code) == "True 42 42\n"


def test_a_spawned_worker_has_the_backend_although_it_runs_no_driver(service, tmp_path):
    pickled = f"pathlib.Path({str(tmp_path / 'conf.pickle')!r})"
    service += "import pathlib, pickle; "
    script(service + f"start(); {pickled}.write_bytes(pickle.dumps(cfg.CONF))")
    worker = f"""conf = pickle.loads({pickled}.read_bytes())
    print(oslo_cache.configure_cache_region(conf, oslo_cache.create_region()).get_or_create("a", lambda: 42))
    """
    assert script(service + worker) == "42\n"


@pytest.mark.parametrize("changed", ["[]", "copy.deepcopy(options)"])
def test_a_release_that_breaks_the_hook_stops_the_start(service, changed):
    code = f"""
    import copy
    options = oslo_cache._opts.list_opts()
    oslo_cache._opts.list_opts = lambda: {changed}
    try:
        start()
    except SystemExit as stop:
        print(stop)
    """
    assert script(service + code).startswith("crdtcache cannot add itself to the backends of oslo.cache")
