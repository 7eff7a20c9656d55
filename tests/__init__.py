"""The tests: unit mirrors the source; protocol, system and compat test the whole. README.md has the map."""
