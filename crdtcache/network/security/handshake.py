"""The handshake of a new connection: both ends prove that they belong together, and introduce themselves.

    caller                                          listener
    OPENING {magic, kind, tag}  ->                                  26 bytes, always
    TLS 1.3, both show certificates  <->                            if both have secret= or tls=
    HELLO                       ->
                                                <-  HELLO
                                                <-  or, at any time, REFUSED {four letters}, and the end
    SORRY {four letters}        ->                                  after a refusal that needs no warning in the log

A listener sends nothing to a stranger. The tag comes from the secret. Without it, no byte reaches a parser, not even
that of TLS. The tag is no proof, because an attacker on the path can copy it; the certificates are. A HELLO is a row of
fields with fixed types, so nothing can be nested. Unknown fields at its end are skipped. A refusal has four letters,
and this file has the text for them. So both logs explain it, and neither contains a stranger's words.

Decision: the caller speaks first. If the listener did, it would reveal its name and region to every port scanner.
"""

from __future__ import annotations

import hmac
import ssl
from collections.abc import Callable, Collection
from contextlib import nullcontext, suppress
from typing import NoReturn, get_type_hints

import trio

from crdtcache.core.wire.messages import Hello
from crdtcache.errors import ConfigError, JoinRefused
from crdtcache.network.framing import FrameTooLong, LinkLost
from crdtcache.network.link import FrameStream
from crdtcache.network.security.tls import TAG_BYTES, Credentials, TlsStream

HANDSHAKE_BYTES = 4_096  # the largest frame that is accepted before the handshake is complete
MAGIC = b"crdtcache"
OPENING_BYTES = len(MAGIC) + 1 + TAG_BYTES
WRONG_SECRET = b"KEY!"
_TEXT = 255  # the longest name or address, in characters
_REFUSING_S, _REFUSING_READS = 1.0, 4  # how long, and for how many reads, a refusal waits for the other side to close
_FIELDS = get_type_hints(Hello)
_KINDS = {"no secret=": b"n", "secret=": b"s", "tls=": b"t"}
_NETWORK = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)

# The four-byte codes of refusals. Read as the length of a frame, each is far above the limit, so it arrives as
# `FrameTooLong`.
_REFUSALS = {
    WRONG_SECRET: "wrong secret= (or another cluster=, from whose name its key is made too)",
    b"CLUS": "another cluster=",
    b"WIRE": "no common wire version: one of both runs a much older crdtcache",
    b"NAME": "names= does not accept this certificate",
    **{b"IS:" + letter: f"the two are secured differently: {kind} there" for kind, letter in _KINDS.items()},
}
FOREIGN = [code for code in _REFUSALS if code not in (b"WIRE", b"NAME")]
"""The refusals that prove that the other node belongs to another cluster. A running member never gives them."""
_SORRY = b"OOPS"
_OTHERS = {b"HTTP": "HTTP", b"SSH-": "SSH", b"-ERR": "Redis"}  # the first bytes of other protocols


class NotAPeer(Exception):
    """Raised when the other side's bytes are no handshake of this protocol. It never leaves `network/`.

    The caller closes the connection without an answer.
    """


class Refused(JoinRefused):
    """Raised when the settings of two nodes do not match. `here` is True if this side refused.

    Both sides know the reason. The caller closes the link and logs it. It contains no text from the other side.

    `code`: the four letters, if any were sent. `is_expected`: the caller has said that it expected this refusal.
    """

    def __init__(self, reason: str, *, here: bool, code: bytes = b"", is_expected: bool = False) -> None:
        super().__init__(reason)
        self.reason = reason
        self.here = here
        self.code = code
        self.is_expected = is_expected

    def described(self, address: str, cluster: str) -> str:
        """The log line of a node of `cluster` that has dialled `address`."""
        who = "this node refused" if self.here else "this node was refused by"
        text = f"{who} {address}: {self.reason}"
        # The handshake cannot tell a wrong secret from a wrong name, but whoever reads the name can.
        return f"{text}; this node has cluster={cluster!r}" if self.code == WRONG_SECRET else text


def check_hello(own: Hello) -> None:
    """Raises `ConfigError` for names that no handshake can carry."""
    for field in ("cluster", "name", "region", "zone", "advertise"):
        text: str = getattr(own, field)
        if len(text) > _TEXT:
            raise ConfigError(f"{field}={text[:40]!r}... has {len(text)} characters; the limit is {_TEXT}")
        if not text.isprintable():
            raise ConfigError(f"{field}={text!r} holds a character that cannot be printed; others would refuse it")


