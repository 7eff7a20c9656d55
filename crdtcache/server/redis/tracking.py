"""Client-side caching: a client keeps what it has read, and is notified when that changes on any node.

    CLIENT TRACKING ON        tell me of the keys that I read
    GET user:42               "Ada"
                              later: invalidate user:42

The default mode remembers which client has read which key, and forgets it with the first message. BCAST remembers only
prefixes, and reports every key that begins so, in one message for each prefix. Events have a shorter name for a key
above 1,024 bytes. So a change of such a key counts as one of all keys. As in Redis, a name stands for that key in every
database.

Decision: after the limit of remembered keys, the client of the oldest one is notified as if it had changed. So memory
is bounded, and a client never keeps an old value.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from crdtcache.server.redis.commands import Command
from crdtcache.server.redis.keyspace import Keyspace
from crdtcache.server.redis.replies import NOTHING, bulk, bulks, push

__all__ = ["CHANNEL", "TrackedKeys", "Recipient", "Tracking"]

CHANNEL: Final = b"__redis__:invalidate"
"""Where a client of RESP2 hears of changes."""
_MOST_KEYS: Final = 1_000_000


class Recipient(Protocol):
    """What the server needs of a `Client` to send it messages that no command asked for."""

    number: int
    version: int
    closing: bool
    space: Keyspace
    out: list[bytes]
    queue: list[tuple[Command, list[bytes]]] | None
    channels: dict[bytes, None]
    patterns: dict[bytes, Callable[[bytes], object]]
    tracking: Tracking | None


class _Sender(Protocol):
    """What `Tracking` needs of the server."""

    readers: TrackedKeys

    @property
    def clients(self) -> Mapping[int, Recipient]: ...

    def send(self, client: Recipient, message: bytes) -> None: ...


class Tracking:
    """The keys of which one client wants to hear.

    `mode`: "" for all keys that it reads, "optin" for those that it reads right after CLIENT CACHING YES, "optout" for
    all but those that it reads right after CLIENT CACHING NO, "bcast" for all keys with `prefixes`. `redirect`: the
    number of the client that gets the messages, 0 for this one.
    """

    __slots__ = ("_client", "_server", "broken", "caching", "mode", "noloop", "prefixes", "redirect")

    def __init__(
        self, server: _Sender, client: Recipient, mode: str, prefixes: list[bytes], redirect: int, *, noloop: bool
    ) -> None:
        self._server = server
        self._client = client
        self.mode = mode
        self.prefixes = prefixes
        self.redirect = redirect
        self.noloop = noloop
        self.caching: bool | None = None  # of the next command
        self.broken = False  # the other client has gone

    def ran(self, command: Command, args: list[bytes]) -> None:
        """Remember the keys that the client has read with a command."""
        wanted = self.caching if self.caching is not None else self.mode != "optin"
        if wanted and command.reads and self.mode != "bcast":
            for name in command.keys_of(args):
                self._server.readers.add(name, self._client)

    def answered(self, command: Command) -> None:
        """End the choice of CLIENT CACHING. It holds for the next command, or for a whole transaction."""
        if self._client.queue is None and command.name != "client|caching":
            self.caching = None

    def notify(self, names: list[bytes] | None) -> None:
        """Send one message about `names`; None: everything has changed."""
        client: Recipient | None = self._client
        if self.redirect:
            client = self._server.clients.get(self.redirect)
            if client is None:
                self._notify_broken()
                return
        assert client is not None
        keys = NOTHING[client.version] if names is None else bulks(names)
        if client.version == 3:
            self._server.send(client, push(3, [bulk(b"invalidate"), keys]))
        elif self.redirect and CHANNEL in client.channels:
            keys = b"*-1\r\n" if names is None else keys
            self._server.send(client, push(2, [bulk(b"message"), bulk(CHANNEL), keys]))

    def _notify_broken(self) -> None:
        client = self._client
        if not self.broken and client.version == 3:
            self._server.send(client, push(3, [bulk(b"tracking-redir-broken"), b":%d\r\n" % self.redirect]))
        self.broken = True


class TrackedKeys:
    """Which clients have read which keys, and which want to hear of a prefix."""

    def __init__(self) -> None:
        self.everyone: dict[Recipient, None] = {}  # with tracking
        self._of: dict[bytes, dict[Recipient, bytes]] = {}  # by the name in events, with the name that the client used
        self._batches: dict[tuple[Recipient, bytes], dict[bytes, None]] = {}  # names for `broadcast`, by prefix

    def __len__(self) -> int:
        return len(self._of)

    def add(self, name: bytes, client: Recipient) -> None:
        """Note that `client` has read `name`."""
        readers = self._of.setdefault(client.space.event_name(name), {})
        readers[client] = name
        if len(readers) > 2 * len(self.everyone):  # most of them have gone
            for each in [each for each in readers if each.tracking is None]:
                del readers[each]
        if len(self._of) > _MOST_KEYS:
            self.changed(next(iter(self._of)), None)

    def changed(self, name: bytes, writer: Recipient | None, *, shortened: bool = False) -> None:
        """Tell the readers of `name`, and note it for `broadcast`.

        `writer`: the client that made the change, if it was one. `shortened`: `name` stands for a longer name.
        """
        for client, used in self._of.pop(name, {}).items():
            tracking = client.tracking
            if tracking is not None and tracking.mode != "bcast" and not (client is writer and tracking.noloop):
                tracking.notify([used])
        for client in self.everyone:
            tracking = client.tracking
            if tracking is None or tracking.mode != "bcast" or (client is writer and tracking.noloop):
                continue
            prefix = next(filter(name.startswith, tracking.prefixes), None)
            if prefix is not None and shortened:
                tracking.notify(None)
            elif prefix is not None:
                self._batches.setdefault((client, prefix), {})[name] = None

    def broadcast(self) -> None:
        """Send the names that have changed since the last call to the clients with prefixes."""
        for (client, _), names in self._batches.items():
            if client.tracking is not None:
                client.tracking.notify(list(names))
        self._batches.clear()

    def forget_keys(self) -> None:
        """Forget which keys were read, because `cleared` follows."""
        self._of.clear()

    def cleared(self) -> None:
        """Tell everyone that all keys have changed."""
        self._of.clear()
        self._batches.clear()
        for client in self.everyone:
            if client.tracking is not None:
                client.tracking.notify(None)
