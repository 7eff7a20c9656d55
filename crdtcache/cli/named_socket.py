"""The deprecated `crdtcache serve --control PATH`: a second control socket, at a path that the user names."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

from crdtcache.cluster.requests import answer, changes
from crdtcache.errors import ConfigError
from crdtcache.network.control import Control
from crdtcache.process.own_sockets import check_own, is_stale
from crdtcache.process.system import unix_user

__all__ = ["answering_at"]


@asynccontextmanager
async def answering_at(path: Path | None, node: Any) -> AsyncIterator[None]:
    """Answer the requests of the `crdtcache` command at `path` while the block runs. Raises `ConfigError`."""
    if path is None:
        yield
        return
    answers = partial(answer, node, node._loads)  # noqa: SLF001 - as for the usual socket
    control = Control(answers, partial(changes, node), 0)

    async def serve(listening: socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(listening)
            control.accept(listening)

    with _listening(path) as listening, closing(control):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve, listening)
            yield
            nursery.cancel_scope.cancel()


@contextmanager
def _listening(path: Path) -> Iterator[socket.socket]:
    try:
        unix_user()
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        check_own(path.parent)
        if path.is_socket() and is_stale(path):
            path.unlink()
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            listening.bind(str(path))
        except OSError:
            listening.close()
            raise
    except OSError as error:
        raise ConfigError(f"--control {path}: {error.strerror or error}") from None
    try:
        path.chmod(0o600)  # before `listen`, so no other user can connect in between
        listening.listen()
        listening.setblocking(False)
        yield listening
    finally:
        listening.close()
        path.unlink(missing_ok=True)
