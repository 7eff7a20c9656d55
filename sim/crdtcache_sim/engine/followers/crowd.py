"""All followers of a world. It starts and ends them, finds their upstreams, and tells the checks what they do."""

from collections import Counter
from collections.abc import Sequence

from crdtcache.core.clock import NEVER
from crdtcache.core.entry import AS_OF, EXPIRES, STAMP, VALUE, Entry, Key, Order, Version
from crdtcache.core.events import Anew
from crdtcache.core.members.clock_correction import Correction
from crdtcache.core.replica import Replica
from crdtcache.core.wire.messages import MemberRecord
from crdtcache.followers.protocol.messages import Broken
from crdtcache.followers.protocol.served_followers import FollowerState
from crdtcache.testing.engine.rand import SeededNumbers
from crdtcache.testing.engine.timeline import MS, Rank
from crdtcache_sim.checks.base import Check
from crdtcache_sim.checks.followers import FollowerCheck
from crdtcache_sim.checks.losses import is_unrecorded
from crdtcache_sim.checks.oracle import Write
from crdtcache_sim.engine.adapter import SimNode
from crdtcache_sim.engine.followers.process import Process
from crdtcache_sim.engine.followers.roles import RoleChanges
from crdtcache_sim.engine.followers.serving import Made, UpstreamProcess
from crdtcache_sim.engine.followers.site import FollowedWorld
from crdtcache_sim.engine.followers.stream import Stream
from crdtcache_sim.engine.plan import Op

__all__ = ["MISHAPS", "Crowd"]

MISHAPS = ("freeze", "kill", "quit", "hang up", "swallow")
"""The operations that befall a follower. `ttl_ms` is how long it stalls, or until the next process starts."""

_RESPAWN_MS = 200  # a worker has become the replica, and another one is started in its place


