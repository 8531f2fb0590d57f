"""Invalidates sessions whose service checks fail, as Consul does, so that a failing service loses its locks.

The registry's members choose one member for this task, and another one when it is gone. That member checks whenever the
catalog changes, and also periodically, for sessions that were created while a check was failing.
"""

import logging
from typing import Final

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.consul.catalog.backend import CatalogBackend as Services
from quorate.consul.kv.backend import KvBackend as Store
from quorate.consul.kv.json import session_meta
from quorate.consul.session.sessions import CRITICAL, checks_of
from quorate.kv.protocol import commands
from quorate.registry.catalog.records import Instance, Key

log = logging.getLogger(__name__)

_POLL_INTERVAL: Final = 2_000 * MILLISECOND
_TASK: Final = "checks of sessions"
_DEFAULT_CHECKS: Final = b'"NodeChecks":["serfHealth"],"ServiceChecks":null'
"""Marks the metadata of a session that depends on no service check."""


class SessionChecks:
    """Revokes the leases of sessions whose checks are critical or deregistered."""

    def __init__(self, env: Environment, store: Store, services: Services) -> None:
        self._env = env
        self._store = store
        self._services = services
        self._ending: set[int] = set()
        self._soon = False
        self._timer: Timer | None = None
        store.check_status = self._status
        services.catalog.listeners.append(self._changed)
        self._tick()

    def _status(self, check: str) -> str:
        statuses = (self._services.node_check_status(node, check) for node in self._services.catalog.nodes())
        return next(filter(None, statuses), "")

    def _tick(self) -> None:
        self._timer = self._env.call_at(self._env.now() + _POLL_INTERVAL, self._tick)
        self._poll()

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        """Schedule one check per batch of changes, if an instance is now critical or removed."""
        if before is not None and (after is None or after.health == CRITICAL) and not self._soon:
            self._soon = True
            self._env.call_soon(self._poll)

    def _poll(self) -> None:
        self._soon = False
        registry = self._services.registry
        if not registry.loaded or not registry.members.chosen(_TASK):
            return
        for lease in list(self._store.front.shards.services[0].machine.leases.values()):
            if _DEFAULT_CHECKS in lease.meta or lease.id in self._ending:
                continue
            session = session_meta(lease)
            failed = [check for check in checks_of(session or {}) if self._status(check) in ("", CRITICAL)]
            if session is not None and failed:
                log.info("session %s is invalidated by check %s", session["ID"], failed[0])
                self._end(lease.id)

    def _end(self, lease: int) -> None:
        self._ending.add(lease)
        self._store.command_all_shards(
            commands.REVOKE_LEASES, commands.numbers_body([lease]), lambda result: self._ending.discard(lease)
        )

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
