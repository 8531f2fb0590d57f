"""Alias checks, which show the health of another service or node. Source: Consul's documentation of checks.

A check without ``AliasNode`` follows the agent's own state. A check with ``AliasNode`` follows the catalog with
blocking queries.
"""

import json
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment, Timer
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.agent.state import NODE, LocalState, Record
from quorate.servers.consul.catalog.json import checks_of
from quorate.servers.registry.health.checks import OUTPUT_MAX
from quorate.servers.registry.state.records import ALIAS, CRITICAL, PASSING, WARNING, Check

_PAUSE: Final = 100 * MILLISECOND
_RETRY_DELAY: Final = 2 * SECOND


class _Target(NamedTuple):
    node: str
    service: str

    def result(self, checks: Iterable[Check], exists: bool) -> tuple[str, str]:
        """Return the alias's status and output, given the checks of the node and the service."""
        if not exists:
            return CRITICAL, f"Service {self.service} could not be found on node {self.node}"
        by_status = {check.status: check for check in reversed(list(checks))}
        failing = by_status.get(CRITICAL) or by_status.get(WARNING)
        if failing is None:
            return PASSING, "All checks passing." if by_status else "No checks found."
        # Truncating the output also keeps it from growing forever if aliases form a cycle.
        return failing.status, f'Aliased check "{failing.name}" failing: {failing.output}'[:OUTPUT_MAX]


class AliasChecks:
    """Runs the alias checks that are added to ``state``. ``state`` must still be empty when this object is created."""

    def __init__(self, env: Environment, state: LocalState, upstream: Router) -> None:
        self._env = env
        self._state = state
        self._upstream = upstream
        self._remote: dict[str, _CatalogWatch] = {}
        self._local: dict[str, dict[str, None]] = {}
        """The IDs of the local aliases, by the ID of their target service, or ``NODE``."""
        self._stale: dict[str, None] = {}
        """The targets whose aliases must be evaluated again."""
        state.record_listeners.append(self._changed)

    def stop(self) -> None:
        """Stop all alias checks."""
        self._state.record_listeners.remove(self._changed)
        self._local.clear()
        while self._remote:
            self._remote.popitem()[1].stop()

    def _changed(self, holder: str, before: Record | None, after: Record | None) -> None:
        old, new = _aliases(before), _aliases(after)
        for id_, target in [item for item in old.items() if item not in new.items()]:
            if target.node:
                self._remote.pop(id_).stop()
            else:
                del self._local[target.service][id_]
                if not self._local[target.service]:
                    del self._local[target.service]
        for id_, target in [item for item in new.items() if item not in old.items()]:
            if target.node:
                self._remote[id_] = _CatalogWatch(self._env, self._state, self._upstream, id_, target)
            else:
                self._local.setdefault(target.service, {})[id_] = None
                self._invalidate(target.service)
        for service in self._local if holder == NODE else (holder,):
            if service in self._local:
                self._invalidate(service)

    def _invalidate(self, service: str) -> None:
        if not self._stale:
            self._env.call_soon(self._evaluate)
        self._stale[service] = None

    def _evaluate(self) -> None:
        stale, self._stale = self._stale, {}
        # Ignore the node's alias checks. An alias of the node would otherwise see its own failure and never recover.
        of_node = [check for check in self._state.node().checks if check.kind != ALIAS]
        for service in stale:
            instance = self._state.service(service)
            checks = of_node if instance is None else [*of_node, *checks_of(instance)]
            for id_ in list(self._local.get(service, ())):
                others = (check for check in checks if check.id != id_)
                self._state.report(id_, *_Target("", service).result(others, instance is not None or not service))


def _aliases(record: Record | None) -> dict[str, _Target]:
    return {
        check.id: _Target(check.definition.get("alias_node", ""), check.definition.get("alias_service", ""))
        for check in (() if record is None else record.checks)
        if check.kind == ALIAS
    }


class _CatalogWatch:
    """Follows the checks of a node in the catalog, with the token that registered the alias."""

    def __init__(self, env: Environment, state: LocalState, upstream: Router, id_: str, target: _Target) -> None:
        self._env = env
        self._state = state
        self._upstream = upstream
        self._id = id_
        self._target = target
        self._index = "0"
        self._failures = 0
        self._next: Timer | Pending = env.call_at(env.now(), self._poll)

    def stop(self) -> None:
        self._next.cancel()

    def _poll(self) -> None:
        self._get("/v1/health/node/", [("index", self._index), ("wait", "1m")], self._checks_received)

    def _get(self, prefix: str, query: list[tuple[str, str]], callback: Callable[[Any, Response], None]) -> None:
        def received(response: Response) -> None:
            if response.status == 200:
                callback(json.loads(response.body), response)
                return
            self._index, self._failures = "0", self._failures + 1
            self._next = self._env.call_at(self._env.now() + _RETRY_DELAY, self._poll)
            if self._failures > 1:
                reason = response.body.decode(errors="replace")
                self._state.report(self._id, CRITICAL, f"Failure checking aliased node or service: {reason}")

        token = self._state.check_token(self._id)
        headers = {"x-consul-token": token} if token else {}
        result = self._upstream(
            Request("GET", prefix + self._target.node, [*query, ("stale", "")], headers, b"", ("", 0))
        )
        if isinstance(result, Response):
            received(result)
        else:
            self._next = result
            result.attach(received)

    def _checks_received(self, entries: Any, response: Response) -> None:
        self._index = dict(response.headers).get("X-Consul-Index", "1")
        service = self._target.service
        checks = [
            Check(one["CheckID"], one["Name"], one["Status"], one["Output"])
            for one in entries
            if one["ServiceID"] in ("", service)
            and (self._target.node, one["CheckID"]) != (self._state.node().name, self._id)
        ]
        if any(one["ServiceID"] == service for one in entries):
            self._finish(checks, exists=True)
        else:
            self._get("/v1/catalog/node/", [], partial(self._node_received, checks))

    def _node_received(self, checks: list[Check], node: Any, response: Response) -> None:
        service = self._target.service
        self._finish(checks, node is not None and (not service or service in node["Services"]))

    def _finish(self, checks: list[Check], exists: bool) -> None:
        self._failures = 0
        self._next = self._env.call_at(self._env.now() + _PAUSE, self._poll)
        self._state.report(self._id, *self._target.result(checks, exists))
