"""Cached functions beside real databases."""
