"""The CPU time of a page with 20 renditions of Wagtail's images, in a worker that shares the replica of its host.

It runs in a process of its own, because it configures Django. It prints the microseconds on crdtcache and on Redis.
"""

from __future__ import annotations

import importlib
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from statistics import median

from tests.bench.processes import Member, in_a_loop, new_cluster, server_clock
from tests.bench.servers import redis_server

SITE = "tests.system.frameworks.app_site"
PAGE = "{% load wagtailimages_tags %}" + "".join(f"{{% image picture fill-{20 + n}x10 %}}" for n in range(20))


def main() -> None:
    with ExitStack() as stack:
        os.environ["SITE_FOLDER"] = stack.enter_context(tempfile.TemporaryDirectory())
        subprocess.run([sys.executable, "-m", SITE], check=True)
        site, cluster = importlib.import_module(SITE), new_cluster(one_copy_per_host=True)
        replica, redis = Member(stack, cluster, first=True), stack.enter_context(redis_server("--bind", "127.0.0.1"))
        from django.test import Client, override_settings

        template = site.Template(PAGE)
        view = lambda _: site.HttpResponse(template.render(site.Context({"picture": site.Image.objects.get()})))  # noqa: E731
        site.urlpatterns.append(site.path("page", view))
        location = f"redis://127.0.0.1:{redis.get_connection_kwargs()['port']}"
        backends = [
            ({"BACKEND": site.OURS["BACKEND"], "OPTIONS": cluster}, replica.cpu),
            ({**site.REDIS, "LOCATION": location}, server_clock(redis)),
        ]
        client, rounds = Client(), []
        for backend, other in 3 * backends:
            with override_settings(CACHES={"default": backend}):
                assert all(client.get("/page").content.count(b"<img") == 20 for _ in range(2))
                rounds.append(in_a_loop(lambda _: client.get("/page"), 6, other, clock=time.process_time))
        print(median(rounds[::2]), median(rounds[1::2]))


if __name__ == "__main__":
    main()
