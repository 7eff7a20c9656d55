"""Processes of one host that share a replica."""
