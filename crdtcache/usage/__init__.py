"""Figures by cached function and key prefix: what fills the cache, and how each part of it is used."""
