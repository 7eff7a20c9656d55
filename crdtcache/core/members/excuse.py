"""R5: a replica with a long bootstrap is excused from the acks of its region, and catches up before it is ready.

    joiner -> member   PROGRESS(EXCUSED)            waits for the region's acks skip the joiner
    joiner -> member   PROGRESS(SEARCHING) PROBE    it has been bootstrapped; they await it again
    member -> joiner   CONTEXT HEARD                the rows name every write that was confirmed without it

Decision: the joiner excuses itself. Refused: that writers skip every member that is not ready. A writer learns of
readiness one delay late, and a joiner of an earlier release would not ask for what it has missed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from crdtcache.core.clock import MS, NEVER, Reading
from crdtcache.core.members.control_link import ControlLink, JoinStage
from crdtcache.core.members.member_list import Members, Standing
from crdtcache.core.members.redial import IN_VAIN_MS
from crdtcache.core.wire.frames import encode
from crdtcache.core.wire.messages import Probe, Progress


class Excuse:
    """The excuse of one joiner in `region`. The two functions are those of `Joining`."""

    def __init__(
        self,
        members: Members,
        links: Mapping[int, ControlLink],
        region: str,
        send_after_rows: Callable[[int, bytes, Reading], None],
        missing: Callable[[], Callable[[Reading], bool]],
    ) -> None:
        self._members, self._links, self._region = members, links, region
        self._send_after_rows, self._missing = send_after_rows, missing
        self.reset()

    def reset(self) -> None:
        """Begin anew, for another bootstrap."""
        self._offer_ns = NEVER  # when the bootstrap has lasted long enough for an excuse
        self._is_barred = self._was_sent = False
        self._told: dict[int, int] = {}  # the links on which the excuse was sent, each with its member's origin
        self._probed: dict[int, None] = {}
        self._probe_ns = 0  # no PROBE is sent before this time
        self._give_up_ns = NEVER
        self._has_come: Callable[[Reading], bool] | None = None

    def bar(self) -> None:
        """Let the region await this replica from now on, because it serves readers although it is not ready."""
        self._is_barred = True

    def advance(self, reading: Reading, *, is_bootstrapped: bool) -> bool:
        """Send or withdraw the excuse. Returns whether the replica has all writes that were confirmed without it."""
        if self._has_come is None:
            self._note_lost_links(reading.mono_ns)
            self._is_barred |= is_bootstrapped
            if not self._is_barred:
                self._offer(reading)
                return False
            if not self._was_sent:
                return True
            if not self._is_answered(reading):
                return False
            self._has_come = self._missing()
        return self._has_come(reading)

    def _near(self) -> list[ControlLink]:
        links = self._links.values()
        return [
            link for link in links if link.hello.region == self._region and link.is_ready and not link.hello.partial
        ]

    def _offer(self, reading: Reading) -> None:
        # Most bootstraps end within a moment. They need no excuse, and so no further round trip.
        self._offer_ns = min(self._offer_ns, reading.mono_ns + self._members.tuning.graft_delay_ms * MS)
        for link in self._near() if reading.mono_ns >= self._offer_ns else ():
            if link.number not in self._told:
                self._told[link.number], self._was_sent = link.hello.origin, True
                self._send_after_rows(link.number, encode(Progress(JoinStage.EXCUSED)), reading)

    def _note_lost_links(self, now_ns: int) -> None:
        """A member that still sees a lost link goes on skipping this replica. Ask the others when it has noticed."""
        for number in [number for number in self._told if number not in self._links]:
            member = self._members.known.get(self._told.pop(number))
            if member is not None and member.link is None and member.claim.standing != Standing.LEFT:
                self._probe_ns = now_ns + self._members.tuning.silent_ms * MS
            self._probed.clear()

    def _is_answered(self, reading: Reading) -> bool:
        """Withdraw the excuse. Returns whether all members of the region have sent their rows since."""
        self._give_up_ns = min(self._give_up_ns, reading.mono_ns + IN_VAIN_MS * MS)
        near = self._near()
        for link in near if reading.mono_ns >= self._probe_ns else ():
            if link.number not in self._probed:
                self._probed[link.number] = None
                link.probes += 1
                link.send(encode(Progress(JoinStage.SEARCHING)))
                self._send_after_rows(link.number, encode(Probe(link.hello.origin)), reading)
        is_answered = reading.mono_ns >= self._probe_ns and not any(link.probes for link in near)
        return is_answered or reading.mono_ns >= self._give_up_ns
