"""The shell commands of the manual work with `CRDTCACHE_URL` alone, and print what their pages show."""

import os
import re
import secrets
import shutil
import signal
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.docs.shell import Terminal, dialogue, is_shown
from tests.extras import missing
from tests.pages import PAGES, examples, prose
from tests.ports import free_port
from tests.system.followers.support import replicas_in
from tests.waiting import eventually

pytestmark = pytest.mark.slow

MANUAL = [page for page in PAGES if page.startswith(("docs/", "README")) and page != "docs/changelog.md"]
SHOP = """
import time
import crdtcache

cache = crdtcache.connect(ttl="1h")

@cache.cached(key="price:{item}")
def price(item):
    time.sleep(0.002)
    return 7

@cache.cached(key="stock:{item}", ttl="1ms")
def stock(item):
    time.sleep(0.002)
    return 3

assert cache.wait_ready(60, min_peers=2)
for item in [*range(100)] * 20:
    price(item)
for item in [*range(50)] * 2:
    stock(item)
price.invalidate(3)
cache["user:42"] = {"name": "Ada"}
assert cache.wait_replicated(to="all", timeout=60).ok
print("serving", flush=True)
input()
"""


def dialogues(*pages):
    return [each for page in pages for block in examples(page, "console") for each in dialogue(block)]


def commands(page):
    """The lines of a page's `sh` blocks, without those that install the package."""
    lines = "".join(examples(page, "sh")).splitlines()
    return [line for line in lines if "pip install" not in line]


@contextmanager
def short_folder():
    """A folder whose path is short enough for sockets. Its replica processes end with it."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        try:
            yield folder
        finally:
            for pid in replicas_in(folder):
                os.kill(pid, signal.SIGKILL)
            eventually(lambda: not replicas_in(folder))


def hosts(folder, *regions):
    addresses = [f"127.0.0.1:{free_port()}" for _ in regions]
    url = f"crdtcache://:{secrets.token_urlsafe(32)}@{','.join(addresses)}/shop?preset=production"
    for number, (region, address) in enumerate(zip(regions, addresses, strict=True)):
        home = folder / str(number)
        yield Terminal(home, f"{url}&region={region}&path={home}/cache&listen={address}")


@pytest.fixture(scope="module")
def shop():
    """A terminal beside a worker. Its cluster has another host in the same region, and one in another."""
    with short_folder() as folder, ExitStack() as stack:
        here, *others = hosts(folder, "eu", "eu", "us")
        for other in others:
            stack.enter_context(other.running("crdtcache serve"))
        (here.home / "shop.py").write_text(SHOP)
        worker = stack.enter_context(here.running("python shop.py"))
        assert worker.stdout.readline() == "serving\n"
        yield here


@pytest.mark.parametrize(
    ("command", "shown"), dialogues("docs/guide/watching.md", "docs/tutorial.md"), ids=lambda text: text[:20]
)
def test_a_command_beside_a_service_prints_what_is_shown(shop, command, shown):
    def prints_it():
        printed = shop.attempt(command.replace("crdtcache top", "crdtcache top --count 1")).stdout
        print(printed)
        return is_shown(printed, shown)

    eventually(prints_it)


def test_a_backup_of_a_running_service_is_restored_into_its_new_folder(shop):
    backup, restore = commands("docs/backups.md")
    url = shop.variables["CRDTCACHE_URL"]
    new = Terminal(shop.home.with_name("new"), url.replace("/0/cache", "/new/cache"))
    shop.run(f"BACKUP=../backup; {backup}")
    new.run(f"BACKUP=../backup; {restore}")
    assert (new.home / "cache/cache.db").exists()


def test_each_call_of_init_makes_a_url(tmp_path):
    laptop = Terminal(tmp_path)
    for command, shown in dialogues("README.md", "docs/production.md"):
        assert is_shown(laptop.run(command), shown)
    calls = [line for page in MANUAL for line in commands(page) if line.startswith("crdtcache init")]
    calls += re.findall(r"\| `(crdtcache init [^`]*)` \|", prose("docs/production.md"))
    assert len(calls) > 5
    for call in calls:
        assert "CRDTCACHE_URL=" in laptop.run(f"exec 2>&1; {call}")


def test_the_version_and_a_secret(tmp_path):
    laptop = Terminal(tmp_path)
    assert laptop.run(commands("docs/installing.md")[0]).startswith("crdtcache ")
    assert len(laptop.run(commands("docs/security.md")[0])) > 30


@pytest.mark.parametrize(("block", "client", "last_output"), [(0, "redis-cli", "OK\n"), (1, "curl", '"Ada"')])
def test_a_client_uses_a_port(block, client, last_output):
    if shutil.which(client) is None:
        missing(f"needs {client}")
    port = free_port()
    script = re.sub(r":(6379|2739)\b", f":{port}", examples("docs/ports.md", "sh")[block])
    script = script.replace("redis-cli", f"redis-cli -p {port}")
    _, serve, *calls = script.splitlines()
    with short_folder() as folder:
        [host] = hosts(folder, "eu")
        (host.home / "ada.json").write_text('"Ada"')
        with host.running(serve.partition("&")[0]):
            eventually(lambda: host.attempt("\n".join(calls)).stdout.endswith(last_output))


def test_no_page_has_a_command_that_is_never_run():
    """`.ci/run` installs the package, and the tests of the bridge run its commands."""
    needs_no_test = ("export ", "CRDTCACHE_URL=", "crdtcache init", "python -m crdtcache.contrib.bridge")
    with_commands = {page for page in MANUAL for line in commands(page) if not line.startswith(needs_no_test)}
    with_commands |= {page for page in MANUAL if dialogues(page)}
    tested = Path(__file__).read_text()
    assert [page for page in with_commands if f'"{page}"' not in tested] == []


def test_the_comparison_ignores_only_what_varies():
    shown = "eu1-shop-3f2a9c-17 ready\n...\n  1 key, 0.1 MB\n"
    assert is_shown("vm-shop-00aa11-4711 ready\nmore\n  1,200 keys, 35 kB\n", shown)
    assert not is_shown("vm-shop-00aa11-4711 starting\n  1 key, 0.1 MB\n", shown)
    assert not is_shown("vm-4711 ready\n  1 key, 0.1 MB\n", shown)
