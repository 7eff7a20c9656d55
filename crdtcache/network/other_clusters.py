"""Names the cluster that runs on this machine beside a process without its URL, such as a cron job."""

from __future__ import annotations

import logging
import os
from collections.abc import Collection
from contextlib import suppress

from crdtcache.network.control_client import nodes
from crdtcache.process.socket_folder import other_users

_log = logging.getLogger("crdtcache")


def warn_of_other_cluster(peers: Collection[str]) -> None:
    """Log the clusters of this machine in which none of the `peers` of this process is."""
    lost = "and no write, delete or clear of this process reaches it: a job needs its service's CRDTCACHE_URL"
    with suppress(OSError, ValueError, RuntimeError):  # the folder of the sockets is unusable, or no thread starts
        found = [node for _, node in nodes() if "cluster" in node and node["pid"] != os.getpid()]
        set_up = [node for node in found if not (node.get("private") or node.get("lacks_url"))]
        joined = {node["cluster"] for node in set_up if node["name"] in peers}
        for cluster in sorted({node["cluster"] for node in set_up} - joined):
            _log.warning("the cluster %r runs on this machine, %s", cluster, lost)
        for user in other_users() if not set_up else ():
            _log.warning("the user %s seems to run a node on this machine, %s", user, lost)
