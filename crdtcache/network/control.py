"""The control socket of a running node, which the `crdtcache` command asks: one JSON object per line, both ways.

    {"do": "get", "key": "user:42"}          {"found": true, "value": "Ada"}

"watch" has many answers: one for each change, until the connection is closed.

Every running node has one, `/tmp/crdtcache-1000/PID-ORIGIN.sock` for the user 1000. It is served by the task group of
the network, so it needs no thread. A node without one works as well, and says so in `status()["conditions"]`.

Decision: a Unix socket in a directory that only its user may open, because requests contain keys and values. A port
would need a second secret. The directory does not depend on XDG_RUNTIME_DIR, which a service and a login do not share.
"""

from __future__ import annotations

import json
import logging
import os
import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias, cast

import trio

from crdtcache.network.conditions import Conditions
from crdtcache.process.forks import close_in_children
from crdtcache.process.own_sockets import LOOK_S, listen_at, own_directory, remove_if_left
from crdtcache.process.system import Unsupported, close_here

__all__ = ["Control"]

_LONGEST = 1 << 20  # bytes of a request; a value of the greatest size fits, written as JSON
_FAILED = "no control socket, so the `crdtcache` command cannot ask this node: set TMPDIR, or control=False"

_log = logging.getLogger("crdtcache")


_Answer: TypeAlias = dict[str, Any]
_Changes: TypeAlias = AsyncGenerator[_Answer, None]


class Control:
    """Serves the control socket of one node. `answer` gets each request as JSON types, and returns the answer.

    `watch` gets the requests to watch, and has an answer for each change.
    """

    def __init__(self, answer: Callable[[object], _Answer], watch: Callable[[_Answer], _Changes], origin: int) -> None:
        self._answer, self._watch = answer, watch
        self._origin = origin
        self._socket: socket.socket | None = None
        self._path = Path()

    def open(self, conditions: Conditions) -> bool:
        """Open the socket, and return whether it is open. A failure becomes a condition."""
        try:
            self._path = self._bind()
        except Unsupported:  # no problem of this node; the command says why it cannot ask
            return False
        except OSError as error:
            self.abandon()
            conditions.begin("control", _FAILED, warn=False, error=error)
            return False
        conditions.end("control", "the control socket is open now")
        return True

    async def serve(self, conditions: Conditions) -> None:
        """Answer requests at the open socket until cancelled. A failure becomes a condition.

        Many systems clean the folder for temporary files. If the socket is removed, it is opened again.
        """
        own = self._socket
        assert own is not None, "`open` comes first"
        try:
            async with trio.open_nursery() as conversations:
                while True:
                    await self._accept_while_there(own, conversations)
                    while not self.open(conditions):  # noqa: ASYNC110 - there is no event for it
                        await trio.sleep(LOOK_S)
                    own = cast("socket.socket", self._socket)
        except* Exception as error:  # noqa: BLE001 - the node works without it
            conditions.begin("control", _FAILED, warn=False, error=error)
        finally:
            # Python may end an abandoned task late: in a forked child, or when the next run has opened its own socket.
            if self._socket is own and self._path.name.startswith(f"{os.getpid()}-"):
                with suppress(OSError):
                    self._path.unlink()
                self.abandon()

    async def _accept_while_there(self, own: socket.socket, conversations: trio.Nursery) -> None:
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(own))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(trio.serve_listeners, self._converse, [listener], handler_nursery=conversations))
            await trio.sleep(LOOK_S)
            while self._path.exists():  # noqa: ASYNC110 - there is no event for it
                await trio.sleep(LOOK_S)
            nursery.cancel_scope.cancel()

    def abandon(self) -> None:
        """Close the socket in this process only. The parent of a fork goes on serving it."""
        own, self._socket = self._socket, None
        if own is not None:
            close_here(own)

    def _bind(self) -> Path:
        place = own_directory()
        for other in place.glob("*.sock"):
            remove_if_left(other, refused=False)
        path = place / f"{os.getpid()}-{self._origin >> 32:08x}.sock"
        self._socket = listen_at(path)
        return path

    async def _converse(self, stream: trio.SocketStream) -> None:
        close_in_children(stream.socket)
        try:
            async with stream:
                await self._answer_lines(stream)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        except Exception:  # noqa: BLE001 - a bug here costs one answer, and must not cost the cluster a node
            _log.exception("a control connection was closed")

    async def _answer_lines(self, stream: trio.SocketStream) -> None:
        rest = b""
        async for part in stream:
            *lines, rest = (rest + part).split(b"\n")
            for line in lines:
                try:
                    request = json.loads(line)
                except (ValueError, RecursionError):
                    request = None
                if isinstance(request, dict) and request.get("do") == "watch":
                    await _send_all(stream, self._watch(request))
                    return
                await stream.send_all(json.dumps(self._answer(request)).encode() + b"\n")
            if len(rest) > _LONGEST:
                await stream.send_all(b'{"error": "a request above %d bytes"}\n' % _LONGEST)
                return


async def _send_all(stream: trio.SocketStream, answers: _Changes) -> None:
    """Send answers until there are no more, or until the other side sends anything or goes away."""

    async def await_end(scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
        scope.cancel()

    async with aclosing(answers), trio.open_nursery() as nursery:
        nursery.start_soon(await_end, nursery.cancel_scope)
        with suppress(trio.BrokenResourceError):
            async for answer in answers:
                await stream.send_all(json.dumps(answer).encode() + b"\n")
        nursery.cancel_scope.cancel()
