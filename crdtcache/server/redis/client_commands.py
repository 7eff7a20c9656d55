"""The subcommands of CLIENT, which name, describe and close connections."""

import time
from typing import Final

from crdtcache.server.redis.client import Client
from crdtcache.server.redis.commands import command, container, integer
from crdtcache.server.redis.connection_commands import checked_name
from crdtcache.server.redis.protocol import OK, SYNTAX, CommandError, bulk, number

_NO_CLIENT: Final = "ERR No such client"

container("client", since="2.4.0")


@command("client|id", 2, since="5.0.0")
def client_id(client: Client, _args: list[bytes]) -> bytes:
    """Returns the number of this connection."""
    return number(client.number)


@command("client|getname", 2, since="2.6.9")
def client_getname(client: Client, _args: list[bytes]) -> bytes:
    """Returns the name of this connection."""
    return bulk(client.name) if client.name else client.null


@command("client|setname", 3, since="2.6.9")
def client_setname(client: Client, args: list[bytes]) -> bytes:
    """Gives this connection a name."""
    client.name = checked_name(args[2])
    return OK


@command("client|setinfo", 4, since="7.2.0")
def client_setinfo(client: Client, args: list[bytes]) -> bytes:
    """Notes the name or version of the client's library."""
    option = args[2].lower()
    if option == b"lib-name":
        client.library = checked_name(args[3], "lib-name")
    elif option == b"lib-ver":
        client.library_version = checked_name(args[3], "lib-ver")
    else:
        raise CommandError(f"ERR Unrecognized option '{args[2].decode('utf-8', 'surrogateescape')}'")
    return OK


def _line(client: Client) -> bytes:
    now, tracking = time.monotonic(), client.tracking
    subscribed = client.channels or client.patterns
    flags = f"{'P' if subscribed else ''}{'x' if client.queue is not None else ''}{'t' if tracking else ''}" or "N"
    facts = {
        "id": client.number,
        "addr": client.address,
        "laddr": f"127.0.0.1:{client.server.port}",
        "fd": 0,
        "name": client.name.decode(),
        "age": int(now - client.began_s),
        "idle": int(now - client.used_s),
        "flags": flags,
        "db": client.database,
        "sub": len(client.channels),
        "psub": len(client.patterns),
        "ssub": 0,
        "multi": -1 if client.queue is None else len(client.queue),
        "watch": len(client.watched),
        "qbuf": 0,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": 0,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": 0,
        "omem": 0,
        "tot-mem": 0,
        "events": "r",
        "cmd": client.last or "NULL",
        "user": "default",
        "redir": -1 if tracking is None else tracking.redirect,
        "resp": client.version,
        "lib-name": client.library.decode(),
        "lib-ver": client.library_version.decode(),
    }
    return " ".join(f"{name}={fact}" for name, fact in facts.items()).encode() + b"\n"


@command("client|info", 2, since="6.2.0")
def client_info(client: Client, _args: list[bytes]) -> bytes:
    """Describes this connection."""
    return bulk(_line(client))


@command("client|list", -2, since="2.4.0")
def client_list(client: Client, args: list[bytes]) -> bytes:
    """Describes all connections, or those of some numbers."""
    wanted = client.server.clients
    if len(args) > 3 and args[2].lower() == b"id":
        numbers = [integer(arg, "ERR Invalid client ID") for arg in args[3:]]
        wanted = {each: wanted[each] for each in numbers if each in wanted}
    elif len(args) == 4 and args[2].lower() == b"type":
        kind = args[3].lower()
        if kind not in (b"normal", b"master", b"replica", b"slave", b"pubsub"):
            raise CommandError(f"ERR Unknown client type '{args[3].decode('utf-8', 'surrogateescape')}'")
        wanted = {each: other for each, other in wanted.items() if _kind(other) == kind}
    elif len(args) != 2:
        raise CommandError(SYNTAX)
    return bulk(b"".join(map(_line, wanted.values())))


def _kind(client: Client) -> bytes:
    return b"pubsub" if client.channels or client.patterns else b"normal"


@command("client|kill", -3, since="2.4.0")
def client_kill(client: Client, args: list[bytes]) -> bytes:
    """Closes connections, by address or by filters."""
    everyone = list(client.server.clients.values())
    if len(args) == 3:
        found = [other for other in everyone if other.address.encode() == args[2]]
        if not found:
            raise CommandError(_NO_CLIENT)
        _kill(client, found)
        return OK
    if len(args) % 2:
        raise CommandError(SYNTAX)
    found = everyone
    skips_caller = True
    for option, given in zip(args[2::2], args[3::2], strict=True):
        if option.lower() == b"skipme" and given.lower() in (b"yes", b"no"):
            skips_caller = given.lower() == b"yes"
        else:
            found = _matching(found, option, given)
    if skips_caller:
        found = [other for other in found if other is not client]
    _kill(client, found)
    return number(len(found))


def _matching(clients: list[Client], option: bytes, given: bytes) -> list[Client]:
    """The clients that pass one filter of CLIENT KILL."""
    match option.lower():
        case b"id":
            wanted = integer(given, "ERR client-id should be greater than 0")
            return [client for client in clients if client.number == wanted]
        case b"addr":
            return [client for client in clients if client.address.encode() == given]
        case b"laddr":
            return [client for client in clients if given.endswith(b":%d" % client.server.port)]
        case b"type":
            return [client for client in clients if _kind(client) == given.lower()]
        case b"user":
            if given != b"default":
                raise CommandError(f"ERR No such user '{given.decode('utf-8', 'surrogateescape')}'")
            return clients
        case b"maxage":
            oldest = time.monotonic() - integer(given, "ERR maxage is not an integer or out of range")
            return [client for client in clients if client.began_s <= oldest]
        case _:
            raise CommandError(SYNTAX)


def _kill(client: Client, others: list[Client]) -> None:
    for other in others:
        other.closing = True
        if other is not client:
            other.out.clear()
            client.server.notified[other] = None


@command("client|reply", 3, since="3.2.0")
def client_reply(client: Client, args: list[bytes]) -> bytes:
    """Leaves out all replies (OFF), the next one (SKIP) or none (ON)."""
    match args[2].lower():
        case b"on":
            client.mute = 0
        case b"off":
            client.mute = -1
        case b"skip":
            client.mute = client.mute or 1
        case _:
            raise CommandError(SYNTAX)
    client.update_special()
    return b"" if client.mute else OK


@command("client|no-touch", 3, since="7.2.0")
@command("client|no-evict", 3, since="7.0.0")
def _switch(_client: Client, args: list[bytes]) -> bytes:
    """Accepts ON and OFF without an effect."""
    if args[2].lower() not in (b"on", b"off"):
        raise CommandError(SYNTAX)
    return OK
