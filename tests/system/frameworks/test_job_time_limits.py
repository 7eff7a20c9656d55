"""Real workers of Celery and RQ end jobs by their time limits, at random moments. JOBS=500 makes a long run."""

import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack

import pytest
from celery import Celery

from crdtcache import Node
from tests.extras import needed
from tests.redis_servers import RedisServer
from tests.system.frameworks.stage import TOP
from tests.waiting import eventually

JOBS = int(os.environ.get("JOBS", "8"))
APP = "tests.system.frameworks.app_time_limits"
MAXSIZE = 1_500
SESSIONS = 50


def celery_workers(broker, _role):
    with Celery(broker=broker.url, set_as_current=False) as app:
        for number in range(JOBS):
            app.send_task("job", (number, 0.45), soft_time_limit=random.uniform(0.5, 0.55))
    return [["-m", "celery", "-A", APP, "worker", "-c", "2", "-l", "error", "--without-mingle"]]


def rq_workers(broker, role):
    queue = needed("rq").Queue(connection=broker.client)
    for number in range(JOBS):
        queue.enqueue(f"{APP}.job", number, random.uniform(0.9, 0.97), job_timeout=1)
    # The usual worker forks for each job, so only the simple one keeps a replica.
    kind = "Worker" if role == "follower" else "SimpleWorker"
    code = f"import rq, redis, {APP}; rq.{kind}(['default'], connection=redis.from_url({broker.url!r})).work()"
    return [["-c", code]] * (1 + JOBS // 200)


WORKERS = {"SoftTimeLimitExceeded": celery_workers, "JobTimeoutException": rq_workers}


@pytest.mark.sampled
@pytest.mark.parametrize("role", ["replica", "follower"])
@pytest.mark.parametrize("limit", WORKERS, ids=["celery", "rq"])
def test_every_limit_is_heard_no_lock_stays_and_the_used_values_do(limit, role):
    with RedisServer() as broker, Node(listen="127.0.0.1:0", maxsize=MAXSIZE) as peer, ExitStack() as stack:
        peer.set_many({f"old:{number}": 1 for number in range(MAXSIZE // 10)})
        peer.set_many({f"session:{user}": user for user in range(SESSIONS)})
        peer.set_many({f"unread:{number}": 1 for number in range(MAXSIZE - len(peer))})
        variables = {"BROKER": broker.url, "CRDTCACHE_PEERS": peer.status()["address"], "PYTHONWARNINGS": "ignore"}
        if role == "follower":
            variables["CRDTCACHE_FOLLOW"] = "true"
        else:
            variables |= {"CRDTCACHE_LISTEN": "127.0.0.1:0", "CRDTCACHE_MAXSIZE": str(MAXSIZE)}
        for command in WORKERS[limit](broker, role):
            worker = subprocess.Popen([sys.executable, *command], cwd=TOP, env=os.environ | variables, process_group=0)
            stack.enter_context(worker)
            stack.callback(os.killpg, worker.pid, signal.SIGKILL)
        reports = [json.loads(eventually(lambda: broker.client.lpop("reports"), 120)) for _ in range(JOBS)]
        assert Counter(report["ending"] for report in reports) == {limit: JOBS}
        assert Counter(report["sessions"] for report in reports) == {SESSIONS: JOBS}
        assert peer["hits"] > 0
        assert peer.stats()["evicted"] > 0
        eventually(lambda: not list(peer.namespace("lock")), 15)
