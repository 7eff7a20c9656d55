"""TLS on a link: the credentials of a node, and the encrypted stream.

The standard library's `ssl` does all the cryptography. Both ends show a certificate, and TLS 1.3 is the only version.

Decision: a stream of our own over `ssl.MemoryBIO` instead of `trio.SSLStream`. That one never sends the alert that says
why a certificate was refused, so the other side's log could not explain it. It also returns at most one record of 16
KiB per read. This one decrypts everything that has come.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, TypeAlias

import trio

from crdtcache.network.framing import HEADER, FrameTooLong, LinkLost
from crdtcache.network.link import READ_BYTES, Layer, read_some
from crdtcache.process.fork_hooks import unforked

TAG_BYTES = 16
_RECORD_BYTES = 16_384  # the most data in one record of TLS
_RECORDS = (0x15, 0x16)  # an alert or a handshake: how the first answer of a TLS server begins
_NETWORK = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Credentials(NamedTuple):
    """The credentials that this node shows on a link, and those that it accepts."""

    kind: str  # the argument that gave them: "secret=", "tls=", or "no secret="
    tags: tuple[bytes, ...]  # derived from the secret; a caller sends the first one before TLS begins
    server: ssl.SSLContext | None = None
    client: ssl.SSLContext | None = None
    accepts: Callable[[bytes], str] | None = None  # why a peer's certificate is refused, or ""
    session: ssl.SSLSession | None = None  # lets the forks of one process skip the certificates (`family_session`)
    choices: tuple[Credentials, ...] = ()  # one for each secret, in the order in which a caller tries them
    problem: str = ""  # why changed certificate files cannot be read, so that the old ones stay in use


NONE = Credentials("no secret=", (bytes(TAG_BYTES),))
"""The credentials of a node without `secret=` and `tls=`. Its links are not encrypted."""

CredentialSource: TypeAlias = "Callable[[], Credentials]"
"""Returns the current credentials. It is called for each connection, because the files of `tls=` may change."""


def context(*, server: bool) -> ssl.SSLContext:
    """A context for one end of a link, without certificates yet. It requires TLS 1.3 and certificates of both ends."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    made.minimum_version = ssl.TLSVersion.TLSv1_3
    made.check_hostname = False  # a node has many addresses; the authority proves that it belongs here
    made.verify_mode = ssl.CERT_REQUIRED
    if server:
        made.num_tickets = 0  # links last long, so peers get no session to resume
    return made


def family_session(server: ssl.SSLContext, client: ssl.SSLContext) -> ssl.SSLSession | None:
    """A session that only this process and its forks can resume, because they alone have the key of `server`.

    Forked workers start at the same time and call each other. A resumed handshake has new keys and leaves out the
    certificates, which saves two thirds of its CPU time. Other peers do not know the session, so they ask for a
    certificate.
    """
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    with unforked:
        server.num_tickets = 1
        caller, listener = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
        for end in (caller, listener, caller, listener):
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        with suppress(ssl.SSLWantReadError):
            caller.read(1)  # TLS 1.3 sends the session ticket after the handshake, so read it
        server.num_tickets = 0
    return caller.session