async def shake_hands(
    stream: trio.abc.Stream,
    introduce: Callable[[], Hello],
    credentials: Credentials,
    *,
    caller: bool,
    expected_refusals: Collection[bytes] = (),
) -> tuple[FrameStream, Hello, Hello]:
    """Open a link on a new connection; returns it, the HELLO that was sent, and that of the other side.

    `introduce` makes this node's HELLO just before it is sent, because the message carries the time.
    `expected_refusals` has the refusal codes that the dialling side expects. It answers these with SORRY, so that the
    other side logs no warning.

    Raises `Refused` (configurations differ), `NotAPeer` (not this protocol) and `LinkLost`. The caller limits the time,
    closes the stream after an exception, and raises the link's limit afterwards.
    """
    try:
        return await (_call if caller else _answer)(stream, introduce, credentials)
    except FrameTooLong as error:
        if error.start in expected_refusals:
            with suppress(LinkLost):
                await _send(stream, _SORRY)
        _explain(error, credentials)
    except ssl.SSLError as error:
        _explain_tls(error)


async def _call(
    stream: trio.abc.Stream, introduce: Callable[[], Hello], credentials: Credentials
) -> tuple[FrameStream, Hello, Hello]:
    opening = MAGIC + _KINDS[credentials.kind] + credentials.tags[0]
    if credentials.client is None:
        await _send(stream, opening)
    else:
        stream = TlsStream(stream, credentials.client, server=False, session=credentials.session, opening=opening)
        await _encrypt(stream, credentials)
    link, own = FrameStream(stream, HANDSHAKE_BYTES), introduce()
    await link.send([pack(own)])
    try:
        hello = unpack(await link.receive())
    except LinkLost:
        if isinstance(stream, TlsStream) and stream.alert:  # in TLS 1.3 the caller hears only now if it was refused
            raise Refused(f"it does not accept this node's certificate: {stream.alert}", here=False) from None
        raise
    code, reason = _mismatch(hello, own)
    if reason:
        raise Refused(reason, here=True, code=code)
    return link, own, hello


async def check_opening(stream: trio.abc.Stream, credentials: Credentials) -> Credentials:
    """Read the first bytes of an accepted connection. Raises the same exceptions as `shake_hands`, which comes next.

    If this node accepts several secrets, it returns the credentials for the one that the dialling node has used,
    because that node may know no other.
    """
    opening = b""
    while len(opening) < OPENING_BYTES:
        try:
            data = await stream.receive_some(OPENING_BYTES - len(opening))
        except _NETWORK:
            data = b""
        if not data:
            raise LinkLost("closed by the other side")
        opening += data
        if not opening.startswith(MAGIC[: len(opening)]):
            raise NotAPeer("its first bytes are not those of crdtcache")
    kind, tag = opening[len(MAGIC) : -TAG_BYTES], opening[-TAG_BYTES:]
    own_kind = _KINDS[credentials.kind]
    if kind != own_kind:
        theirs = next((text for text, letter in _KINDS.items() if letter == kind), "something else")
        await _refuse(
            stream, b"IS:" + own_kind, f"the two are secured differently: {theirs} there, {credentials.kind} here"
        )
    fitting = [choice for choice in credentials.choices or (credentials,) if hmac.compare_digest(tag, choice.tags[0])]
    if not fitting:
        await _refuse(stream, WRONG_SECRET)
    return fitting[0]


async def _answer(
    stream: trio.abc.Stream, introduce: Callable[[], Hello], credentials: Credentials
) -> tuple[FrameStream, Hello, Hello]:
    if credentials.server is not None:
        stream = TlsStream(stream, credentials.server, server=True)
        await _encrypt(stream, credentials)
    link = FrameStream(stream, HANDSHAKE_BYTES)
    hello = unpack(await link.receive())
    own = introduce()
    code, reason = _mismatch(hello, own)
    if reason:
        await _refuse(stream, code, reason)
    await link.send([pack(own)])
    return link, own, hello


async def _encrypt(stream: TlsStream, credentials: Credentials) -> None:
    await stream.handshake()
    reason = credentials.accepts(stream.certificate) if credentials.accepts is not None else ""
    if reason:
        await _refuse(stream, b"NAME", reason)


