"""The manual world with followers. A stream is two queues of frames, which a test may also carry one by one."""

import random
from collections import deque

from crdtcache.core.clock import Reading
from crdtcache.core.entry import VALUE
from crdtcache.core.map.internal_keys import text_of
from crdtcache.core.members.clock_correction import Correction
from crdtcache.core.table import new_table
from crdtcache.followers.protocol.follower import Follower
from crdtcache.followers.protocol.messages import Broken, Identity
from crdtcache.followers.protocol.stream_and_lease import UpstreamLink
from crdtcache.followers.protocol.upstream import Upstream
from crdtcache_sim.engine.manual import MS, WALL_MS, World


class Process:
    """One follower. While it is `frozen`, it neither reads nor sends."""

    def __init__(self, world, number, offset_ms, queue_bytes, maxsize):
        self.world, self.offset_ms = world, offset_ms
        self.frozen = False
        self.at = None  # the name of its upstream
        self.link = 0
        self.up, self.down = deque(), deque()
        self.refusals = []
        correction = Correction(world.tuning.max_drift_ms, self._plain())
        self.follower = Follower(
            new_table(maxsize, None, text_of=text_of),
            queue_bytes,
            correction,
            random.Random(number),
            world.tuning,
            undeclared=lambda _: None,
            current_caller=None,
        )
        self.upstream_link = UpstreamLink(self.follower, Identity(number, f"f{number}", "default", "", 0))

    def _plain(self):
        return Reading(WALL_MS + self.world.now_ms + self.offset_ms, (self.world.now_ms + 5_000) * MS)

    @property
    def now(self):
        return self.follower.correction.now(self._plain())

    def attach(self, name):
        self.detach()
        self.at, self.link = name, self.world.next_link()
        self.world.upstream(name).connected(self.link, self.world.reading(name), same_host=False)
        self.upstream_link.connected(self.now)
        self.exchange()

    def detach(self):
        """The frames in flight are lost."""
        if self.at is not None:
            if self.at in self.world.nodes:
                self.world.upstream(self.at).lost(self.link, self.world.reading(self.at), has_hung_up=True)
            self.upstream_link.lost(self.now)
        self.at = None
        self.up.clear()
        self.down.clear()

    def leave(self):
        self.upstream_link.leave()
        self.send()
        self.detach()

    def send(self):
        """Carry all that it has to say to the upstream. Returns whether there was anything."""
        while not self.frozen and (frame := self.upstream_link.poll(self.now)) is not None:
            self.up.append(frame)
        busy, upstream = bool(self.up), self.world.upstream(self.at)
        while self.up and self.link in upstream.followers:
            upstream.receive(self.link, self.up.popleft(), self.world.reading(self.at))
        return busy and not self.up

    def report(self):
        """The upstream puts its next report on the stream."""
        upstream, reading = self.world.upstream(self.at), self.world.reading(self.at)
        for number in upstream.advance(reading):
            upstream.lost(number, reading)
        if self.link in upstream.followers:
            self.down.extend(upstream.poll(self.link, reading))

    def read(self):
        """Returns whether a frame had come."""
        busy = bool(self.down) and not self.frozen
        while self.down and not self.frozen:
            self.upstream_link.receive(self.down.popleft(), self.now)
        return busy

    def exchange(self):
        """Carry frames in both directions, until neither side has anything to say. Returns whether there were any."""
        turns = 0
        try:
            while self.at is not None:
                sent = self.send()
                self.report()
                if not self.read() | sent:
                    break
                turns += 1
        except Broken as error:
            self.refusals.append(str(error))
            self.detach()
        return turns > 0

    def put(self, key, value, ttl_ms=0):
        return self.follower.put(key, value, self.now.wall_ms + ttl_ms if ttl_ms else 0, self.now)

    def delete(self, key):
        return self.follower.delete(key, self.now)[0]

    def incr(self, key, ttl_ms=0):
        return self.follower.add(key, 1, self.now.wall_ms + ttl_ms if ttl_ms else 0, self.now)

    def held(self, key):
        """The value that it shows without asking."""
        entry = self.follower.entry(key, self.now)
        return entry[VALUE] if entry is not None else None

    def get(self, key):
        if not self.follower.is_cached(key, self.now.wall_ms):
            self.follower.ask(key, self.now)
            self.exchange()
        return self.held(key)


class WorldWithFollowers(World):
    """`carry` and `run` also move the frames of all followers."""

    def __init__(self, names="abc", **arguments):
        self.processes = []
        self._upstreams = {}
        self._streams = 0
        super().__init__(names, **arguments)

    def next_link(self):
        self._streams += 1
        return self._streams

    def upstream(self, name):
        replica = self[name]
        if replica not in self._upstreams:
            upstream = self._upstreams[replica] = Upstream(replica, random.Random(self.rng.random()), {}, lambda: None)
            upstream.ready, replica.operations.emit = True, upstream.emit
        return self._upstreams[replica]

    def follower(self, name=None, *, offset_ms=0, queue_bytes=None, maxsize=None):
        process = Process(self, self.next_link(), offset_ms, queue_bytes, maxsize)
        self.processes.append(process)
        if name is not None:
            process.attach(name)
        return process

    def crash(self, name):
        self.cut_off(name)
        del self.nodes[name]
        for process in self.processes:
            if process.at == name:
                process.detach()

    def carry(self, *directions):
        super().carry(*directions)
        while not directions and [process for process in self.processes if process.exchange()]:
            super().carry()

    def everywhere(self, key):
        return [self.get(name, key) for name in self.nodes]


def cluster(names="abc", **arguments):
    world = WorldWithFollowers(names, **arguments)
    world.link_all()
    world.run(200)
    return world
