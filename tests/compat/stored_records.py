"""Writes values to an overflow store, or reads them. Its arguments are: write|read URL FOLDER SECRET."""

import sys

from crdtcache import Node

VALUES = {"text": "ü", b"bytes": b"\0", 3: 7, ("tuple", 4): {"x": [1.5]}, "none": None, "large": "x" * 300_000}


def write(folder, **settings):
    """Leave the values in the store, and only their keys in `folder`.

    A writer's own folder would also get the values that are still on their way to the store. So the folder is that of
    a node that joins when they are evicted, and that has no room to fetch the large one.
    """
    with Node(listen="127.0.0.1:0", **settings) as writer:
        writer.update(VALUES)
        writer.set("tagged", "page", tags=["pages"])
        writer.update(dict.fromkeys("abcdef"))
        peers = [writer.status()["address"]]
        with Node(peers, listen="127.0.0.1:0", path=folder, max_bytes=200_000, **settings) as keeper:
            assert keeper.wait_ready(60)


def read(folder, **settings):
    """Print the keys whose values are wrong or lost."""
    with Node(listen=None, path=folder, **settings) as node:
        print([key for key, value in {**VALUES, "tagged": "page"}.items() if node.fetch(key, "lost", 60) != value])


if __name__ == "__main__":
    action, url, folder, secret = sys.argv[1:]
    {"write": write, "read": read}[action](folder, control=False, maxsize=2, overflow=url, secret=secret or None)
