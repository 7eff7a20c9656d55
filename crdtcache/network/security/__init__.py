"""Who may link: the `handshake` with its messages in `hello`, and `tls` with `credentials`, `certificates` and `names`.

Without a secret, `same_user` keeps the accounts of a machine apart.

A worker dials without trio, so it uses only `hello`, `tls_codec` and `credentials`. The threat model is in
docs/security.md.
"""
