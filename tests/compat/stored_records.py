"""Writes values to an overflow store, or reads them. Its arguments are: write|read URL FOLDER SECRET."""

from __future__ import annotations

import sys

from crdtcache import Node

VALUES = {"text": "ü", b"bytes": b"\0", 3: 7, ("tuple", 4): {"x": [1.5]}, "none": None, "large": "x" * 300_000}

if __name__ == "__main__":
    action, url, folder, secret = sys.argv[1:]
    with Node(listen=None, control=False, maxsize=2, path=folder, overflow=url, secret=secret or None) as node:
        if action == "write":
            node.update(VALUES)
            node.set("tagged", "page", tags=["pages"])
            node.update(dict.fromkeys("abcdef"))
        else:
            print([key for key, value in {**VALUES, "tagged": "page"}.items() if node.fetch(key, "lost", 60) != value])
