"""The `crdtcache` command: its subcommands, and the replica process of a host."""