class TlsStream(Layer):
    """An encrypted stream over `stream`. One task may receive and one may send at a time.

    `opening`: is sent before the encryption begins.
    `alert`: the reason that the other side gave for ending the encryption; "" if there was none.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        context: ssl.SSLContext,
        *,
        server: bool,
        session: ssl.SSLSession | None = None,
        opening: bytes = b"",
    ) -> None:
        self.alert = ""
        self.stream = stream
        self._fresh = True
        self._coming, self._going = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._going.write(opening)
        with unforked:
            self._tls = context.wrap_bio(self._coming, self._going, server_side=server, session=session)

    async def handshake(self) -> None:
        """Agree on keys and check certificates. The caller limits the time. A client must send something next.

        Raises `ssl.SSLError` (the other side has been sent the reason), `FrameTooLong` if the other side does not speak
        TLS, and `LinkLost`.
        """
        first = True
        while True:
            try:
                with unforked:
                    self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
            except ssl.SSLError:
                with suppress(LinkLost):
                    await self._flush()
                raise
            else:
                # Do not flush here. The client's last handshake message is sent together with its first data, which
                # saves both sides a wake-up.
                return
            data = await self._take()
            if first and data[0] not in _RECORDS:
                raise FrameTooLong(int.from_bytes(data[:HEADER].ljust(HEADER), "big"), 0)
            first = False
            self._coming.write(data)

    @property
    def certificate(self) -> bytes:
        """The other side's certificate in DER, after the handshake."""
        return self._tls.getpeercert(binary_form=True) or b""

    async def _flush(self) -> None:
        if self._going.pending:
            try:
                await self.stream.send_all(self._going.read())
            except _NETWORK as error:
                raise LinkLost(f"TLS: sending failed: {error}") from None

    async def _take(self) -> bytes | bytearray:
        try:
            data = await self.stream.receive_some(READ_BYTES)
        except _NETWORK as error:
            raise LinkLost(f"TLS: reading failed: {error}") from None
        if not data:
            raise LinkLost("closed by the other side")
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send all of `data`."""
        try:
            with unforked:
                encrypted = self.encrypted(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(f"TLS: {error.reason}") from error
        await self.stream.send_all(encrypted)

    def encode_now(self, data: bytes) -> bytes | None:
        """Encrypt `data` without waiting, because the calling thread may hold the lock of a node.

        Returns None after a TLS error, or if another thread holds `unforked`, the lock that delays forks during TLS
        calls.
        """
        try:
            return self.encrypted(data) if unforked.acquire(blocking=False) else None
        except ssl.SSLError:
            return None  # the frame is left to `send_all`, which reports the error
        finally:
            try:  # noqa: SIM105 - a signal handler can raise at any call, so none may come before this one
                unforked.release()
            except RuntimeError:
                pass

    def encrypted(self, data: bytes | bytearray | memoryview) -> bytes:
        """The bytes to send for `data`. The caller keeps the process from forking meanwhile. Raises `ssl.SSLError`."""
        while data and (written := self._tls.write(data)) < len(data):
            data = memoryview(data)[written:]
        return self._going.read()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:  # noqa: ARG002 - as much as one read brought
        """Everything that has come, decrypted, after at most one read that completes a record; b"" at the end."""
        data = b""
        if self._fresh:  # data may have arrived with the end of the handshake, so decrypt that before reading
            self._fresh = False
            with unforked:
                data = self.decrypted(b"")
            if data:
                await trio.lowlevel.cancel_shielded_checkpoint()
        while not data:
            received = await read_some(self.stream)
            if not received:
                # Accept an end without TLS's closing message. Each frame states its length, so a frame that was cut off
                # is never taken for a whole one.
                return b""
            with unforked:
                data = self.decrypted(received)
        return data

    def decode_now(self, data: bytes) -> bytes:
        """Decrypt `data`. A caller that holds the lock of a node must hold `unforked` already."""
        with unforked:
            return self.decrypted(data)

    def decrypted(self, received: bytes | bytearray) -> bytes:
        """Decrypt `received`, and return the data of all complete records. The caller must prevent forks meanwhile."""
        self._coming.write(received)
        parts = []
        try:
            while part := self._tls.read(_RECORD_BYTES):
                parts.append(part)
                if not self._coming.pending:
                    # Stop when no input is left; each read takes a whole record. Another read would only release the
                    # GIL, and raise `SSLWantReadError`, which is slow.
                    break
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.alert = error.reason or str(error)
            raise trio.BrokenResourceError(f"TLS: {self.alert}") from error
        return b"".join(parts)

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the stream below can take more bytes."""
        await self.stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        """End the stream below in this direction. Everything that was sent before it has arrived whole."""
        if isinstance(self.stream, trio.abc.HalfCloseableStream):
            await self.stream.send_eof()

    async def aclose(self) -> None:
        """Close the stream below, without notifying the other side."""
        await self.stream.aclose()
