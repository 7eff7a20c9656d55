"""Takes a follower from a replica that still answers to another one, without losing what is in flight.

Sets and deletes are simply sent again. An increment or an attempt to take a lock is sent only once, so it must have
ended before the follower hangs up. The follower therefore delays new writes and requests for about one round trip. The
rule is "move" (N16).
"""

from collections.abc import Generator
from math import inf
from typing import Final

from crdtcache.core.report import peer_of
from crdtcache.core.wire import replica_calls
from crdtcache.core.wire.replica_calls import Fields
from crdtcache.followers.connection import Connection
from crdtcache.followers.framed_socket import FramedSocket
from crdtcache.followers.protocol.calls import AnyCall
from crdtcache.process.platforms import now

HOLD_S: Final = 0.25
"""The longest time for which a follower holds its writes and calls back, in order to change its upstream."""

POLL_S: Final = 0.001
"""The interval at which a follower looks for replies while it is changing its upstream."""

_MOST_LAG_MS: Final = 100  # no follower moves of its own accord to a replica that is further behind

type Check = Generator[None, None, bool]
"""A check that runs in steps without blocking: a generator that yields while it waits for replies.

It returns whether the replies were good and came in time.
"""


def await_replies(end_s: float, *calls: AnyCall) -> Check:
    """Yield until all `calls` to a replica have ended, and return True. Return False if the time `end_s` comes
    first.
    """
    while not all(call.done for call in calls):
        if now() > end_s:
            return False
        yield
    return True


def hold_back(connection: Connection, last: AnyCall) -> list[AnyCall] | None:
    """Stop sending a worker's writes and requests to its replica, so that it can switch to another
    with nothing in flight.

    `last` is the final request to the present replica. If it has not been sent yet, because writes are queued before
    it, nothing is stopped, and the result is None. Otherwise the result has the requests whose replies the worker must
    await before it switches: `last`, and those that could not safely be repeated, such as an attempt to take a lock.

    The caller holds the lock, and later resets `holds_back` to resume sending.
    """
    connection.flush()
    if not last.sent:
        return None
    connection.upstream_link.holds_back = True
    return [last, *_unrepeatable_calls(connection)]


def _unrepeatable_calls(connection: Connection) -> list[AnyCall]:
    return [call for call in connection.follower.calls.open.values() if call.once and call.sent]


def collect_losses(connection: Connection, *, may_stay: bool) -> Check:
    """Before a worker leaves its replica, ask that replica whether it has dropped any of the worker's writes.

    The replica forgets such a loss when the connection ends. If it reports one, the application's next
    `wait_replicated` is made to fail. Returns whether the reply came in time.

    `may_stay` says that the worker may keep this replica after all. It then also waits for a late reply, until the
    request times out. The replica reports each loss only once, so that reply must not be missed.
    """
    if not connection.follower.written.stamp:
        return True
    end_s = now() + HOLD_S
    stored = connection.call(replica_calls.replicated(None, connection.follower.logged, "one", 0), HOLD_S)
    connection.flush()
    yield from await_replies(inf if may_stay else end_s, stored)
    if not stored.result:
        return False
    _keep_loss(connection, stored.result)
    return now() <= end_s


def _keep_loss(connection: Connection, reply: Fields) -> None:
    """If the replica's `reply` to a wait for acks reports a lost write, make the application's next `wait_replicated`
    fail.

    The replica reports each loss only once, and this reply has used up that report.
    """
    if replica_calls.cause_in(reply) is replica_calls.AckFailure.LOST:
        with connection.lock:
            connection.follower.queue.unreported.add()


class Move:
    """Switches a worker from its present replica to the one at the other end of `channel`.

    The worker first asks the present replica to confirm that none of its writes would be lost. What happens without a
    timely confirmation depends on the reason for the move:

    - The new replica is better, for example nearer. Pass `equal=0`. The worker switches all the same.
    - The new replica is only as good, and the move is to spread the load. Pass its id as `equal`. The worker stays.
    """

    def __init__(self, connection: Connection, channel: FramedSocket, equal: int) -> None:
        self.channel = channel
        self._connection = connection
        self._equal = equal
        self._steps = self._prepare()

    def advance(self) -> bool | None:
        """Continue a worker's change to another replica without blocking. Returns None while it waits for replies.

        True means that the worker has left its replica, and must use `channel`, the connection to the new one, from now
        on. False means that the move was given up.
        """
        connection = self._connection
        with connection.lock:
            if connection.channel is not None:
                try:
                    next(self._steps)
                except StopIteration as ended:
                    if self._equal and not ended.value:
                        self.cancel()
                        return False
                else:
                    return None
            connection.detach("it has moved to another replica")
            connection.upstream_link.holds_back = False
        return True

    def cancel(self) -> None:
        """Give up the move to another replica: close the new connection, and send the paused writes and calls to the
        old one.
        """
        self.channel.socket.close()
        self._connection.upstream_link.holds_back = False
        self._connection.flush()

    def _prepare(self) -> Check:
        """Get the worker ready to leave its replica, yielding while it waits for replies.

        Returns whether it can hang up now without losing a write or a call that cannot be repeated.
        """
        connection = self._connection
        if not (connection.upstream_link.ready and connection.is_current()):
            return False
        if self._equal and not (yield from self._is_equal_current()):
            return False
        if not (yield from collect_losses(connection, may_stay=bool(self._equal))) and self._equal:
            return False
        if not (len(connection.follower.queue) or _unrepeatable_calls(connection)):
            connection.upstream_link.leave()  # no write is left under its origin, so another follower may have that
            connection.flush()
            return True
        if connection.upstream_link.retiring:  # it gives its peers all that it has applied
            return (yield from self._finish_calls(connection.call(replica_calls.sync(), HOLD_S)))
        return (yield from self._replicate())

    def _is_equal_current(self) -> Check:
        """Whether the replica to which the worker would move lags at most 100 ms behind its present one.

        Otherwise the worker would see old values again.
        """
        peers = self._connection.call(replica_calls.peers(), HOLD_S)
        self._connection.flush()
        yield from await_replies(now() + HOLD_S, peers)
        lags = [peer.send_lag_ms for peer in map(peer_of, peers.result or ()) if peer.origin == self._equal]
        return any(lag_ms is not None and lag_ms <= _MOST_LAG_MS for lag_ms in lags)

    def _replicate(self) -> Check:
        """Before a worker switches to another replica, pause its writes, and wait briefly until the replicas of its
        region have acknowledged those that it has made.

        Returns whether they have, and whether all requests that could not safely be sent again have been answered too.
        """
        follower = self._connection.follower
        last_stamp = follower.written.stamp
        # A wait that may skip members would have the upstream count them as stalled after this short time.
        acks = self._connection.call(replica_calls.replicated(None, follower.logged, "region", 0), HOLD_S * 0.8)
        is_idle = yield from self._finish_calls(acks)
        if not acks.result:
            return False
        _keep_loss(self._connection, acks.result)
        ok, acked, *_ = acks.result
        if ok and acked:
            follower.queue.note_replicated(last_stamp)
        return is_idle and bool(ok and acked)

    def _finish_calls(self, last: AnyCall) -> Check:
        awaited = hold_back(self._connection, last)
        return awaited is not None and (yield from await_replies(now() + HOLD_S, *awaited))
