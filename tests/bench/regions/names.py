"""The names of the set-ups and of the figures, which the measurement, its goals and its report share."""

REGIONS = ("eu", "us", "ap")

RECIPE, PLANTED = "with `writes`", "planted"
REPLICAS, WRITE_THROUGH, CENTRAL = "replicas", "write-through", "central"
NO_DISK = "without a disk"
TUNED = "tuned replicas"
STOCK = "`RedisCache`"

PAGE = "a page, mean"
PAGE_P99 = "a page, p99"
CHANGE = "a change, mean"
LOADS = "queries for 100 rows"
CPU = "CPU of a page, in all processes"

MEAN, P99, FIRST_P99 = "read, mean", "read, p99", "first reads of a new region, p99"
RECIPE_MEAN = "read, mean, with `writes`"
WRITE, LOG_IN = "write, mean", "log-in, mean"
QUERIES, BYTES = "database reads for 100 requests", "bytes that cross for a request"
FAILED = "failed requests"
STALE_TRACE, STALE_HOT = "changed rows that stay stale", "hot rows that stay stale"
STALE_LOADS, STALE_CHANGES = "rows that stay stale if a load races a change", "the same if two changes race"
STALE_MS = "longest stale read of a hot row"


def in_region(measured: str, region: str) -> str:
    """The name of a figure for one region."""
    return f"{measured}, in {region}"
