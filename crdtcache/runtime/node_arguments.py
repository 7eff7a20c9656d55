"""The arguments of `Node` as a type, so that type checkers can check those of `from_env` and `from_url`."""

import os
from collections.abc import Callable, Sequence
from typing import Any, Literal, TypedDict
from uuid import UUID

from crdtcache.config.security import TLS
from crdtcache.config.settings import Peers
from crdtcache.config.times_and_sizes import Seconds
from crdtcache.process.clocks import TimeSource
from crdtcache.tuning import Tuning
from crdtcache.values.custom_codec import Codec


class NodeArguments(TypedDict, total=False):
    """The signature of `Node.__init__`, which Python's typing cannot reuse. A test keeps the two alike."""

    peers: Peers
    cluster: str
    region: str
    zone: str | None
    name: str | None
    listen: str | None
    advertise: str | None
    secret: str | bytes | os.PathLike[str] | Sequence[str | bytes | os.PathLike[str]] | None
    tls: TLS | None
    insecure: bool
    compress: bool
    path: str | os.PathLike[str] | None
    durability: Literal["fast", "safe"]
    max_disk_bytes: int | str | None
    overflow: str | None
    one_copy_per_host: bool | Literal["process"]
    follow: bool
    maxsize: int | None
    max_bytes: int | str | None
    max_value_bytes: int | str
    follower_max_bytes: int | str | None
    policy: Literal["lru", "sieve"]
    ttl: Seconds | None
    ttl_jitter: float
    loader: Callable[[Any], Any] | None
    tenant: Callable[[], str | int | UUID | None] | None
    stale_ttl: Seconds
    negative_ttl: Seconds | None
    source_lag: Seconds
    sweep_interval: Seconds | None
    join_timeout: Seconds | None
    close_timeout: Seconds
    codec: Codec | None
    pickle_key: str | bytes | Sequence[str | bytes] | Callable[[], Sequence[str | bytes]] | None
    thread: bool | None
    switch_interval: Seconds | None
    control: bool
    resp: str | None
    http: str | None
    clock: TimeSource | None
    tuning: Tuning | None