class Crowd:
    """`processes` are by machine and slot. `servers` has the running upstreams by machine, and `past` all of them."""

    def __init__(self, world: FollowedWorld, checks: Sequence[Check]) -> None:
        self.world, self.numbers = world, SeededNumbers(world.plan.seed)
        self.processes: dict[tuple[int, int], Process] = {}
        self.servers: dict[int, UpstreamProcess] = {}
        self.past: list[UpstreamProcess] = []
        # Queued and not yet made, by follower and stamp. A clock that is set back may issue a stamp twice.
        self.increments: Counter[tuple[int, int]] = Counter()
        self.writes: dict[tuple[int, int], Made] = {}
        self._checks = [check for check in checks if isinstance(check, FollowerCheck)]
        self._numbers = 0
        self._successor: Process | None = None
        self.roles = RoleChanges(self)
        for node in world.nodes:
            node.followers = self
        for check in self._checks:
            check.crowd = self

    # ---- for the nodes ----------------------------------------------------------------------------------------------

    def correction(self) -> Correction | None:
        """That of the process which is starting a replica, if it was a follower."""
        return self._successor.follower.correction if self._successor is not None else None

    def started(self, node: SimNode) -> None:
        """A replica has started. So do the followers of its machine, unless they run."""
        self.servers.pop(node.index, None)
        self.roles.started(node, self._successor)
        if isinstance(node.replica, Replica):
            self.servers[node.index] = server = UpstreamProcess(self, node, node.replica)
            self.past.append(server)
            if self._successor is not None:
                self._take_over(self._successor, server)
        for slot in range(1, node.machine.workers + node.machine.jobs + 1):
            if self._successor is None:
                self.start(node, slot)

    def stopped(self, node: SimNode, *, power: bool, leave: bool) -> None:
        """A replica has ended. Without power its followers end, too. If it leaves, its workers do."""
        if (server := self.servers.pop(node.index, None)) is not None:
            server.end(power=power)
        for process in list(self.processes.values()):
            if process.node is node and (power or (leave and process.same_host)):
                self.end(process, power=power)

    def turned(self, node: SimNode) -> None:
        """A replica has done something."""
        if (server := self.servers.get(node.index)) is not None:
            server.poll()

    def confirm(self, node: SimNode, key: Key, order: Order) -> None:
        """A replica waits for its last write."""
        if (server := self.servers.get(node.index)) is not None:
            server.confirm(key, order)

    # ---- processes --------------------------------------------------------------------------------------------------

    def operate(self, op: Op) -> None:
        """An operation of a follower, or a mishap."""
        node, process = self.world.nodes[op.node], self.processes.get((op.node, op.by))
        if process is None or (process.frozen and op.kind not in MISHAPS):
            return
        self.world.count(f"follower {op.kind}" if op.kind in MISHAPS else f"op {op.kind}")
        if op.kind not in MISHAPS:
            process.operate(op)
        elif op.kind == "freeze":
            process.freeze(op.ttl_ms)
        elif op.kind in ("kill", "quit"):
            self.end(process, leave=op.kind == "quit")
            self.world.engine.at(self.world.now + op.ttl_ms * MS, Rank.HEAL, self.start, node, op.by)
        elif process.stream is not None and op.kind == "hang up":
            process.stream.reset()
        elif process.stream is not None and not process.same_host:
            process.stream.swallowed = True

    def start(self, node: SimNode, slot: int) -> None:
        """Start a follower, unless one runs at that slot."""
        if (node.index, slot) not in self.processes and node.powered and not node.left:
            self._numbers += 1
            role = self.roles.machine_of(node, slot)
            self.processes[node.index, slot] = Process(self, node, slot, self._numbers, role)

    def end(self, process: Process, *, power: bool = False, leave: bool = False) -> None:
        """End a follower."""
        process.end(power=power, leave=leave)
        del self.processes[process.node.index, process.slot]

    def connect(self, process: Process) -> None:
        """Find an upstream for `process`. A worker that finds none becomes the replica."""
        here = process.node
        if process.same_host:
            server = self.servers.get(here.index)
            if process.review(has_host_lock=here.replica is None):
                self.promote(process)
        else:
            found = self.reachable(process)
            if not found:
                self.roles.review_alone(process)
            found = [each for each in found if each.upstream.ready or each.replica.joining.ready] or found
            found = [each for each in found if each.replica.origin not in process.upstream_link.retired] or found
            found = [each for each in found if each is not process.server] or found
            server = (
                found[self.numbers.number(9, here.index, process.slot, self.world.now) % len(found)] if found else None
            )
        if server is not None:
            self._numbers += 1
            stream = Stream(self._numbers, here, server.node, (server.turn, process.turn))
            process.attach(stream, server)
            server.accept(stream, same_host=process.same_host)

    def move_on(self, process: Process) -> None:
        """The upstream of `process` is about to leave."""
        self.roles.move_on(process)

    def reachable(self, process: Process) -> list[UpstreamProcess]:
        """The upstreams that a job can call. A process that has outgrown its memory takes only larger ones."""
        here, least = process.node, 0 if process.slot else process.node.machine.max_bytes or 0
        larger = [each for each in self.servers.values() if (each.node.machine.max_bytes or NEVER) > least]
        return [each for each in larger if not self.world.network.blocked(here, each.node)]

    def promote(self, process: Process) -> None:
        """A follower becomes the replica of its machine."""
        node = process.node
        self.world.count("follower takes over")
        self.end(process)
        self._successor = process
        node.start()
        self._successor = None
        if process.same_host:
            self.world.engine.at(self.world.now + _RESPAWN_MS * MS, Rank.HEAL, self.start, node, process.slot)

    def _take_over(self, successor: Process, server: UpstreamProcess) -> None:
        """As `Roles._take_over`."""
        replica, upstream_link, reading = server.replica, successor.upstream_link, server.node.reading()
        peers = upstream_link.peers[successor.same_host :]  # the upstream of a worker was killed
        members = [p for p in peers if not p.indirect and p.standing in ("alive", "suspect")]
        replica.map.clock.accept(successor.follower.clock.last)
        replica.links.meet(
            [MemberRecord(p.origin, p.generation, p.name, p.region, p.zone, p.address, 0) for p in members], reading
        )
        listening, replica.operations.listening = replica.operations.listening, False
        replica.relay.take(upstream_link.handoff_state(reading), reading)
        siblings = upstream_link.siblings() if successor.same_host else []
        server.inherit(upstream_link)
        replica.operations.listening = listening
        server.upstream.barriers.expect(siblings, reading)
        for process in self.processes.values():
            if process.server is successor.server and process.upstream_link.identity in siblings:
                process.server = server
        server.wake()

    def unsettled(self) -> str:
        """Why the followers are not at rest; "" if they are."""
        for process in self.processes.values():
            served = process.node.index in self.servers if process.same_host else self.servers
            if served and not process.is_at_rest():
                return f"f{process.number} on n{process.node.index} is not attached, or waits for its upstream"
        if shifting := self.roles.unsettled():
            return shifting
        stranded = [index for index, server in self.servers.items() if server.upstream.applier.stranded]
        return f"n{stranded[0]} has writes of followers that it has not spread" if stranded else ""

    # ---- reports ----------------------------------------------------------------------------------------------------

    def made(self, made: Made) -> Made:
        """A follower has queued a write."""
        self.writes[made.version] = made
        self.world.oracle.relayed.add(made.version.origin)  # a later delete may name a write that never arrives
        return made

    def gave_up(self, process: Process, made: Made) -> None:
        """A queue has dropped a write, or its value."""
        for check in self._checks:
            check.dropped(process, made)
        made.given_up = True
        self.world.count("follower gives up")
        if made.servers:  # the next upstream accounts for it without having it
            self.world.oracle.waived.add(made.version)

    def write_of(self, node: SimNode, version: Version, kind: str, key: Key, at: int) -> Write:
        """A write for the oracle, with `node` as its writer."""
        return Write(version, kind, str(key), "", node.index, node.process, at, None, began=at)

    def arrives(self, server: UpstreamProcess, version: Version) -> Made:
        """An upstream is about to apply a write. If it is the first one, the oracle is notified."""
        made, node, oracle = self.writes[version], server.node, self.world.oracle
        made.servers.append(server)
        if len(made.servers) > 1:
            self.world.count("follower sends again")
            oracle.sent_again(version)
            return made
        made.applied_at, entry = self.world.now, made.entry
        if made.given_up and any(each.replica.map.context.covers(*version) for each in self.past):
            oracle.waived.add(version)  # it was still on its way to a former upstream when the queue dropped it
        if made.key is None or entry is None:
            oracle.cleared(version, node.index, node.process)
        elif not is_unrecorded(made.key):
            loaded = entry[AS_OF] != entry[STAMP]
            kind = "delete" if not made.is_value else "load" if loaded else "put"
            write = self.write_of(node, version, kind, made.key, made.at)
            write.began, write.as_of = made.began, entry[AS_OF] if loaded else 0
            write.applied_at = made.applied_at
            if made.is_value:
                write.value = str(entry[VALUE])
                write.expiries.append((*version, entry[EXPIRES]))
            elif isinstance(entry[VALUE], tuple):
                write.seen = entry[VALUE]
            self.world.record(node, write, made.key)
        return made

    def applied(self, server: UpstreamProcess, made: Made, *, buried: bool) -> None:
        """An upstream has applied a write. `buried`: as a tombstone, although it was a set."""
        made.stranded = made.stranded or bool(server.upstream.applier.stranded)
        for check in self._checks:
            check.applied(server, made, buried=buried)
        if buried:
            self.world.count("follower's value is buried")
            self.world.oracle.waived.add(made.version)

    def counted(self, server: UpstreamProcess, served: FollowerState, stamp: int, registers: list[Write]) -> None:
        """An upstream has made the increment that a follower had stamped so."""
        assert served.identity is not None
        self.increments[served.identity.number, stamp] -= 1
        for check in self._checks:
            check.counted(server, served, stamp, registers)

    def began_anew(self, node: SimNode, event: Anew) -> list[int]:
        """The origins of the followers whose writes from the future this replica has stamped again."""
        server = self.servers.get(node.index)
        ahead = [made for made in self.writes.values() if made.version.stamp > event.above and server in made.servers]
        return list(dict.fromkeys(made.version.origin for made in ahead))

    def heard(self, process: Process, frame: bytes | None) -> None:
        """A follower has processed a frame, or with None the end of its connection."""
        for check in self._checks:
            check.heard(process, frame)

    def read(self, process: Process, key: Key, entry: Entry | None, *, used: bool = False) -> None:
        """A lookup of a follower."""
        for check in self._checks:
            check.looked_up(process, key, entry, used=used)

    def confirmed(self, origin: int, key: Key, order: Order, caller: FollowerState | None) -> None:
        """The replica `origin` has confirmed a write to a waiting writer."""
        self.world.count("confirmed")
        for server in self.servers.values():
            for check in self._checks if server.replica.origin == origin else ():
                check.confirmed(server, key, order, caller)

    def broken(self, node: SimNode, error: Broken) -> None:
        """One side has refused a frame."""
        for check in self._checks:
            check.broken(node, error)
