"""Expires TTL checks that get no heartbeats, and removes instances that stay critical.

A heartbeat is an entry in the log, so every member knows every deadline, and a new leader need not restart the TTLs.
The leader writes an expiry on the condition that no further heartbeat reaches the log first. An acknowledged heartbeat
is therefore valid for a whole TTL.

An agent runs and expires the checks of its node. This module expires only each agent's ``serfHealth`` check, and the
TTL checks on nodes without an agent.
"""

import logging
from collections import OrderedDict
from functools import partial
from typing import Final, NamedTuple

from quorate.common.net.time_slicing import in_steps
from quorate.common.time_units import MILLISECOND
from quorate.servers.registry.health.deadlines import Deadlines
from quorate.servers.registry.state.records import (
    CRITICAL,
    SERF_HEALTH,
    TTL,
    Check,
    Instance,
    Key,
    Node,
    Record,
    node_key,
)
from quorate.servers.registry.state.replica import CatalogReplica
from quorate.servers.registry.state.transaction import Transaction
from quorate.servers.registry.timings import ELECTION_GRACE, EXPIRY_RETRY_DELAY, OUTAGE

log = logging.getLogger(__name__)

EXPIRED: Final = "TTL expired"
_AGENT_FAILED: Final = "Agent not live or unreachable"
"""Consul's output for a critical ``serfHealth``."""
_IN_FLIGHT_MAX: Final = 500


def expires(check: Check) -> bool:
    """Return whether the check has a running TTL."""
    return check.kind == TTL and check.status != CRITICAL


class _Timeout(NamedTuple):
    key: Key
    check: str
    removal: bool = False
    """True if this timeout limits how long the check may stay critical. False if it is the check's TTL."""


