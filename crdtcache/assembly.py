"""Builds the parts of a node from its settings, also anew after a fork. Nothing here imports trio before a start."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Protocol

from crdtcache.cache.backend import Backend, ToUpstream
from crdtcache.cache.events import Handler, Kind, Prefix
from crdtcache.cache.forms import Forms
from crdtcache.cache.front import Front
from crdtcache.cache.loads import Loads
from crdtcache.cache.port_counts import PortCounts
from crdtcache.cache.reading import Reader
from crdtcache.cache.shortcuts import Shortcuts
from crdtcache.cache.state import State
from crdtcache.cache.subscriptions import Subscription
from crdtcache.cache.writing import Writer
from crdtcache.cluster.waiting import Waiting
from crdtcache.config.settings import Settings
from crdtcache.config.units import DEFAULT
from crdtcache.core.entry import Key, Value
from crdtcache.core.members.correction import Correction
from crdtcache.core.replica import Replica
from crdtcache.errors import ConfigError
from crdtcache.follow.follower import Follower
from crdtcache.loading.single_flight import Flights
from crdtcache.native import extension, warn_of_fallback
from crdtcache.network.control import Control, is_answering
from crdtcache.network.lifecycle import Life
from crdtcache.process.clocks import CorrectedClock, SystemClock
from crdtcache.process.log import ConditionLog, speak_on_stderr
from crdtcache.process.reloads import close_former
from crdtcache.process.wait import Waiters, wait_until
from crdtcache.process.wake import Waiter
from crdtcache.roles.backends import new_follower, new_replica
from crdtcache.roles.parts import Parts
from crdtcache.roles.roles import Roles

if TYPE_CHECKING:  # these import trio, or the packages of the web port
    from starlette.types import ASGIApp

    from crdtcache.network.client_port import ClientPorts
    from crdtcache.network.tls import CredentialSource
    from crdtcache.roles.shifts import Shifts
    from crdtcache.server.redis.keyspace import Keyspace
    from crdtcache.storage.saver import Saver

__all__ = ["Assembly"]

log = logging.getLogger("crdtcache")
speak_on_stderr()

_ELECTION_S = 1.0  # for a confirmed SET NX, as for `add` by default
_RESUME_S = 1.0  # the first call in a forked process waits so long until it listens; nearly always some ms


class Answering(Front, Protocol):
    """The node, as far as its ports call it."""

    def on(self, *kinds: Kind, prefix: Prefix = ..., call: Handler | None = ...) -> Subscription:
        """As `Node.on`."""
        ...


class Assembly:
    """The parts of `node`. `later` is called at its first use. `refusal`: why it could not go on after a fork."""

    def __init__(self, node: Answering, settings: Settings) -> None:
        source = settings.clock or SystemClock()
        reading = source.reading()
        correction = Correction(settings.tuning.max_drift_ms, reading)
        core = new_follower(settings, correction) if settings.follow else new_replica(settings, correction, reading)
        backend = _backend_of(core)
        self.node = node
        self.forms = Forms(settings, backend.seed)
        self.state = State(backend, CorrectedClock(source, correction), self.forms.unpack)
        self.reader = Reader(self.state, self.forms, settings.max_bytes)
        self.writer = Writer(self.state, self.forms, self.reader)
        if extension is not None:
            Shortcuts(self.state, self.forms, self.reader, has_system_clock=type(source) is SystemClock)
        else:
            warn_of_fallback()
        self.loads = Loads(node, self.state, self.forms, self.reader, self.writer)
        self.settings = settings
        self.flights = Flights()
        self.port_counts = PortCounts()
        self._condition_log = ConditionLog(lambda: self.roles.cluster.conditions())  # noqa: PLW0108 - of the role at the time
        waiters = Waiters()
        self.later: Callable[[], object] | None = None  # see `start_later`
        self.refusal = ""  # why this node could not go on after a fork
        self.life = life = Life(
            self._make_shifts,
            self.state.attach,
            self._renew,
            self.state.lock,
            Flights.still,
            settings.name,
            settings.thread,
            settings.switch_interval or 0,
        )
        parts = Parts(
            lock=self.state.lock,
            clock=self.state.clock,
            waiters=waiters,
            life=life,
            adopt=self._adopt,
            change=self.state.change,
            changed=self.state.changed,
            tell=self.state.subscriptions.tell,
            tell_gap=self.state.subscriptions.tell_gap,
            listen=self.state.listen,
            handle=self._start_handlers,
            tick=self._tick,
            control=self.control,
            clients=self.client_ports,
            credentials=self.credentials,
        )
        self.roles = Roles(settings, parts, core)
        self.waiting = Waiting(self.state, self.loads, life, self.roles, waiters)
        self.state.voters = lambda: self.roles.cluster.voters()  # noqa: PLW0108 - that of the role at the time
        self.state.is_heard = lambda: self.roles.listening
        life.use(self.roles)
        if settings.secret or self.may_follow:
            life.prepare = self._prepare_workers
        if settings.peers:
            life.warn_if_unused(lambda: self.state.stats()["log_records"] > 0)
        close_former(life)

    @property
    def may_follow(self) -> bool:
        """Whether it was told to follow, or to share the copy of its host."""
        return self.settings.follow or self.settings.one_copy_per_host

    def _adopt(self, core: Replica | Follower, line: ToUpstream | None, saver: Saver | None) -> None:
        """Go on with another backend, and with its disk."""

        def wait() -> None:
            # All peers would wait for the thread of the network, and a command would time out.
            if saver is not None and not (self.life.inside or is_answering()):
                saver.wait()

        self.state.overflow = saver.overflow if saver is not None else None
        self.state.saved = wait if self.settings.durability == "safe" else None
        self.state.replica = core if isinstance(core, Replica) else None
        self.state.use_backend(_backend_of(core), line)

    def _make_shifts(self) -> Shifts:
        from crdtcache.roles.shifts import Shifts

        return Shifts(self.roles)

    def _tick(self) -> None:
        self.reader.sample_lookups()
        self._condition_log.look()

    def _start_handlers(self) -> None:
        if self.state.subscriptions.thread.asleep:
            self.state.subscriptions.thread.wake()

    # ---- forks, and a start at the first use ----------------------------------------------------------------------

    def _prepare_workers(self) -> None:
        """Do before a fork what forty workers need not do each: import the network, and make the keys of the secret."""
        import crdtcache.network.thread
        import crdtcache.roles.drivers
        import crdtcache.roles.shifts  # noqa: F401

        if self.settings.secret and (credentials := self.credentials()) is not None:
            credentials()

    def _renew(self, parent: str | None, half_changed: bool) -> None:
        """In a forked child: become a new member. With a `parent`, start at the first use."""
        name = self.settings.name.removesuffix(f"-{os.getppid()}")  # a default name ends with the pid
        self.settings = replace(self.settings, name=f"{name}-{os.getpid()}")
        self.roles.renew(self.settings, parent, half_changed=half_changed)
        self.flights.renew()
        self.state.postponed.renew()
        self.state.subscriptions.renew()
        unused = isinstance(self.state.driver, Waiter)  # this process was itself forked, and not used yet
        self.state.attach(None)
        if parent is not None or unused:
            self.state.await_use(self.later or self._resume, may_follow=self.may_follow or self.state.line is not None)

    def _resume(self) -> None:
        try:
            self.life.start(None)  # the parent could listen, so what keeps this process from it will pass
            wait_until(lambda: self.life.has_started or isinstance(self.state.driver, Waiter), _RESUME_S)
        except ConfigError as error:
            self.refusal = f"after a fork this node stays on its own: {error}"
            log.warning("%s", self.refusal)

    def start_later(self, begin: Callable[[], object]) -> None:
        """Call `begin` at the first lookup or write, also in a forked child, unless the node is started before."""
        if self.later is None and not self.life.began:
            self.later = begin
            self.state.await_use(begin, may_follow=self.may_follow)

    # ---- the network and the ports --------------------------------------------------------------------------------

    def credentials(self) -> CredentialSource | None:
        """The source of this node's certificates; None without `secret=` and `tls=`."""
        settings = self.settings
        if not settings.secret and settings.tls is None:
            return None
        from crdtcache.network import certificates  # takes 65 ms, for `cryptography`

        if settings.tls is not None:
            return certificates.FromFiles(settings.tls)
        return partial(certificates.from_secrets, settings.secret, settings.cluster)

    def control(self) -> Control | None:
        """The socket for the `crdtcache` command, unless it is switched off."""
        from crdtcache.cluster.requests import answer, changes

        origin = self.state.backend.origin
        return (
            Control(partial(answer, self.node, self.loads), partial(changes, self.node), origin)
            if self.settings.control
            else None
        )

    def client_ports(self) -> ClientPorts:
        """The ports of `resp=` and `http=`, not open yet."""
        from crdtcache.network.client_port import ClientPorts

        settings, ports, is_filling = self.settings, ClientPorts(), self.roles.cluster.is_filling

        def waits() -> bool:
            return self.roles.waits_for_ports

        if settings.resp is not None:
            from crdtcache.server.redis.listener import RedisPort

            space = self.keyspace(confirms=settings.resp.confirms)
            ports["resp"] = RedisPort(settings.resp, space, self.state.change_now, self.node.on, waits, is_filling)
        if settings.http is not None:
            app = self.web_app(settings.http.password, local=settings.http.address.loopback)
            try:
                from crdtcache.server.http.listener import WebPort
            except ImportError as error:
                raise _without_server(error) from None
            ports["http"] = WebPort(settings.http, app, waits)
        return ports

    def keyspace(self, *, confirms: bool = False) -> Keyspace:
        """The cache as the clients of a port see it."""
        from crdtcache.server.redis.keyspace import Keyspace

        async def elect(key: Key, value: Value, expires_at: int) -> bool:
            election = self.roles.cluster.elect(key, value, expires_at, _ELECTION_S, counter=False)
            return await self.waiting.await_(election, _ELECTION_S)

        return Keyspace(
            self.roles,
            self.forms.as_keys,
            self.reader.open,
            partial(self.forms.expiry, DEFAULT, None),
            self.settings.max_value_bytes,
            self.reader.hot_keys,
            self.port_counts,
            elect if confirms else None,
        )

    def web_app(self, token: bytes, *, local: bool) -> ASGIApp:
        """The web pages. `local`: they are served on loopback only."""
        from crdtcache.cluster.requests import answer

        try:
            from crdtcache.server.http.app import web_app
            from crdtcache.server.http.keys import KeyResource
        except ImportError as error:
            raise _without_server(error) from None
        return web_app(
            partial(answer, self.node, self.loads),
            KeyResource(self.keyspace(), self.state.change_now),
            token,
            local=local,
        )


def _without_server(error: ImportError) -> ConfigError:
    return ConfigError(f"http= and web_app() need more packages ({error}): pip install 'crdtcache[server]'")


def _backend_of(core: Replica | Follower) -> Backend:
    return core.operations if isinstance(core, Replica) else core
