"""Commands that describe the server: INFO, CONFIG, COMMAND, TIME."""

import os
import platform
import time
from typing import Final

from crdtcache.server.redis import keyspace_walk
from crdtcache.server.redis.client import Client
from crdtcache.server.redis.commands import COMMANDS, SUBCOMMANDS, Command, command, container, find, matcher
from crdtcache.server.redis.connection_commands import VERSION
from crdtcache.server.redis.conversion import DATABASES
from crdtcache.server.redis.protocol import EMPTY, OK, CommandError, array, bulk, bulks, number, simple, table

_SECTIONS: Final = ("server", "clients", "memory", "persistence", "stats", "replication", "cpu", "cluster", "keyspace")


@command("info", -1)
def info(client: Client, args: list[bytes]) -> bytes:
    """Returns facts about the server, by sections."""
    wanted = [arg.decode("utf-8", "replace").lower() for arg in args[1:]]
    if not wanted or {"all", "default", "everything"} & {*wanted}:
        wanted = list(_SECTIONS)
    parts = []
    for section in _SECTIONS:
        if section in wanted:
            lines = [f"{name}:{fact}" for name, fact in _facts(client, section).items()]
            parts.append("\r\n".join([f"# {section.capitalize()}", *lines, ""]))
    return bulk("\r\n".join(parts).encode())


def _facts(client: Client, section: str) -> dict[str, object]:
    server, keyspace = client.server, client.keyspace
    up_s = int(time.monotonic() - server.began_s)
    match section:
        case "server":
            return {
                "redis_version": VERSION,
                "server_name": "crdtcache",
                "redis_mode": "standalone",
                "os": platform.platform(terse=True),
                "arch_bits": 64,
                "process_id": os.getpid(),
                "run_id": f"{server.run_id:040x}",
                "tcp_port": server.port,
                "uptime_in_seconds": up_s,
                "uptime_in_days": up_s // 86_400,
            }
        case "clients":
            return {
                "connected_clients": len(server.clients),
                "maxclients": server.most_clients,
                "blocked_clients": 0,
                "tracking_clients": len(server.readers.everyone),
            }
        case "memory":
            budget = keyspace.table.budget
            return {
                "used_memory": budget.bytes,
                "used_memory_human": f"{budget.bytes / 2**20:.2f}M",
                "maxmemory": budget.max_bytes or 0,
                "maxmemory_human": f"{(budget.max_bytes or 0) / 2**20:.2f}M",
                "maxmemory_policy": "allkeys-lru",
                "number_of_cached_scripts": len(server.scripts),
            }
        case "persistence":
            return {"loading": int(server.is_loading())}  # some clients send nothing else until it is 0
        case "stats":
            return {
                "total_connections_received": server.connections,
                "total_commands_processed": server.commands,
                "keyspace_hits": keyspace.counts.hits - server.before_reset[0],
                "keyspace_misses": keyspace.counts.misses - server.before_reset[1],
                "evicted_keys": keyspace.stats()["evicted"],
                "expired_keys": keyspace.stats().get("expired", 0),
                "tracking_total_keys": len(server.readers),
                "acl_access_denied_auth": server.refused,
            }
        case "replication":
            return {"role": "master", "connected_slaves": 0}
        case "cpu":
            times = os.times()
            return {"used_cpu_sys": f"{times.system:.6f}", "used_cpu_user": f"{times.user:.6f}"}
        case "cluster":
            return {"cluster_enabled": 0}
        case _:  # "keyspace"
            # Only the node's total of expiring keys is known, so it is split among the databases by their sizes.
            sizes = keyspace_walk.sizes(keyspace)
            share = min(1, len(keyspace.table.expiring) / (sizes.total() or 1))
            return {
                f"db{n}": f"keys={size},expires={round(size * share)},avg_ttl=0" for n, size in sorted(sizes.items())
            }


