"""The shell commands of the manual work with `CRDTCACHE_URL` alone, and print what their pages show."""

import re
import select
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.shell import Terminal, commands, dialogues, hosts, is_shown, short_folder
from tests.extras import missing
from tests.pages import PAGES, examples, prose, section
from tests.ports import free_port
from tests.waiting import eventually

pytestmark = pytest.mark.slow

HISTORY = ("docs/changelog.md", "docs/archive/releases.md")
MANUAL = [page for page in PAGES if page.startswith(("docs/", "README")) and page not in HISTORY]
WATCH = "crdtcache watch user:"
FORGET = "crdtcache forget 10.0.0.3"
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
"""


@pytest.fixture(scope="module")
def shop():
    """A terminal beside a worker. Its cluster has another host in the same region, and one in another."""
    with short_folder() as folder, ExitStack() as stack:
        here, *others = hosts(folder, "eu", "eu", "us")
        for other in others:
            stack.enter_context(other.running("crdtcache serve"))
        stack.enter_context(here.serving(SHOP))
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
    backup, restore = [line for line in commands("docs/memory.md") if "$BACKUP" in line]
    url = shop.variables["CRDTCACHE_URL"]
    new = Terminal(shop.home.with_name("new"), url.replace("/0/cache", "/new/cache"))
    shop.run(f"BACKUP=../backup; {backup}")
    new.run(f"BACKUP=../backup; {restore}")
    assert (new.home / "cache/cache.db").exists()


@pytest.mark.long
def test_the_table_of_commands_works_from_top_to_bottom():
    table = re.findall(r"^\| `(crdtcache .*?)` ", section("docs/commands.md", "## Asking running nodes"), re.MULTILINE)
    table.remove(WATCH)  # it never ends, so it has a test of its own
    table.remove(FORGET)  # its own test has a host that is off
    with short_folder() as folder:
        [host] = hosts(folder, "eu")
        with host.serving("import crdtcache; crdtcache.connect().set('user:42', 'Grace', tags=['team:7'])"):
            eventually(lambda: host.attempt("crdtcache status").returncode == 0)
            printed = {call: host.run("echo yes | " + call.replace(" top", " top --count 1")) for call in table}
            assert printed["crdtcache keys user:"] == "user:42\n"
            assert "Grace" in printed["crdtcache get user:42"]
            assert host.attempt("crdtcache get user:42").returncode == 1


def test_watch_prints_a_change():
    with short_folder() as folder, ExitStack() as stack:
        [host] = hosts(folder, "eu")
        stack.enter_context(host.running("crdtcache serve"))
        eventually(lambda: host.attempt("crdtcache status").returncode == 0)
        watch = stack.enter_context(host.running(WATCH))

        def has_seen_a_write():
            host.attempt("crdtcache set user:7 Grace")
            return select.select([watch.stdout], [], [], 0)[0]

        eventually(has_seen_a_write)  # nothing tells when it has begun to listen
        assert re.fullmatch(r"[\d:]+ set .*: user:7 = Grace\n", watch.stdout.readline())


def test_forget_declares_a_host_gone_that_is_off():
    with short_folder() as folder:
        host, off = hosts(folder, "eu", "eu")
        address = off.variables["CRDTCACHE_URL"].rpartition("listen=")[2]
        with host.running("crdtcache serve"):
            forget = FORGET.replace("10.0.0.3", address)
            eventually(lambda: f"declared gone: {address}\n" in host.attempt(forget).stdout)
            eventually(lambda: host.attempt("crdtcache status").returncode == 0)


def test_each_call_of_init_makes_a_url(tmp_path):
    laptop = Terminal(tmp_path)
    for command, shown in dialogues("README.md", "docs/production.md"):
        assert is_shown(laptop.run(command), shown)
    calls = [line for page in MANUAL for line in commands(page) if line.startswith("crdtcache init")]
    calls += re.findall(r"\| `(crdtcache init [^`]*)` \|", prose("docs/production.md"))
    assert len(calls) > 5
    for call in calls:
        assert "CRDTCACHE_URL=" in laptop.run(f"exec 2>&1; {call}")


def test_the_version(tmp_path):
    laptop = Terminal(tmp_path)
    assert laptop.run(commands("docs/installing.md")[0]).startswith("crdtcache ")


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
    """The calls of `init` are collected from all pages. Any other command needs a test that names its page."""
    with_commands = {page for page in MANUAL for line in commands(page) if not line.startswith("crdtcache init")}
    with_commands |= {page for page in MANUAL if dialogues(page)}
    tested = "".join(path.read_text() for path in Path(__file__).parent.glob("test_shell_*.py"))
    assert [page for page in with_commands if f'"{page}"' not in tested] == []


def test_the_comparison_ignores_only_what_varies():
    shown = "eu1-shop-3f2a9c-17 ready\n...\n  1 key, 0.1 MB\n"
    assert is_shown("vm-shop-00aa11-4711 ready\nmore\n  1,200 keys, 35 kB\n", shown)
    assert not is_shown("vm-shop-00aa11-4711 starting\n  1 key, 0.1 MB\n", shown)
    assert not is_shown("vm-4711 ready\n  1 key, 0.1 MB\n", shown)
