"""Answers an operator: `status`, `stats` and `inspect`, and in `commands` the `crdtcache` command.

- The node: `node_status` and `stats` collect, and `status` formats. `node_conditions` collects what is wrong,
  and `setup_conditions` the mistakes of a set-up. `seeds` says what has become of the hosts of the URL.
- The past: `clear_log` logs who has cleared the whole cache.
- One key: `inspector` collects, `inspect_key` words it, and `inspect_value` adds what the next call does.
  `inspect_regions` asks the other regions, and `similar_keys` suggests other keys and tags.
"""
