"""The `handshake`, and `tls` with its `certificates`. The threat model is in docs/security.md."""
