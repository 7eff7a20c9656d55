"""Django's `keys` and `delete_pattern` among 200,000 keys, in the production set-up and on django-redis.

python -m tests.bench.key_patterns
"""

import os
import secrets
import statistics
import tempfile
import time

import django
from django.conf import settings
from django.core.cache import caches

from tests.bench.servers import redis_server
from tests.ports import free_port

GROUPS, SIZE, RUNS = 20, 10_000, 7


def configure(redis_port):
    url = f"crdtcache://:{secrets.token_hex(24)}@127.0.0.1:{free_port()}/patterns?preset=production"
    ours = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": url}
    theirs = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{redis_port}"}
    settings.configure(SECRET_KEY="benchmark", CACHES={"default": ours, "redis": theirs})
    django.setup()


def delete_five(cache):
    cache.set_many({f"menu:{number}": "x" for number in range(5)})
    return cache.delete_pattern("menu:*", itersize=100_000)


CASES = {
    "keys('part7:*')": (lambda cache: len(cache.keys("part7:*")), SIZE),
    "keys('*t7:*')": (lambda cache: len(cache.keys("*t7:*")), SIZE),
    "delete_pattern of 5": (delete_five, 5),
}


def milliseconds(cache, call, right):
    began = time.perf_counter()
    assert call(cache) == right
    return 1_000 * (time.perf_counter() - began)


def main():
    with tempfile.TemporaryDirectory() as folder, redis_server() as redis:
        tempfile.tempdir = os.environ["TMPDIR"] = folder
        configure(redis.get_connection_kwargs()["port"])
        both = caches["default"], caches["redis"]
        for cache in both:
            for group in range(GROUPS):
                cache.set_many({f"part{group}:{number}": "x" * 100 for number in range(SIZE)}, None)
        for name, (call, right) in CASES.items():
            runs = [[milliseconds(cache, call, right) for cache in both] for _ in range(RUNS)]
            ours, theirs = map(statistics.median, zip(*runs, strict=True))
            print(f"{name:22} {ours:6.0f} ms, {ours / theirs:.2f} of django-redis; the first {runs[0][0]:.0f} ms")
        both[0].node.close()


if __name__ == "__main__":
    main()
