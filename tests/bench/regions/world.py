"""What the processes of one set-up share: the database, and the network between the regions.

The network has delays, but no loss, no slow start and no limit of bandwidth.
"""

import asyncio
import multiprocessing
import os
import random
import secrets
import time
from contextlib import closing, suppress
from functools import partial

import psutil

from tests.bench.regions.traffic import ROWS
from tests.ports import free_port

HERE = "127.0.0.1"
EU, US, AP, ANY = range(4)
ONE_WAY_S = ((0, 0.040, 0.090), (0.040, 0, 0.075), (0.090, 0.075, 0))
QUERY_S = 0.020  # in eu, where the database is

spawner = multiprocessing.get_context("forkserver")
_WORDS = ["".join(random.Random(n).choices("etaoinshrdlucmfw", k=3 + n % 7)) for n in range(2_000)]


def row_of(number: int, version: int = 0) -> dict[str, object]:
    """A row with 1 kB of text."""
    return {"version": version, "text": " ".join(random.Random(number).choices(_WORDS, k=170))[:1_000]}


class World:
    """The cache of region b listens at `ports[b]`, and is called from region a at `relays[a][b]`.

    All replicas of crdtcache call the same advertised address, `relays[ANY][b]`. The relay then finds the caller's
    region by the process that owns the socket, one of `replica_pids`.
    """

    def __init__(self) -> None:
        self.ports, *self.relays = [[free_port() for _ in range(3)] for _ in range(5)]
        self.secret = secrets.token_urlsafe(32)
        self.replica_pids = spawner.RawArray("q", 3)
        self.crossed = spawner.RawValue("q")  # the bytes of the cache between regions
        self.is_instant = spawner.RawValue("b")
        self._versions = spawner.Array("q", ROWS)

    def query(self, region: int, row: int, *, update: bool = False) -> dict[str, object]:
        """Read or change a row of the database, from `region`."""
        half_s = ONE_WAY_S[region][EU] + QUERY_S / 2
        time.sleep(half_s)
        with self._versions.get_lock():
            version = self._versions[row] = self._versions[row] + update
        time.sleep(half_s)
        return row_of(row, version)

    def relay(self) -> None:
        """Carry all connections between regions, until the process is killed."""
        os.setsid()
        asyncio.run(self._listen())

    async def _listen(self) -> None:
        for a, ports in enumerate(self.relays):
            for b, port in enumerate(ports):
                await asyncio.start_server(partial(self._connect, a, b), HERE, port)
        await asyncio.Event().wait()

    async def _connect(self, a: int, b: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            a = await self._region_of(writer.get_extra_info("peername")[1]) if a == ANY else a
            await asyncio.sleep(2 * self._delay_s(a, b))  # TCP's handshake
            far_reader, far_writer = await asyncio.open_connection(HERE, self.ports[b])
            with closing(far_writer):
                await asyncio.gather(self._carry(reader, far_writer, a, b), self._carry(far_reader, writer, b, a))

    async def _region_of(self, port: int) -> int:
        for _ in range(100):  # a replica dials before its workers have noted its process
            for region, pid in enumerate(self.replica_pids):
                with suppress(psutil.Error):
                    if pid and any(each.laddr.port == port for each in psutil.Process(pid).net_connections("tcp4")):
                        return region
            await asyncio.sleep(0.05)
        raise ConnectionError

    def _delay_s(self, a: int, b: int) -> float:
        return 0 if self.is_instant.value else ONE_WAY_S[a][b]

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, a: int, b: int) -> None:
        on_the_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def deliver() -> None:
            while not writer.is_closing():
                due, data = await on_the_way.get()
                await asyncio.sleep(due - time.monotonic())
                self.crossed.value += len(data) if a != b else 0
                writer.write(data) if data else writer.close()

        delivery = asyncio.create_task(deliver())
        with suppress(OSError):
            while data := await reader.read(1 << 18):
                on_the_way.put_nowait((time.monotonic() + self._delay_s(a, b), data))
        on_the_way.put_nowait((time.monotonic() + self._delay_s(a, b), b""))
        await delivery
