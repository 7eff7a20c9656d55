"""The Redis port: the keys for clients that speak RESP, with the replies and errors of Redis.

- A request: `listener` accepts it, `protocol` parses it, and `client` runs it from the table of `commands`. `server`
  has the state that all clients share.
- The commands: `string_commands` for values, `key_commands` for expiry, deletion and search, `connection_commands`,
  `client_commands`, `server_commands`, `script_commands` with `lua`, and `tracking_commands`.
- The data: `keyspace` reads and changes entries, `keyspace_walk` lists them, and `conversion` makes bytes of keys
  and values.
- `tracking` tells clients when a key that they cache has changed.
"""