class HealthMonitor:
    """Tracks the TTLs and removal deadlines of all checks, from ``start`` to ``stop``."""

    def __init__(self, replica: CatalogReplica) -> None:
        env = self._env = replica.env
        self._replica = replica
        self._catalog = catalog = replica.catalog
        self._running = False
        self._deadlines: Deadlines[_Timeout] = Deadlines(env, self._due, partial(self._resumed, removals=False))
        self._timeouts: dict[Key, list[_Timeout]] = {}
        """The timeouts of each record."""
        self._overdue: set[_Timeout] = set()
        self._queue: OrderedDict[_Timeout, None] = OrderedDict()
        """The overdue timeouts that wait for their write, or for this member to lead."""
        self._in_flight = 0
        self._leaderless_since: int | None = None
        self._grace_until = 0
        catalog.listeners.append(self._changed)
        catalog.node_listeners.append(self._node_changed)
        replica.renewal_listeners.append(lambda key, check: self._renew(_Timeout(key, check)))
        replica.reload_listeners.append(self._renew_all)
        replica.service.role_listeners.append(self._role_changed)

    def start(self) -> None:
        """Start all TTLs. This member's copy of the catalog must be current."""
        self._running = True
        self._evaluate_all()

    def stop(self) -> None:
        """Stop all timers."""
        self._running = False
        for known in (self._timeouts, self._overdue, self._queue, self._deadlines):
            known.clear()

    def age(self, duration: int) -> None:
        """Move all deadlines ``duration`` nanoseconds earlier, except those for the heartbeats of agents."""
        self._deadlines.age(duration)
        for name in self._catalog.nodes():
            self._renew(_Timeout(node_key(name), SERF_HEALTH))

    # ---- following the catalog

    def _evaluate_all(self) -> None:
        def evaluate(key: Key) -> None:
            record = self._catalog.record(key)
            self._changed(key, record, record)

        if self._running:
            in_steps(self._env, [*self._catalog.all(), *map(node_key, self._catalog.nodes())], evaluate)

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        self._changed(node_key(name), before, after)
        if (before is not None and before.agent) != (after is not None and after.agent):
            for instance in self._catalog.on_node(name):
                self._changed(instance.key, instance, instance)

    def _changed(self, key: Key, before: Record | None, after: Record | None) -> None:
        if not self._running:
            return
        old, checks = self._timeouts.pop(key, []), self._monitored(key, after)
        new = [_Timeout(key, check.id) for check in checks if expires(check)]
        new += [_Timeout(key, one.id, True) for one in checks if one.status == CRITICAL and one.remove_after_ms > 0]
        for timeout in old:
            if timeout not in new:
                self._forget(timeout)
        if new:
            self._timeouts[key] = new
        for timeout in new:
            was, check = (None if one is None else one.check(timeout.check) for one in (before, after))
            # A change of output alone does not restart the TTL, because output may be written minutes late.
            same = was is not None and check is not None and was._replace(output=check.output) == check
            if timeout not in old or not (same or timeout.removal):
                self._renew(timeout)

    def _monitored(self, key: Key, record: Record | None) -> list[Check]:
        """Return the record's checks that are expired by the members instead of by an agent."""
        if record is None:
            return []
        node = self._catalog.nodes().get(key.node)
        has_agent = node is not None and node.agent
        return [check for check in record.checks if not has_agent or (not key.service and check.id == SERF_HEALTH)]

    def _check(self, timeout: _Timeout) -> Check | None:
        record = self._catalog.record(timeout.key)
        return None if record is None else record.check(timeout.check)

    def _renew(self, timeout: _Timeout) -> None:
        check = self._check(timeout)
        if check is None or timeout not in self._timeouts.get(timeout.key, ()):
            return
        self._overdue.discard(timeout)
        self._queue.pop(timeout, None)
        duration = (check.remove_after_ms if timeout.removal else check.ttl_ms) * MILLISECOND
        self._deadlines.set(timeout, self._env.now() + duration)

    def _renew_all(self, removals: bool = True) -> None:
        for timeouts in self._timeouts.values():
            for timeout in timeouts:
                if removals or not timeout.removal:
                    self._renew(timeout)

    def _resumed(self, outage: int, removals: bool = True) -> None:
        """Start all TTLs again if this member was paused or had no leader for long.

        With ``removals``, the removal deadlines of critical instances restart too. A pause only postpones those
        deadlines, because they may be days away and repeated pauses would keep restarting them.
        """
        if outage >= OUTAGE:
            self._renew_all(removals)

    def _forget(self, timeout: _Timeout) -> None:
        self._deadlines.drop(timeout)
        self._overdue.discard(timeout)
        self._queue.pop(timeout, None)

    def _role_changed(self) -> None:
        service, now, since = self._replica.service, self._env.now(), self._leaderless_since
        if not service.leader:
            self._leaderless_since = now if since is None else since
            return
        self._leaderless_since = None
        if since is not None:
            self._resumed(now - since)
        if service.leading:
            self._grace_until = now + ELECTION_GRACE
            self._env.call_at(self._grace_until, self._write_queued)

    # ---- expiry and removal

    def _due(self, timeout: _Timeout) -> None:
        self._overdue.add(timeout)
        self._queue[timeout] = None
        self._write_queued()

    def _write_queued(self) -> None:
        leads = self._replica.service.leading and self._env.now() >= self._grace_until
        while leads and self._queue and self._in_flight < _IN_FLIGHT_MAX:
            timeout, _ = self._queue.popitem(last=False)
            self._in_flight += 1
            self._replica.commit(partial(self._end, timeout), partial(self._written, timeout))

    def _written(self, timeout: _Timeout, error: str | None) -> None:
        self._in_flight -= 1
        if timeout in self._overdue:
            self._deadlines.set(timeout, self._env.now() + EXPIRY_RETRY_DELAY)
        self._write_queued()

    def _end(self, timeout: _Timeout, transaction: Transaction) -> None:
        key = timeout.key
        record, check = transaction.record(key), self._check(timeout)
        if record is None or check is None or timeout not in self._overdue or not self._replica.service.leading:
            return
        log.info("%s: check %s has expired", "/".join(filter(None, key)), check.id)
        if timeout.removal:
            if not isinstance(record, Instance):
                self._forget(timeout)
                return
            transaction.set(key, None)
        elif isinstance(record, Node) and record.agent and check.id == SERF_HEALTH:
            transaction.set(key, record.with_check(check._replace(status=CRITICAL, output=_AGENT_FAILED)))
        else:
            last = f" (last output before timeout follows): {check.output}" if check.output else ""
            transaction.set(key, record.with_check(check._replace(status=CRITICAL, output=f"{EXPIRED}{last}")))
        transaction.expect_no_renewal(record, check.id)
