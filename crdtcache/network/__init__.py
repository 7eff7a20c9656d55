"""Sockets, links and their encryption, and the driver that carries bytes between them and the core.

A connection passes `listen_and_dial`, `admission`, `handshake` and `tls`, and becomes a `link` of the `driver`. The
threat model is in `docs/security.md`.
"""
