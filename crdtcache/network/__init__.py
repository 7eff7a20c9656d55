"""Sockets, links and their encryption, and the driver that carries bytes between them and the core.

A connection passes `listen_and_dial`, `admission`, `handshake` and `tls`, and becomes a `link` of the `driver`. Its
frames are moved by `frame_mover`, in the turns of the `pump`. The threat model is in `docs/security.md`.

`seed_lookup` resolves the names in `peers=`, and `shutdown` divides the time that closing may take.
"""
