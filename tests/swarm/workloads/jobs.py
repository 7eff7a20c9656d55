"""A bulk job loses no write, and waits for no host that is dead or cut off (docs/guarantees.md).

`store_rows` writes one edition of a table, and `drop_rows` deletes the table. `audit` returns the editions
in a sample of the rows, with None for a missing row.
"""

from tests.swarm.clients import AT_THE_END
from tests.swarm.history import Check, answered, named

MAX_BYTES = 8_000_000  # the least limit of a worker's queue. A large table exceeds it, and has room on the disks.
BEGINS_AT = 3

_LARGE = (1_200, 10_000)  # rows, and the bytes of each
_SMALL = (600, 100)
_HOSTS = ("eu-1", "eu-2")
_STALL_S = 5
_WORK_S = 2


def requests(clients):
    random = clients.random
    for number, (rows, size) in enumerate([_LARGE, _SMALL]):
        [table] = clients.keys("store_rows", f"table-{number}", 1)
        how = random.choice(["many", "many", "one"])
        steps = [(0, "store_rows", rows // 10, 1, 10, "many"), (BEGINS_AT, "store_rows", rows, 2, size, how)]
        if number and random.random() < 0.5:
            steps.append((clients.set_up.busy_s, "drop_rows", rows, None))
        for at, name, *args in steps:
            yield clients.request(at, name, table, *args)._replace(host=random.choice(_HOSTS))
        for host in _HOSTS:
            yield clients.request(AT_THE_END, "audit", table, rows)._replace(host=host)
    for number, user in enumerate(clients.keys("log_in", "bystander", 4)):
        here, there = random.sample(_HOSTS, 2)
        visit = clients.request(0, "visit", user)._replace(host=there)
        yield clients.request(1, "log_in", user)._replace(host=here, then=(visit,))
        yield clients.request(BEGINS_AT + 0.002 * number, "log_out", user, False)._replace(host=here, then=(visit,))


def an_import(clients):
    """It replaces a table of twice `MAX_BYTES`, and returns whether a wait has confirmed that."""
    rows, size = 1_600, 10_000
    yield clients.request(0, "store_rows", "node-prices", rows, 1, 10, "many")
    yield clients.request(BEGINS_AT, "import_rows", "node-prices", rows, 2, size)
    yield from clients.at_the_end("audit", "node-prices", rows)


def checks(calls, promises):
    for job in answered(calls, "import_rows"):
        for audit in answered(calls, "audit", key=job.key) if job.result else ():
            yield Check("a wait confirms no lost write", list(audit.result) == [job.args[2]], (job, audit))
    for job in answered(calls, "store_rows", "drop_rows"):
        allowed_s = _WORK_S if promises.is_calm(job.began, job.ended) else _WORK_S + _STALL_S
        yield Check("a bulk job goes on", job.ended - job.began <= allowed_s, (job,))
    for audit in answered(calls, "audit"):
        for job in named(calls, "store_rows", "drop_rows", "import_rows", key=audit.key)[-1:]:
            if job.name != "import_rows" and job.args[1] == audit.args[1] and promises.must_see(audit, job):
                yield Check("a bulk job loses no write", list(audit.result) == [job.args[2]], (job, audit))
