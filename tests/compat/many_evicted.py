"""A program that leaves 12 MB of evicted values in the folder of its argument, with any release."""

import sys

from crdtcache import Node

VALUES = {number: b"%08d" % number * 1_000 for number in range(1_500)}

if __name__ == "__main__":
    with Node(listen=None, path=sys.argv[1], maxsize=1, durability="safe") as node:
        node.update(VALUES)
    with Node(listen=None, path=sys.argv[1], maxsize=1, durability="safe") as node:
        for _ in range(150):  # until the change log, which has all those values too, was compacted
            node["filler"] = bytes(200_000)
        del node["filler"]
