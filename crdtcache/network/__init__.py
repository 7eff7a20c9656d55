"""Sockets, links and their encryption, and the driver that carries bytes between them and the core.

A connection passes `listener`, `admission`, `quotas`, `handshake` and `tls`, and becomes a `link` of the `driver`. The
threat model is in `docs/security.md`.
"""
