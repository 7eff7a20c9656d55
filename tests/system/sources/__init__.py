"""Cached functions whose source fails: real clients, and a real database."""