@command("time", 1, "fast", since="2.6.0")
def time_(_client: Client, _args: list[bytes]) -> bytes:
    """Returns Unix seconds, and microseconds."""
    now = time.time_ns() // 1_000
    return bulks([b"%d" % (now // 1_000_000), b"%d" % (now % 1_000_000)])


@command("role", 1, "fast", since="2.8.12")
def role(_client: Client, _args: list[bytes]) -> bytes:
    """Returns the role of a server without replicas: each node of this cache takes writes."""
    return array([bulk(b"master"), number(0), EMPTY])


# ---- CONFIG ---------------------------------------------------------------------------------------------------------

container("config", since="2.0.0")


def _settings(client: Client) -> dict[bytes, bytes]:
    return {
        b"appendonly": b"no",
        b"databases": b"%d" % DATABASES,
        b"maxclients": b"%d" % client.server.most_clients,
        b"maxmemory": b"%d" % (client.keyspace.table.budget.max_bytes or 0),
        b"maxmemory-policy": b"allkeys-lru",
        b"notify-keyspace-events": b"AKE",
        b"port": b"%d" % client.server.port,
        b"proto-max-bulk-len": b"%d" % client.keyspace.largest,
        b"save": b"",
        b"timeout": b"0",
    }


@command("config|get", -3, since="2.0.0")
def config_get(client: Client, args: list[bytes]) -> bytes:
    """Returns all settings with a name that matches the pattern."""
    matchers = [matcher(arg.lower()) for arg in args[2:]]
    found = [(name, value) for name, value in _settings(client).items() if any(match(name) for match in matchers)]
    return table(client.version, [(name.decode(), bulk(value)) for name, value in found])


@command("config|set", -4, since="2.0.0")
def config_set(client: Client, args: list[bytes]) -> bytes:
    """Accepts `notify-keyspace-events`, which are always on. The rest is decided where the node is made."""
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'config|set' command")
    known = _settings(client)
    for arg in args[2::2]:
        name = arg.decode("utf-8", "surrogateescape")
        if arg.lower() not in known:
            raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
        if arg.lower() != b"notify-keyspace-events":
            raise CommandError(
                f"ERR CONFIG SET failed (possibly related to argument '{name}') - can't set immutable config"
            )
    return OK


@command("config|resetstat", 2, since="2.0.0")
def config_resetstat(client: Client, _args: list[bytes]) -> bytes:
    """Sets the counters of INFO to zero."""
    client.server.before_reset = client.keyspace.counts.hits, client.keyspace.counts.misses
    client.server.connections = client.server.commands = client.server.refused = 0
    return OK


# ---- COMMAND --------------------------------------------------------------------------------------------------------


def _all() -> list[Command]:
    return list(dict.fromkeys(COMMANDS.values()))


def _named(name: bytes) -> Command | None:
    return COMMANDS.get(name.lower()) or SUBCOMMANDS.get(name.lower())


def _described(found: Command) -> bytes:
    flags = [flag for flag in found.flags if flag not in ("container", "lua")]
    read = ["@write"] if "write" in found.flags else ["@read"] if found.reads else []
    categories = [*read, "@fast" if "fast" in found.flags else "@slow"]
    subcommands = [other for name, other in SUBCOMMANDS.items() if name.startswith(found.name.encode() + b"|")]
    return array(
        [
            bulk(found.name.encode()),
            number(found.arity),
            array([simple(flag) for flag in flags]),
            *map(number, found.keys),
            array([simple(category) for category in categories]),
            EMPTY,
            EMPTY,
            array([_described(each) for each in subcommands]),
        ]
    )


@command("command", -1, "container", since="2.8.13")
def command_(client: Client, args: list[bytes]) -> bytes:
    """Describes the commands."""
    if len(args) > 1:
        return client.answer(args)
    return array([_described(found) for found in _all()])


@command("command|count", 2, since="2.8.13")
def command_count(_client: Client, _args: list[bytes]) -> bytes:
    """Returns the number of commands."""
    return number(len(_all()))


@command("command|list", 2, since="7.0.0")
def command_list(_client: Client, _args: list[bytes]) -> bytes:
    """Returns the names of the commands."""
    return bulks([found.name.encode() for found in _all()])


@command("command|info", -2, since="2.8.13")
def command_info(client: Client, args: list[bytes]) -> bytes:
    """Describes some commands."""
    if len(args) == 2:
        return command_(client, args[:1])
    found = [_named(name) for name in args[2:]]
    return array([client.null if each is None else _described(each) for each in found])


@command("command|docs", -2, since="7.0.0")
def command_docs(client: Client, args: list[bytes]) -> bytes:
    """Returns one line about each command."""
    found = [each for name in args[2:] if (each := _named(name))] if len(args) > 2 else _all()
    return table(client.version, [(each.name, _documented(client.version, each)) for each in found])


def _documented(version: int, found: Command) -> bytes:
    facts = {"summary": found.summary, "since": found.since, "group": found.group}
    return table(version, [(name, bulk(text.encode())) for name, text in facts.items()])


@command("command|getkeys", -3, since="2.8.13")
def command_getkeys(_client: Client, args: list[bytes]) -> bytes:
    """Returns the keys among the parts of a command."""
    try:
        found = find(args[2:])
    except CommandError:
        raise CommandError("ERR Invalid command specified") from None
    keys = found.keys_of(args[2:])
    if not keys:
        raise CommandError("ERR The command has no key arguments")
    return bulks(keys)


# ---- HELP -----------------------------------------------------------------------------------------------------------


def _help(_client: Client, args: list[bytes]) -> bytes:
    """Returns one line about each subcommand."""
    found = [each for name, each in SUBCOMMANDS.items() if name.startswith(args[0].lower() + b"|")]
    return array([simple(f"{each.name.partition('|')[2].upper()}: {each.summary}") for each in found])


for _name in ("client", "command", "config", "memory", "object", "script"):
    command(f"{_name}|help", 2, since="5.0.0")(_help)
