"""The event loop of a worker, in which its async handlers and its ASGI app run."""

import asyncio
import contextvars
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

type Submit = Callable[[Awaitable[Any]], Future[Any]]
"""Begins a task in the loop, with the context of the calling thread."""


def _start_asyncio() -> Submit:
    loop = asyncio.SelectorEventLoop()
    threading.Thread(target=_run_asyncio, args=(loop,), name="the event loop").start()
    return lambda work: asyncio.run_coroutine_threadsafe(_awaited(work), loop)


async def _awaited(work: Awaitable[Any]) -> Any:
    try:
        return await work
    except RuntimeError as error:
        if "async context" in str(error):
            error.add_note('This ran on asyncio. For trio, give the simulation backend="trio".')
        raise


def _run_asyncio(loop: asyncio.AbstractEventLoop) -> None:
    try:
        loop.run_forever()
    finally:  # the simulation has ended
        loop.set_exception_handler(lambda *_: None)
        for task in asyncio.all_tasks(loop):
            task.cancel()
        with suppress(BaseException):
            loop.run_forever()  # until it would wait
        for task in asyncio.all_tasks(loop):
            with suppress(BaseException):
                task.get_coro().close()  # type: ignore[union-attr]
        loop.close()


def _start_trio() -> Submit:
    started: Future[Submit] = Future()

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            started.set_result(partial(_submit_to_trio, trio.lowlevel.current_trio_token(), nursery))
            await trio.sleep_forever()

    threading.Thread(target=trio.run, args=(serve,), name="the event loop").start()
    return started.result()


def _submit_to_trio(token: trio.lowlevel.TrioToken, nursery: trio.Nursery, work: Awaitable[Any]) -> Future[Any]:
    future: Future[Any] = Future()
    context = contextvars.copy_context()

    async def run() -> None:
        try:
            future.set_result(await work)
        except Exception as error:  # noqa: BLE001 - the caller raises it
            future.set_exception(error)

    token.run_sync_soon(lambda: context.run(nursery.start_soon, run))
    return future


BACKENDS: Final = {"asyncio": _start_asyncio, "trio": _start_trio}
"""Each starts a loop in a new thread."""
