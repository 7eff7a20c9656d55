"""Cache backends that move a running site from Redis: they write to both caches, and read one.

`django.Bridge` and `flask.Bridge` are the backends, and `python -m crdtcache.contrib.bridge` copies the existing keys.
docs/moving-from-redis.md has the steps. The other modules are internal; `both.py` states the rules.

- `sides` has the two caches, `own_keys` says which keys of Redis are the bridge's, and `lock` locks in both.
- `copying` makes one cache equal to the other, and `history` tells whether a cache has lost keys since.
- `evidence` compares the two, and `verdict` decides whether the site can switch.
"""
