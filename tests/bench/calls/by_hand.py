"""The calls of `Node` and `Sessions`, as a service would write them for redis-py with pickle.

A tag is a key with a random token, which each of its values repeats. Concurrent misses all run the function.
"""

import pickle
import secrets
from functools import partial

import redis.asyncio

TTL_S = 3_600


def _decoded(data):
    return None if data is None else pickle.loads(data)


class Cache:
    def __init__(self, url):
        self.client = redis.Redis.from_url(url)
        self.lock = self.client.lock
        self.incr = self.client.incr
        self.touch = self.client.expire
        self.delete = self.client.delete

    def get(self, key):
        return _decoded(self.client.get(key))

    def get_many(self, keys):
        return {key: _decoded(data) for key, data in zip(keys, self.client.mget(keys), strict=True) if data}

    def set(self, key, value, ttl, tags=()):
        return self.client.set(key, pickle.dumps((value, self._tokens(tags)) if tags else value), ex=ttl)

    def set_many(self, values, ttl):
        pipeline = self.client.pipeline(transaction=False)
        for key, value in values.items():
            pipeline.set(key, pickle.dumps(value), ex=ttl)
        pipeline.execute()

    def add(self, key, value, ttl):
        return self.client.set(key, pickle.dumps(value), ex=ttl, nx=True)

    def pop(self, key):
        return _decoded(self.client.getdel(key))

    def delete_many(self, keys):
        return self.client.delete(*keys)

    def invalidate_tags(self, *tags):
        self.client.delete(*tags)

    def cached(self, *, key, ttl, tags=()):
        def decorate(function):
            batch = self.cached_many(key=key, ttl=ttl, tags=tags)(lambda ids: {ids[0]: function(ids[0])})

            def call(name):
                return batch([name])[name]

            call.invalidate = lambda name: batch.invalidate([name])
            return call

        return decorate

    def cached_many(self, *, key, ttl, tags=()):
        def decorate(function):
            call = partial(self._read_through, function, key, ttl, tags[0] if tags else None)
            call.invalidate = lambda ids: self.delete_many([key.format(name=each) for each in ids])
            return call

        return decorate

    def _read_through(self, function, key, ttl, tag, ids):
        keys = {each: key.format(name=each) for each in ids}
        tags = {each: tag.format(name=each) for each in ids} if tag else {}
        found = self.client.mget([*keys.values(), *tags.values()])
        tokens = dict(zip(tags, found[len(keys) :], strict=True))
        results = {}
        for each, stored in zip(keys, map(_decoded, found), strict=False):
            if stored is not None and stored[1] == tokens.get(each):
                results[each] = stored[0]
        if missed := [each for each in keys if each not in results]:
            if tag:
                tokens = dict(zip(missed, self._tokens([tags[each] for each in missed]), strict=True))
            loaded = function(missed)
            self.set_many({keys[each]: (value, tokens.get(each)) for each, value in loaded.items()}, ttl)
            results.update(loaded)
        return results

    def _tokens(self, tags):
        """The token of each tag. A missing one is created."""
        token = secrets.token_bytes(8)
        pipeline = self.client.pipeline(transaction=False)
        for tag in tags:
            pipeline.set(tag, token, ex=2 * TTL_S, nx=True, get=True)
        return [former or token for former in pipeline.execute()]


class AsyncCache:
    def __init__(self, url):
        self._client = redis.asyncio.Redis.from_url(url)
        self.lock = self._client.lock

    async def afetch(self, key):
        return _decoded(await self._client.get(key))

    async def aset(self, key, value, ttl):
        return await self._client.set(key, pickle.dumps(value), ex=ttl)


class Sessions:
    """Each user has a set of tokens, by which all their sessions can be ended."""

    def __init__(self, url):
        self._client = redis.Redis.from_url(url)

    def log_in(self, user):
        token = secrets.token_urlsafe()
        pipeline = self._client.pipeline(transaction=False)
        pipeline.set(token, pickle.dumps({"user": user}), ex=TTL_S).sadd(user, token).expire(user, TTL_S).execute()
        return token

    def get(self, token):
        return _decoded(self._client.getex(token, ex=TTL_S))

    def save(self, token, data):
        self._client.set(token, pickle.dumps({**self.get(token), **data}), ex=TTL_S, xx=True)

    def log_out(self, token):
        self._client.srem(_decoded(self._client.getdel(token))["user"], token)

    def log_out_everywhere(self, user):
        self._client.delete(user, *self._client.smembers(user))
