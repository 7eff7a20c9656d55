"""Reads the conditions of a part of a node, which has no `status()` of its own."""


def texts(conditions):
    """The message of each current condition."""
    return [each.text for each in conditions.current()]
