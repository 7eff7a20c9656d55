"""Stores rows as the results of a cached function, which would not serve the values of a `set`."""


def warm(node, rows, ttl):
    """`rows` has keys such as "row:7", all with one prefix."""
    by_id = {int(key.rpartition(":")[2]): row for key, row in rows.items()}
    if rows:
        prefix = next(iter(rows)).rpartition(":")[0]
        node.cached_many(key=prefix + ":{}", ttl=ttl, ignore=["by_id"])(_given)([*by_id], by_id)


def _given(ids, by_id):
    return {each: by_id[each] for each in ids}
