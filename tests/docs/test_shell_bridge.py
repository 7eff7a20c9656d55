"""A site in the production set-up moves from Redis and back, by the settings and commands of the manual."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.docs.shell import commands, hosts, short_folder
from tests.pages import examples, prose
from tests.redis_servers import RedisServer
from tests.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.long]

PAGE = "docs/moving-from-redis.md"
DJANGO_SETTINGS, FLASK_SETTINGS = examples(PAGE)
DJANGO_COPY, FLASK_COPY, REPORT = commands(PAGE)
[COPY_BACK] = re.findall(r"`(python -m [\w.]+ copy --back)`", prose(PAGE))


class Site(NamedTuple):
    file: Path
    settings: str
    #: A program that defines the site's `cache`, and the `former` one on Redis alone.
    caches: str
    copy: str


DJANGO = Site(
    file=Path("mysite/settings.py"),
    settings=f"""{DJANGO_SETTINGS}
CACHES["default"]["COMPARE"] = 1
SECRET_KEY = "the key of this site, which signs its pickles"
""",
    caches="""
import os
os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
from django.core.cache import cache
from django.core.cache.backends.redis import RedisCache
from mysite.settings import CACHES

former = RedisCache(CACHES["default"]["REDIS"]["LOCATION"], {})
""",
    copy=DJANGO_COPY,
)
FLASK = Site(
    file=Path("myapp.py"),
    settings=f"""{FLASK_SETTINGS}
from flask import Flask
from flask_caching import Cache

config["CACHE_BRIDGE_COMPARE"] = 1
app = Flask(__name__)
app.secret_key = "the key of this site, which signs its pickles"
cache = Cache(app, config=config)
""",
    caches="""
from myapp import Cache, Flask, cache, config

former = Cache(Flask("former"), config={**config, "CACHE_TYPE": "RedisCache"})
""",
    copy=FLASK_COPY,
)
FILL_REDIS = """
former.set_many({f"price:{item}": [item] for item in range(200)})
cache.set("greeting", "hello")
"""
TRAFFIC = """
import time

while cache.get("price:7") == [7]:
    time.sleep(0.01)
"""
READ_ALL = "assert all({cache}.get(f'price:{{item}}') == [item] for item in range(200))"


@pytest.mark.parametrize("site", [DJANGO, FLASK], ids=["django", "flask"])
def test_the_keys_are_copied_judged_and_copied_back(site):
    option = site.copy.partition(" copy ")[2]
    report = re.sub("--django .*", option, REPORT)
    with RedisServer() as redis, short_folder() as folder:
        [host] = hosts(folder, "eu")
        file = host.home / site.file
        file.parent.mkdir(exist_ok=True)
        file.write_text(site.settings.replace("redis://10.0.0.9", redis.url))

        def read_all(cache):
            (host.home / "read.py").write_text(site.caches + READ_ALL.format(cache=cache))
            host.run("python read.py")

        with host.serving(site.caches + FILL_REDIS):
            assert "verdict: not yet" in host.run(report)
            assert "from Redis: 201 copied" in host.run(site.copy)  # with the greeting
            (host.home / "traffic.py").write_text(site.caches + TRAFFIC)
            with host.running("python traffic.py"):
                eventually(lambda: "verdict: switch" in host.run(report))

            file.write_text(file.read_text().replace('READ": "redis"', 'READ": "crdtcache"'))
            assert redis.client.delete(*redis.client.keys("*price:*")) == 200
            read_all("cache")
            host.run(f"{COPY_BACK} {option}")
            read_all("former")
