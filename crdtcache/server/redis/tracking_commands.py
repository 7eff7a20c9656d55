"""Commands by which a client asks for notifications: CLIENT TRACKING, and subscriptions to keyspace events."""

from typing import Any

from crdtcache.server.redis.client import Client
from crdtcache.server.redis.commands import command, integer, matcher
from crdtcache.server.redis.protocol import OK, SYNTAX, CommandError, bulk, bulks, number, push, table
from crdtcache.server.redis.tracking import Tracking


@command("client|tracking", -3, since="6.0.0")
def client_tracking(client: Client, args: list[bytes]) -> bytes:
    """Tells this client when a key changes that it has read, or that begins with a prefix."""
    switch = args[2].lower()
    modes: dict[str, None] = {}
    prefixes: list[bytes] = []
    redirect, noloop, at = 0, False, 3
    while at < len(args):
        option, more = args[at].lower(), at + 1 < len(args)
        if option == b"redirect" and more:
            at += 1
            if redirect:
                raise CommandError("ERR A client can only redirect to a single other client")
            redirect = integer(args[at], "ERR Invalid client ID")
            if redirect not in client.server.clients:
                raise CommandError("ERR The client ID you want redirect to does not exist")
        elif option == b"prefix" and more:
            at += 1
            prefixes.append(args[at])
        elif option in (b"bcast", b"optin", b"optout"):
            modes[option.decode()] = None
        elif option == b"noloop":
            noloop = True
        else:
            raise CommandError(SYNTAX)
        at += 1
    if switch == b"off":
        client.server.readers.everyone.pop(client, None)
        client.tracking, client.server.wishes_changed = None, True
        client.update_special()
        return OK
    if switch != b"on":
        raise CommandError(SYNTAX)
    _check_modes(client.tracking, modes, prefixes)
    former = client.tracking.prefixes if client.tracking is not None else []
    _check_prefixes(former, prefixes)
    mode = next(iter(modes), "")
    if mode == "bcast":
        # Without a PREFIX, the empty prefix is used, which matches all keys.
        prefixes = list(dict.fromkeys([*former, *(prefixes or [b""])]))
    client.tracking = Tracking(mode, prefixes, redirect, noloop=noloop)
    client.server.readers.everyone[client] = None
    # End this turn, so that the server listens to changes before the client reads its next key.
    client.server.wishes_changed = client.pauses = True
    client.update_special()
    return OK


def _check_modes(former: Tracking | None, modes: dict[str, None], prefixes: list[bytes]) -> None:
    again = "before disabling tracking for this client, and then re-enabling it with a different mode."
    if prefixes and "bcast" not in modes:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if former is not None and (former.mode == "bcast") != ("bcast" in modes):
        raise CommandError(f"ERR You can't switch BCAST mode on/off {again}")
    if "bcast" in modes and len(modes) > 1:
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if len(modes) > 1:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if former is not None and {former.mode, *modes} == {"optin", "optout"}:
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {again}")


def _check_prefixes(former: list[bytes], added: list[bytes]) -> None:
    for place, prefix in enumerate(added):
        for what, others in (("an existing", former), ("another provided", added[place + 1 :])):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    given, old = (text.decode("utf-8", "surrogateescape") for text in (prefix, other))
                    raise CommandError(
                        f"ERR Prefix '{given}' overlaps with {what} prefix '{old}'. Prefixes for a single client must "
                        "not overlap."
                    )


@command("client|caching", 3, since="6.0.0")
def client_caching(client: Client, args: list[bytes]) -> bytes:
    """Chooses whether the keys of the next command are tracked."""
    mode = client.tracking.mode if client.tracking is not None else None
    if mode not in ("optin", "optout"):
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    choice = args[2].lower()
    if choice not in (b"yes", b"no"):
        raise CommandError(SYNTAX)
    if (choice == b"yes") != (mode == "optin"):
        needed = "OPTIN" if choice == b"yes" else "OPTOUT"
        word = choice.decode().upper()
        raise CommandError(f"ERR CLIENT CACHING {word} is only valid when tracking is enabled in {needed} mode.")
    assert client.tracking is not None, "it has a mode"
    client.tracking.caching = choice == b"yes"
    return OK


@command("client|getredir", 2, since="6.0.0")
def client_getredir(client: Client, _args: list[bytes]) -> bytes:
    """Returns the number of the client that gets the messages: 0 for this one, -1 without tracking."""
    return number(-1 if client.tracking is None else client.tracking.redirect)


@command("client|trackinginfo", 2, since="6.2.0")
def client_trackinginfo(client: Client, _args: list[bytes]) -> bytes:
    """Describes which notifications this client gets."""
    tracking = client.tracking
    flags = [b"off"] if tracking is None else [b"on"]
    if tracking is not None:
        flags += [tracking.mode.encode()] if tracking.mode else []
        if tracking.caching is not None:
            flags.append(b"caching-yes" if tracking.caching else b"caching-no")
        flags += [b"noloop"] if tracking.noloop else []
        flags += [b"broken_redirect"] if tracking.broken else []
    facts = {
        "flags": bulks(flags) if client.version == 2 else b"~" + bulks(flags)[1:],
        "redirect": number(-1 if tracking is None else tracking.redirect),
        "prefixes": bulks(tracking.prefixes if tracking is not None else []),
    }
    return table(client.version, facts.items())


# ---- subscriptions to keyspace events -------------------------------------------------------------------------------


@command("psubscribe", -2, "no_multi", since="2.0.0")
@command("subscribe", -2, "no_multi", since="2.0.0")
def _subscribe(client: Client, args: list[bytes]) -> bytes:
    """Tells this client of changes: `__keyspace@0__:KEY` or `__keyevent@0__:set`."""
    kind = args[0].lower()
    replies = []
    for name in args[1:]:
        if kind == b"psubscribe":
            client.patterns[name] = matcher(name)
        else:
            client.channels[name] = None
        replies.append(_count(client, kind, bulk(name)))
    client.server.subscribers[client] = None
    client.server.wishes_changed = client.pauses = True
    client.update_special()
    return b"".join(replies)


@command("punsubscribe", -1, "no_multi", since="2.0.0")
@command("unsubscribe", -1, "no_multi", since="2.0.0")
def _unsubscribe(client: Client, args: list[bytes]) -> bytes:
    """Ends some subscriptions, or all."""
    kind = args[0].lower()
    names: dict[bytes, Any] = client.patterns if kind == b"punsubscribe" else client.channels
    replies = []
    for name in args[1:] or list(names):
        names.pop(name, None)
        replies.append(_count(client, kind, bulk(name)))
    if not client.channels and not client.patterns:
        client.server.subscribers.pop(client, None)
        client.server.wishes_changed = True
    client.update_special()
    return b"".join(replies) or _count(client, kind, client.null)


def _count(client: Client, kind: bytes, name: bytes) -> bytes:
    return push(client.version, [bulk(kind), name, number(len(client.channels) + len(client.patterns))])
