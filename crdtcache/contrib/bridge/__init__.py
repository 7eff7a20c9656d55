"""Cache backends that move a running site from Redis: they write to both caches, and read one.

`django.Bridge` and `flask.Bridge` are the backends, and `python -m crdtcache.contrib.bridge` copies the existing keys.
docs/moving-from-redis.md has the steps. The other modules are internal; `both.py` states the rules.
"""
