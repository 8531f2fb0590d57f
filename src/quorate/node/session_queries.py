"""Deletes prepared queries whose session has ended, as Consul does.

The registry's members choose one member for this task, and another one when it is gone. That member checks whenever a
session ends, and also periodically, for queries that were created at that moment.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.kv.backend import KvBackend as Store
from quorate.consul.kv.json import known_lease_of, session_meta
from quorate.consul.query.prepared_queries import QueryEndpoints, SessionCallback
from quorate.registry.registry import Registry

_POLL_INTERVAL: Final = 2_000 * MILLISECOND
_TASK: Final = "queries of sessions"


class SessionQueries:
    """Validates the sessions of new prepared queries, and deletes the queries of ended sessions."""

    def __init__(self, env: Environment, store: Store, registry: Registry, queries: QueryEndpoints) -> None:
        self._env = env
        self._sessions = store.server.shards.services[0]
        self._registry = registry
        self._queries = queries
        self._timer: Timer | None = None
        queries.check_session = self._look_up
        self._sessions.lease_waiters[self] = self._poll
        self._tick()

    def _look_up(self, session: str, callback: SessionCallback) -> None:
        def ready(fresh: bool) -> None:
            callback(
                (f'invalid session "{session}"' if not self._session_exists(session) else "") if fresh else NO_LEADER
            )

        try:
            known_lease_of(session)
        except HttpError as error:
            callback(str(error).replace("failed session lookup", "invalid session"))
        else:
            self._sessions.read(ready)

    def _session_exists(self, session: str) -> bool:
        lease = self._sessions.machine.leases.get(known_lease_of(session))
        meta = None if lease is None else session_meta(lease)
        return meta is not None and str(meta["ID"]) == session.lower()

    def _tick(self) -> None:
        self._timer = self._env.call_at(self._env.now() + _POLL_INTERVAL, self._tick)
        self._poll()

    def _poll(self) -> None:
        if not self._registry.loaded or not self._registry.members.chosen(_TASK):
            return
        bound = self._queries.bound()
        if not all(map(self._session_exists, bound.values())):
            # This member may not have applied a new session yet.
            self._sessions.read(partial(self._end, bound))

    def _end(self, bound: Mapping[str, str], fresh: bool) -> None:
        """Delete the queries in ``bound`` whose sessions no longer exist. All of those sessions existed earlier."""
        orphaned = {id_: session for id_, session in bound.items() if not self._session_exists(session)}
        if fresh and orphaned:
            self._queries.end(orphaned)

    def close(self) -> None:
        self._sessions.lease_waiters.pop(self, None)
        if self._timer is not None:
            self._timer.cancel()
