"""A job for Celery and RQ that uses a full cache until its time limit strikes. It reports to the Redis at BROKER."""

import json
import os
import random
import time

import redis
from celery import Celery

from crdtcache import Node
from crdtcache.contrib.celery import use

SESSIONS = [f"session:{user}" for user in range(50)]
UNHEARD_S = 30

app = Celery("time limits", broker=os.environ["BROKER"])
cache = use(Node.from_env())


@cache.cached(key="price:{number}", ttl=60, tags=["prices"])
def price(number: int) -> dict:
    return {"number": number}


def work(number: int) -> None:
    with cache.lock(f"lock:{number}", ttl=10, renew=True):
        cache.incr("hits")
        cache[f"page:{number}"] = price(number % 5)
    price.invalidate(number % 5)
    cache.get(f"absent:{random.random()}")


def job(number: int, idle_s: float) -> None:
    began = time.monotonic()
    ending = "unheard"
    try:
        cache.start()
        time.sleep(max(0, began + idle_s - time.monotonic()))
        while time.monotonic() < began + UNHEARD_S:
            work(number)
    except Exception as error:  # noqa: BLE001 - the test checks which it is
        ending = type(error).__name__
    cache.start().wait_ready(UNHEARD_S)
    report = {"ending": ending, "sessions": len(cache.get_many(SESSIONS))}
    cache.set_many({f"new:{number}:{each}": 1 for each in range(5)})
    with redis.Redis.from_url(os.environ["BROKER"]) as broker:
        broker.rpush("reports", json.dumps(report))


app.task(name="job")(job)