def _mismatch(hello: Hello, own: Hello) -> tuple[bytes, str]:
    """Check that two nodes share a cluster name and a wire version.

    Returns the refusal code to send and the reason to log. Both are empty if the nodes match.
    """
    if hello.cluster != own.cluster:
        return b"CLUS", f"another cluster= than {own.cluster!r}"
    if max(hello.wire_min, own.wire_min) > min(hello.wire_max, own.wire_max):
        theirs = f"{hello.wire_min}..{hello.wire_max}"
        return b"WIRE", f"no common wire version: {own.wire_min}..{own.wire_max} here, {theirs} there"
    return b"", ""


async def _refuse(stream: trio.abc.Stream, code: bytes, reason: str = "") -> NoReturn:
    """Send the refusal `code`, wait briefly for the other side to close, and raise `Refused`.

    Closing at once could reset the connection before the other side has read the code.
    """
    last = b""
    # Limit the wait only inside trio. A follower runs this outside trio, on a blocking socket with its own timeout.
    limit = trio.move_on_after(_REFUSING_S) if trio.lowlevel.in_trio_run() else nullcontext()
    with limit, suppress(*_NETWORK):
        await stream.send_all(code)
        for _ in range(_REFUSING_READS):
            data = await stream.receive_some(HANDSHAKE_BYTES)
            if not data:
                break
            last = bytes(data)
    raise Refused(reason or _REFUSALS[code], here=True, code=code, is_expected=last.endswith(_SORRY))


async def _send(stream: trio.abc.Stream, data: bytes) -> None:
    try:
        await stream.send_all(data)
    except _NETWORK as error:
        raise LinkLost(f"sending failed: {error}") from None


def _explain(error: FrameTooLong, credentials: Credentials) -> NoReturn:
    """Raise `Refused` if the supposed frame length is a refusal code, and `NotAPeer` for any other protocol."""
    reason = _REFUSALS.get(error.start)
    if reason is not None:
        here = f", {credentials.kind} here" if error.start.startswith(b"IS:") else ""
        raise Refused(reason + here, here=False, code=error.start)
    other = _OTHERS.get(error.start)
    raise NotAPeer(f"it speaks {other}, not crdtcache" if other else f"it does not speak this protocol: {error}")


def _explain_tls(error: ssl.SSLError) -> NoReturn:
    if isinstance(error, ssl.SSLCertVerificationError):
        raise Refused(f"its certificate is not accepted: {error.verify_message}", here=True) from None
    if "ALERT" in (error.reason or ""):
        raise Refused(f"it does not accept this node's certificate: {error.reason}", here=False) from None
    raise NotAPeer(f"TLS failed: {error.reason}") from None


# ---- HELLO ----------------------------------------------------------------------------------------------------------


def pack(hello: Hello) -> bytes:
    """The fields in order, each after two bytes of length. Text is UTF-8, and numbers have eight bytes."""
    fields = [value.encode() if isinstance(value, str) else int(value).to_bytes(8, "big") for value in hello]
    return b"".join(len(field).to_bytes(2, "big") + field for field in fields)


def unpack(frame: bytes) -> Hello:
    """The reverse of `pack`. Raises `NotAPeer` for anything else. Further fields are skipped."""
    values: list[str | int] = []
    start = 0
    for name, kind in _FIELDS.items():
        if start == len(frame) and name in Hello._field_defaults:
            break  # an earlier release sends fewer fields; the rest keep their defaults
        stop = start + 2 + int.from_bytes(frame[start : start + 2], "big")
        value = _value(frame[start + 2 : stop], kind) if start + 2 <= stop <= len(frame) else None
        if value is None:
            raise NotAPeer(f"a handshake with {name} missing or malformed")
        values.append(value)
        start = stop
    return Hello(*values)  # type: ignore[arg-type]


def _value(field: bytes, kind: type) -> str | int | None:
    if kind is str:
        try:
            text = field.decode()
        except UnicodeDecodeError:
            return None
        return text if len(text) <= _TEXT and text.isprintable() else None  # the text will appear in logs
    number = int.from_bytes(field, "big")
    if len(field) != 8 or (kind is bool and number > 1):
        return None
    return kind(number)  # type: ignore[no-any-return]
