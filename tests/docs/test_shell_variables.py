"""The variables that the manual exports have the effect that their pages promise.

The tests replace only what a reader replaces too: secrets, addresses and folders.
"""

import json
import re
import shutil

import pytest

from tests.docs.shell import Terminal, commands, dialogues, hosts, is_shown, short_folder
from tests.extras import missing
from tests.pages import examples
from tests.ports import free_port
from tests.redis_servers import RedisServer
from tests.system.followers.support import replicas_in
from tests.unit.network.test_certificates import Authority
from tests.waiting import eventually

pytestmark = pytest.mark.slow

WORKER = """
import crdtcache

cache = crdtcache.connect()
cache["user:42"] = "Ada"
"""


@pytest.fixture
def folder():
    with short_folder() as folder:
        yield folder


@pytest.fixture
def laptop(folder):
    """A terminal whose URL has no secret, folder or preset."""
    return Terminal(folder, "crdtcache:///shop?listen=127.0.0.1:0")


@pytest.fixture
def host(folder):
    [host] = hosts(folder, "eu")
    return host


def exports(page, variables=r"\w+"):
    return "\n".join(line for line in commands(page) if re.match(f"export CRDTCACHE_({variables})=", line))


def settings_of_the_node(terminal):
    printed = eventually(lambda: terminal.attempt("crdtcache status --json").stdout)
    return json.loads(printed)["settings"]


def test_a_size_a_folder_and_a_secret(laptop):
    make_secret, export_secret = commands("docs/security.md")
    laptop.source(export_secret.replace("...", laptop.run(make_secret).strip()))
    laptop.source(exports("docs/memory.md", "MAX_BYTES|PATH").replace("/var/lib", str(laptop.home)))
    with laptop.serving(WORKER):
        settings = settings_of_the_node(laptop)
    assert settings["secret"] == "***"
    assert settings["max_bytes"] == 2_000_000_000
    assert settings["maxsize"] == 781_250
    assert (laptop.home / "shop-cache/cache.db").exists()


@pytest.mark.long
def test_the_replica_gets_a_process_of_its_own(laptop):
    laptop.source(exports("docs/workers.md"))
    with laptop.serving(WORKER):
        assert len(replicas_in(laptop.home)) == 1


@pytest.mark.long
def test_status_names_the_value_that_counts_and_the_one_that_loses(host):
    [(command, shown)] = [each for each in dialogues("docs/settings.md") if "status" in each[0]]
    warning = examples("docs/settings.md", "text")[0]
    host.variables["CRDTCACHE_URL"] += "&max_bytes=2GB"
    with host.serving(WORKER.replace("connect()", "connect(max_bytes='300MB')")):
        printed = host.run(command)
    assert is_shown(printed, shown), printed
    assert warning.strip() in printed


@pytest.mark.long
def test_evicted_values_go_to_the_overflow_store(host):
    host.variables["CRDTCACHE_URL"] += "&maxsize=100"
    with RedisServer(password="password") as redis:
        host.source(exports("docs/memory.md", "OVERFLOW").replace("10.0.0.9:6379", f"127.0.0.1:{redis.port}"))
        with host.serving(WORKER + "cache.set_many({item: bytes(1_000) for item in range(300)})"):
            eventually(lambda: redis.client.dbsize() >= 100)


@pytest.mark.long
@pytest.mark.parametrize(
    ("call", "credentials"),
    [
        ("redis-cli -h localhost -p {resp} --tls --cacert company.ca {options} get user:42", "-a {secret}"),
        ("curl https://localhost:{http}/keys/user:42 --cacert company.ca {options}", "--oauth2-bearer {secret}"),
    ],
    ids=["redis", "http"],
)
def test_a_port_with_tls_answers_only_with_its_secret(host, call, credentials):
    client = call.split()[0]
    if shutil.which(client) is None:
        missing(f"needs {client}")
    Authority(host.home).issue("localhost", file="tls")
    secret = host.run("crdtcache secret").strip()
    ports = {"resp": free_port(), "http": free_port()}
    script = re.sub("PASSWORD|TOKEN", secret, exports("docs/ports.md"))
    script = script.replace("0.0.0.0:6379", f"127.0.0.1:{ports['resp']}")
    host.source(script.replace("0.0.0.0:2739", f"127.0.0.1:{ports['http']}"))

    def answer(options):
        return host.attempt(call.format(options=options, **ports)).stdout

    with host.serving(WORKER):
        eventually(lambda: "Ada" in answer(credentials.format(secret=secret)))
        assert "Ada" not in answer("")


@pytest.mark.long
def test_the_url_of_an_openstack_controller(folder):
    controller = Terminal(folder)
    address = f"127.0.0.1:{free_port()}"
    [line] = commands("docs/frameworks.md")
    line = re.sub(r"@[^/]+", f"@{address}", line).replace("/var/lib", str(folder))
    controller.source("export " + line.replace("SECRET", controller.run("crdtcache secret").strip()))
    with controller.running(f"crdtcache serve --listen {address}"):
        settings = settings_of_the_node(controller)
    assert settings["cluster"] == "openstack"
    assert settings["region"] == "eu"
    assert settings["close_timeout"] == 25
