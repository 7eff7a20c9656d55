"""Deploy three hosts with a full cache and lose some of them, while users log in and out. It needs root.

`one-unit` is the service under systemd without a unit for the replica, so that its workers start one.
"""

import argparse
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from tests.system.drill import recipes
from tests.system.drill.hosts import ISOLATED, MAXSIZE, Host, Site
from tests.system.drill.units import CACHE, WEB, Machine, boot
from tests.system.drill.users import Users, get, open_request
from tests.waiting import eventually

_CARTS = 30


def crawl(host, name, pages):
    """Fill the cache with pages that nobody reads."""
    for batch in range(pages // 50):
        get(host, f"/write/page-{name}-{host.name}-{batch}/50")
        time.sleep(0.05)


def stop(host, users, *, hangs=False):
    users.visit(f"before {host.name} stops")
    users.take_out(host)
    if hangs:
        with open_request(host):
            time.sleep(1)
            host.stop()
    else:
        assert host.stop(), f"{host.name} has not stopped in time"
    users.visit(f"after {host.name} has stopped")


def start(host, users):
    host.start()
    host.await_ready()
    users.hosts.append(host)


def deploy(site, users):
    """Replace each host. The last one has a request open that outlasts the timeout of its server."""
    hosts = list(users.hosts)
    for old in hosts:
        # Plain values have no copy on all replicas. After these pages, only the drain can bring them to a new pod.
        get(old, f"/write/cart-{old.name}/{_CARTS}")
        crawl(old, "deploy", MAXSIZE // 3)
        if site.has_pods:
            start(Host(site), users)
        carts = f"/read/cart-{old.name}/{_CARTS}"
        assert int(get(old, carts).text) == _CARTS
        stop(old, users, hangs=old is hosts[-1])
        if site.has_pods:
            old.unplug()
        else:
            start(old, users)
        assert int(get(users.hosts[-1], carts).text) == _CARTS, f"values in use have ended with {old.name}"


def fill(hosts):
    users = Users(hosts)
    for _ in range(45):
        users.log_in()
    for user in users.all[::5]:
        users.log_out(user)
    # The users pause until all replicas have evicted their sessions. Some workers still have copies.
    time.sleep(2)
    for host in hosts:
        crawl(host, "first", MAXSIZE)
    return users


def drill(site):
    hosts = [Host(site) for _ in range(3)]
    for host in hosts:
        host.start()
    for host in hosts:
        host.await_ready()
    users = fill(hosts)
    with users.coming_and_going():
        deploy(site, users)
        for host in users.hosts:
            crawl(host, "later", MAXSIZE // 3)
        killed = users.hosts[0]
        users.take_out(killed)
        killed.power_off()
        users.visit(f"after {killed.name} was killed")
        stop(users.hosts[0], users)


def raise_limit(machine, users):
    """The replica's unit restarts while its host gets requests."""
    machine.configure(CRDTCACHE_MAXSIZE=MAXSIZE + 100)
    with ThreadPoolExecutor(1) as pool:
        restart = pool.submit(machine.restart, CACHE)
        while wait([restart], 1).not_done:
            users.visit(f"while the replica of {machine.name} restarts")
        restart.result()
    users.take_out(machine)
    machine.restart(WEB)
    users.hosts.append(machine)
    status = machine.replica_status()
    assert (status["host"]["role"], status["settings"]["maxsize"]) == ("full", MAXSIZE + 100)


def delete_from_a_shell(machine, other):
    get(machine, "/write/price/1")
    eventually(lambda: get(other, "/read/price/1").text == "1")
    machine.shell("python", "manage.py", "price:0")
    eventually(lambda: get(other, "/read/price/1").text == "0")


def drill_units(site):
    seed, *others = machines = [Machine(site) for _ in range(3)]
    boot(machines)
    users = fill(machines)
    with users.coming_and_going():
        for machine in others:
            raise_limit(machine, users)
        if site.recipe.command[0] == "gunicorn":
            seed.reload()
        delete_from_a_shell(*others)
    users.visit("before the power cut")
    for machine in others:  # it returns when the disk has all earlier changes
        machine.shell("python", "-m", "crdtcache", "del", "nothing")
    for machine in machines:
        machine.power_off()
    users.take_out(seed)
    boot(others)
    users.visit(f"after a power cut, without {seed.name}")


def run_inside(chosen):
    checkout = chosen.checkout.resolve()
    names = ("production.md", "deploying.md", "guide/web.md", "django.md")
    page = "".join((checkout / "docs" / name).read_text() for name in names)
    has_pods = chosen.supervisor == "kubernetes"
    recipe = (recipes.kubernetes if has_pods else recipes.systemd)(page, chosen.framework)
    site = Site(recipe, checkout, has_pods=has_pods)
    recipes.write_service(page, chosen.framework, site.directory)
    try:
        (drill_units if chosen.supervisor == "systemd" else drill)(site)
    except Exception:
        for host in site.hosts:
            print(f"---- {host.name}", *host.log.read_text().splitlines()[-15:], sep="\n")
        raise


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("supervisor", choices=["kubernetes", "systemd", "one-unit"])
    parser.add_argument("framework", choices=["django", "fastapi"])
    parser.add_argument("--times", type=int, default=1)
    parser.add_argument("--checkout", type=Path, default=Path(__file__).parents[3], help="its package and manual")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.inside:
        run_inside(chosen)
        return
    command = [*ISOLATED, sys.executable, "-m", __package__, *sys.argv[1:], "--inside"]
    for number in range(1, chosen.times + 1):
        if subprocess.run(["setpriv", "--pdeathsig", "KILL", *command], check=False).returncode:
            sys.exit(f"drill {number} has failed")
        print(f"drill {number} has passed", flush=True)


if __name__ == "__main__":
    main()
