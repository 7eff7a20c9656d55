"""Runs a simulation without the calls of Linux. trio gets a kqueue, which is imitated on an epoll."""

import asyncio
import importlib
import os
import select
import sys
from contextlib import suppress
from typing import NamedTuple

ADD, DELETE, ONESHOT = 1, 2, 16


class Kevent(NamedTuple):
    ident: int
    filter: int
    flags: int


class Kqueue:
    def __init__(self, epoll=select.epoll):
        self._epoll = epoll()
        self._events = {}
        self.fileno = self._epoll.fileno
        self.close = self._epoll.close

    def control(self, changes, most, timeout=None):
        for event in changes or ():
            self._change(event)
        ready = self._epoll.poll(timeout) if most else []
        found = [
            event
            for number, mask in ready
            for event in self._events[number].values()
            if mask & (event.filter | select.POLLHUP | select.POLLERR)
        ]
        for event in found:
            if event.flags & ONESHOT:
                self._change(event._replace(flags=DELETE))
        return found

    def _change(self, event):
        number = event.ident if isinstance(event.ident, int) else event.ident.fileno()
        filters = self._events.setdefault(number, {})
        filters[event.filter] = event._replace(ident=number)
        if event.flags & DELETE:
            del filters[event.filter]
        with suppress(OSError):
            self._epoll.unregister(number)
        if filters:
            self._epoll.register(number, sum(filters))


def hide_linux():
    del select.epoll, os.sched_setaffinity, os.sched_setscheduler
    vars(select).update(kqueue=Kqueue, kevent=Kevent, KQ_FILTER_READ=select.POLLIN, KQ_FILTER_WRITE=select.POLLOUT)
    vars(select).update(KQ_EV_ADD=ADD, KQ_EV_DELETE=DELETE, KQ_EV_ONESHOT=ONESHOT)
    selectors = importlib.reload(sys.modules["selectors"])
    assert selectors.DefaultSelector is selectors.KqueueSelector
    sys.platform = "freebsd"
    assert hasattr(importlib.import_module("trio").lowlevel, "current_kqueue")
    sys.platform = "linux"


async def write(cache):
    await asyncio.sleep(30)
    await cache.aset("a", 1)


def main():
    hide_linux()
    from crdtcache.testing import Simulation

    with Simulation(lambda node: node, 2, one_copy_per_host="process", path="cache") as sim:
        sim.call(write)
        sim.settle()
        sim.fault("crash", "node-2", 1)
        sim.settle()
        assert sim.call("get", "a", at="node-2") == 1


if __name__ == "__main__":
    main()
