"""Each site at full load for ten minutes: `python -m tests.bench.service.soak`. Each request invalidates a product.

It fails on a failed request, a lost session, hosts that disagree afterwards, or memory that grows in the second half.
The replicas grow until their replication logs are full, after about 65,000 requests. Those must fit the first half.
"""

import argparse
import time
from collections.abc import Iterator
from contextlib import ExitStack

import psutil

from tests.bench.service.deployment import SERVERS, Deployment
from tests.system.followers.support import replicas_in

_PERIODS = 10
_MOST_GROWTH = 1.05
_AGREE_S = 10


def memory_mb(site: Deployment) -> dict[str, float]:
    """The resident memory of the workers, and of the replicas."""
    groups = {
        "workers": [worker for server in site.servers for worker in psutil.Process(server.pid).children()],
        "replicas": [psutil.Process(pid) for pid in replicas_in(site.folder)],
    }
    return {name: round(sum(each.memory_info().rss for each in group) / 1e6, 1) for name, group in groups.items()}


def hosts_agree(site: Deployment) -> bool:
    for _ in range(_AGREE_S):
        if len({site.get(f"{url}/digest").raise_for_status().text for url in site.urls}) == 1:
            return True
        time.sleep(1)
    return False


def faults(framework: str, site: Deployment, period_s: int) -> Iterator[str]:
    """Put `site` under load, and yield what has gone wrong."""
    memory = []
    for period in range(1, _PERIODS + 1):
        run = site.run(period_s, invalidations=1)
        memory.append(memory_mb(site))
        print(f"{framework} after {period * period_s} s: {run.rate:.0f} requests a second, MB {memory[-1]}", flush=True)
        if run.failed:
            yield f"{framework}: {run.failed} requests have failed"
    for name, last in memory[-1].items():
        halfway = max(each[name] for each in memory[: _PERIODS // 2])
        if last > _MOST_GROWTH * halfway:
            yield f"{framework}: the {name} have grown from {halfway} to {last} MB"
    if not hosts_agree(site):
        yield f"{framework}: the hosts disagree"
    for url in site.urls:
        if lost := sum(site.get(f"{url}/page?invalidations=0", token).is_error for token in site.tokens):
            yield f"{framework}: {lost} sessions are lost at {url}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="default: %(default)s")
    parser.add_argument("--only", choices=SERVERS)
    given = parser.parse_args()
    period_s = max(1, round(60 * given.minutes / _PERIODS))
    found: list[str] = []
    for framework in [given.only] if given.only else SERVERS:
        with ExitStack() as stack:
            found += faults(framework, Deployment(stack, framework), period_s)
    if found:
        raise SystemExit("\n".join(found))
    print("No request has failed, memory is level, no session is lost, and the hosts agree.")


if __name__ == "__main__":
    main()
