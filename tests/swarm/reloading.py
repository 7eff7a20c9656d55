"""The fault "reload": a server replaces its workers and lives on, as gunicorn does after SIGHUP."""

from crdtcache.testing import Simulation, sleep
from crdtcache.testing.simulation.hosts import Worker
from crdtcache.testing.simulation.steps import Fault
from crdtcache.testing.virtual.scheduler import current


def begin(simulation: Simulation, place: str, import_s: float) -> None:
    """Start new workers, which need `import_s` until they connect, and stop the old ones at once."""
    [host] = simulation._hosts_at(place)
    record = Fault(-1, host.name, "reload", 0.0, simulation.now)
    simulation.steps.append(record)

    def start_late() -> object:
        sleep(import_s)
        return host._start()

    def await_the_end() -> None:
        host.await_ready()
        record.ended = simulation.now

    if not host._downtimes:
        old = host.workers
        host.workers = [Worker(worker.process.parent, start_late, host._observers) for worker in old]
        for worker in old:
            worker.stop()
    current().scheduler.spawn(current().scheduler.test.process, "the reload", await_the_end)
