"""`crdtcache serve`: a node as a process of its own, until SIGTERM or Ctrl-C."""

from __future__ import annotations

import argparse
import logging
import signal
import sys
from pathlib import Path

import trio

from crdtcache import Node
from crdtcache.cli.named_socket import answering_at
from crdtcache.config.settings import ARGUMENTS
from crdtcache.node import parts_of
from crdtcache.process.log import HarmlessFormatter

__all__ = ["serve"]


def serve(options: argparse.Namespace) -> int:
    """Run the node that the environment and `options` describe."""
    handler = logging.StreamHandler()
    handler.setFormatter(HarmlessFormatter("%(asctime)s %(levelname)s %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    given = {name: value for name, value in vars(options).items() if name in ARGUMENTS and value is not None}
    node: Node = Node.from_env(**given)
    if parts_of(node).settings.one_copy_per_host == "process":  # this is that process
        node = Node.from_env(**{**given, "one_copy_per_host": True})
    trio.run(_serving, node, options.socket)
    return 0


async def _serving(node: Node, socket: Path | None) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with node, answering_at(socket, node):
            status = node.status()
            redis = f", for Redis clients at {status['resp']}" if status["resp"] else ""
            web = f", on the web at {status['http']}" if status["http"] else ""
            sys.stdout.write(f"{node!r} at {status['address'] or 'no port'}{redis}{web}\n")
            sys.stdout.flush()
            async for number in signals:
                sys.stdout.write(f"leaving after {signal.Signals(number).name}\n")
                break
