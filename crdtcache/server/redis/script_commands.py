"""Commands for Lua scripts: EVAL, EVALSHA and SCRIPT.

A script runs while the lock of the node is held, so it is atomic on this node. Its commands are ordinary ones, and
other nodes get their writes, never the script.
"""

import hashlib
import re
from functools import partial
from typing import Final

from crdtcache.server.redis.client import Client
from crdtcache.server.redis.commands import WrongArity, command, container, find, integer
from crdtcache.server.redis.key_commands import check_flush_mode
from crdtcache.server.redis.lua import SOURCE_BYTES
from crdtcache.server.redis.protocol import NOTHING, OK, ONE, ZERO, CommandError, array, error

_GROUPS: Final = ("string", "key")  # a script may call the commands of these groups
_OTHERS: Final = ("echo", "info", "ping", "select", "time")  # the commands outside `_GROUPS` that a script may call too
_SHEBANG: Final = re.compile(rb"#!lua(?: +flags=([a-z,-]*))? *\r?(?=\n)")


@command("evalsha_ro", -3, "readonly lua movablekeys", since="7.0.0")
@command("eval_ro", -3, "readonly lua movablekeys", since="7.0.0")
@command("evalsha", -3, "lua movablekeys", since="2.6.0")
@command("eval", -3, "lua movablekeys", since="2.6.0")
def evaluate(client: Client, args: list[bytes]) -> bytes:
    """Runs a Lua script, atomically on this node."""
    name = args[0].lower()
    by_digest = name.startswith(b"evalsha")
    count = integer(args[2])
    if count > len(args) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    digest = args[1].lower() if by_digest else _digest(args[1])
    source = client.server.scripts.get(digest) if by_digest else args[1]
    if source is None:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    if client.waits_for_lua(args):
        return b""
    return _run(client, source, digest, [args[3 : 3 + count], args[3 + count :]], read_only=name.endswith(b"_ro"))


def _digest(source: bytes) -> bytes:
    if len(source) > SOURCE_BYTES:
        raise CommandError(f"ERR a script has at most {SOURCE_BYTES} bytes; pass data as its arguments")
    return hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()


def _run(client: Client, source: bytes, digest: bytes, lists: list[list[bytes]], *, read_only: bool) -> bytes:
    """Run a script, keep it for EVALSHA, and return its reply.

    `lists` has its KEYS and ARGV. If `lists` is empty, the script is only compiled, and the reply is its digest.
    """
    code = source
    if shebang := _SHEBANG.match(source):
        code, read_only = source[shebang.end() :], read_only or b"no-writes" in (shebang[1] or b"").split(b",")
    version, database, atomic = client.version, client.database, client.atomic
    client.atomic = True
    try:
        reply = client.server.lua.run([code, digest, version, *lists], partial(_call, client, version, read_only))
    except CommandError as refused:  # its writes until then stay, and need their elections
        reply = error(str(refused))
    else:
        client.server.scripts.add(digest, source)
    finally:
        client.atomic = atomic
        client.select(database)  # undo any SELECT of the script
    return client.confirmed(reply)


def _call(client: Client, version: int, read_only: bool, spoken: int, args: list[bytes]) -> bytes:
    """Run a `redis.call` of a script. It is answered in the script's RESP version `spoken`, not the client's."""
    try:
        found = find(args)
    except WrongArity:
        return error("ERR Wrong number of args calling Redis command from script")
    except CommandError:
        return error(f"ERR Unknown Redis command called from script: '{args[0][:128].decode('utf-8', 'replace')}'")
    if found.group not in _GROUPS and found.name not in _OTHERS:
        return error("ERR This Redis command is not allowed from script")
    if read_only and "write" in found.flags:
        return error("ERR Write commands are not allowed from read-only scripts.")
    client.version, client.null = spoken, NOTHING[spoken]
    try:
        return client.call(found, args)
    finally:
        client.version, client.null = version, NOTHING[version]
        client.elsewhere = False  # a failed SELECT in a script must not lock the client out


container("script", since="2.6.0")


@command("script|load", 3, "lua", since="2.6.0")
def script_load(client: Client, args: list[bytes]) -> bytes:
    """Keeps a script on this node, and returns the digest for EVALSHA."""
    digest = _digest(args[2])
    return b"" if client.waits_for_lua(args) else _run(client, args[2], digest, [], read_only=True)


@command("script|exists", -3, since="2.6.0")
def script_exists(client: Client, args: list[bytes]) -> bytes:
    """Returns for each digest whether this node has its script."""
    return array([ZERO if client.server.scripts.get(digest.lower()) is None else ONE for digest in args[2:]])


@command("script|kill", 2, since="2.6.0")
def script_kill(_client: Client, _args: list[bytes]) -> bytes:
    """Finds no script to end: each has a time limit, and other commands wait for it."""
    return error("NOTBUSY No scripts in execution right now.")


@command("script|flush", -2, since="2.6.0")
def script_flush(client: Client, args: list[bytes]) -> bytes:
    """Forgets all scripts of this node."""
    check_flush_mode(args[2:])
    client.server.scripts.clear()
    return OK
