"""Ports for programs that are not Python: each speaks a protocol that they know already."""
