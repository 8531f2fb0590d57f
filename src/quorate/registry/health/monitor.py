"""Expires TTL checks that get no heartbeats, and removes instances that stay critical.

Every member receives every heartbeat and tracks every TTL in memory. When a TTL runs out, the member requests votes
(``witnesses``) and writes the expiry. The record's owner (``catalog.members``) does so first. Only the owner runs the
record's other checks, and removes it after it has been critical for too long. A member on the record's own host
runs them in the owner's place. On a node with an agent, the agent does all this, and only ``serfHealth`` expires here.

A vote is a promise: the voter vouches for no further heartbeat of that check until the check's stamp changes. A late
heartbeat is then written to the record. That raises the stamp, and an expiry is written only if the stamp is still the
one that was voted on.
"""

import logging
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeVar

from quorate.common.environment import MILLISECOND, Environment
from quorate.net.time_slicing import in_steps
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.hosts import host_of_node
from quorate.registry.catalog.members import Members
from quorate.registry.catalog.records import CRITICAL, SERF_HEALTH, TTL, Check, Instance, Key, Node
from quorate.registry.catalog.writer import Done
from quorate.registry.health.checks import KINDS, CheckRunner
from quorate.registry.health.deadlines import Deadlines
from quorate.registry.health.links import CheckMessage
from quorate.registry.health.self_preservation import SelfPreservation
from quorate.registry.health.witnesses import Witnesses

log = logging.getLogger(__name__)

EXPIRED: Final = "TTL expired"
_AGENT_FAILED: Final = "Agent not live or unreachable"
"""Consul's output for a critical ``serfHealth``."""
_OWNER_DELAY: Final = 20 * MILLISECOND
"""The owner requests votes this long after the TTL, because the others received the heartbeat slightly later."""
_NON_OWNER_DELAY: Final = 250 * MILLISECOND
"""The other members request votes this long after the TTL."""
_RETRY_DELAY: Final = 200 * MILLISECOND
"""The interval between attempts until the change is written."""
_PRESERVED_INTERVAL: Final = 1000 * MILLISECOND
"""The interval at which a lease that self-preservation keeps is checked again."""
_VOTE_LIFETIME: Final = 2000 * MILLISECOND
"""Older votes are requested again, because the membership may have changed."""
_IN_FLIGHT_MAX: Final = 500
"""The limit for polls and writes in progress. With more, votes would expire before their write runs."""
_EXPIRY: Final = 0
_REMOVAL: Final = 1

Record = Instance | Node
_Record = TypeVar("_Record", Instance, Node)
Change = Callable[[Key, Callable[[Record | None], Record | None], Done], None]


def node_key(name: str) -> Key:
    """Return the key that stands for a node among the keys of instances."""
    return Key("", "", name)


def expires(check: Check) -> bool:
    """Return whether the check has a running TTL."""
    return check.kind == TTL and (check.status != CRITICAL or check.remove_after_ms == 0)


def renews(before: Record | None, check: Check) -> bool:
    """Return whether writing the check counts as a heartbeat.

    New output does not, as it may be written minutes late.
    """
    was = before.check(check.id) if before is not None else None
    return was is None or check.stamp > was.stamp or was._replace(output=check.output, stamp=check.stamp) != check


def stamped(edit: Callable[[_Record | None], _Record | None]) -> Callable[[_Record | None], _Record | None]:
    """Wrap an edit so that it raises the stamps of the checks that it renews. Other checks keep their stamps."""

    def stamp(before: Record, check: Check) -> Check:
        was = before.check(check.id) or check
        # The stamp exceeds the version, so a check that was removed and added again gets a new stamp.
        return check._replace(stamp=max(before.version, was.stamp) + 1 if renews(before, check) else was.stamp)

    # The annotations are quoted, because evaluating them on each write is slow.
    def stamping(before: "_Record | None") -> "_Record | None":
        after = edit(before)
        if before is None or after is None or after is before:
            return after
        known = {check.id: check for check in before.checks}
        checks = (one if one.kind != TTL or one is known.get(one.id) else stamp(before, one) for one in after.checks)
        return after._replace(checks=tuple(checks))

    return stamping


class _Timeout(NamedTuple):
    kind: int
    key: Key
    check: str

    def state(self, record: Record, check: Check) -> str:
        """Return the state that must stay unchanged between the decision and its write."""
        return f"{record.created}/{check.stamp}" if self.kind == _EXPIRY else str(record.modified)


class _Decision(NamedTuple):
    state: str
    vote_started_at: int
    """The time at which the votes were requested."""


class HealthMonitor:
    """Tracks the TTLs and removal deadlines of all checks.

    ``change`` writes a record, and identifies a node by its ``node_key``. Requests to other members go through
    ``members_env`` and carry ``token``.
    """

    def __init__(
        self,
        env: Environment,
        catalog: Catalog,
        members: Members,
        probes: CheckRunner,
        ensemble: Ensemble,
        members_env: Environment,
        token: str,
        change: Change,
        self_preservation: bool = False,
    ) -> None:
        self.witnesses = Witnesses(members_env, ensemble, members, token, self.hear, self.vouch, self._vote)
        self._env = env
        self._ensemble = ensemble
        self._catalog = catalog
        self._members = members
        self._probes = probes
        self._change = change
        self._deadlines: Deadlines[_Timeout] = Deadlines(env, self._due)
        self._timeouts: dict[Key, list[_Timeout]] = {}
        """The timeouts of each record."""
        self._last_heartbeat: dict[_Timeout, int] = {}
        """The time at which this member learned of the latest heartbeat, or of the check itself."""
        self._voted: set[_Timeout] = set()
        """The expiries that this member has voted for, at the checks' current stamps."""
        self._overdue: OrderedDict[_Timeout, None] = OrderedDict()
        """The queue of expiries that wait for a poll. They have no deadline meanwhile."""
        self._syncing = False
        self._polls = 0
        """The number of polls in progress."""
        self._pending_decisions: dict[Key, dict[_Timeout, _Decision]] = {}
        """The decisions that are being written, or that wait for the record's next write."""
        self._preservation: SelfPreservation[_Timeout] | None = SelfPreservation(env) if self_preservation else None
        catalog.listeners.append(lambda key, before, after: self._changed(key, before, after))
        catalog.node_listeners.append(self._node_changed)

    def hear(self, heartbeat: CheckMessage) -> None:
        """Restart the check's TTL."""
        record, check = self._find(heartbeat)
        timeout = _Timeout(_EXPIRY, heartbeat.key, heartbeat.check)
        if record is not None and check is not None and timeout in self._timeouts.get(heartbeat.key, ()):
            self._renew(timeout, record, check)

    def vouch(self, heartbeat: CheckMessage) -> bool:
        """Return whether, as far as this member knows, a received heartbeat needs no write."""
        _, check = self._find(heartbeat)
        voted = _Timeout(_EXPIRY, heartbeat.key, heartbeat.check) in self._voted
        return check is not None and check.status == heartbeat.state and not voted

    def members_changed(self) -> None:
        """Evaluate all records, because the catalog has been loaded or their owners may have changed."""
        self.witnesses.members_changed()
        in_steps(self._env, [*self._catalog.all(), *map(node_key, self._catalog.nodes())], self._reevaluate)

    def _reevaluate(self, key: Key) -> None:
        record = self._record(key)
        if record is not None and not self._ensemble.stopped:
            self._changed(key, record, record)

    def unheard(self, duration: int) -> None:
        """Move all heartbeats ``duration`` into the past, which also affects this member's votes."""
        self.witnesses.age(duration)
        self._last_heartbeat = {timeout: when - duration for timeout, when in self._last_heartbeat.items()}

    def age(self, duration: int) -> None:
        """Move all deadlines ``duration`` earlier. Call this after ``unheard`` has run on every member."""
        self._deadlines.age(duration)

    def stop(self) -> None:
        """Stop all timers, checks and links."""
        self._timeouts.clear()
        self._overdue.clear()
        self._deadlines.clear()
        self._probes.stop()
        self.witnesses.stop()

    def _record(self, key: Key) -> Record | None:
        if not self._ensemble.loaded:
            return None
        return self._catalog.instance(key) if key.service else self._catalog.nodes().get(key.node)

    def _find(self, timeout: _Timeout | CheckMessage) -> tuple[Record | None, Check | None]:
        record = self._record(timeout.key)
        return record, record.check(timeout.check) if record is not None else None

    def _renew(self, timeout: _Timeout, record: Record, check: Check) -> None:
        now = self._last_heartbeat[timeout] = self._env.now()
        self._overdue.pop(timeout, None)
        wait = _OWNER_DELAY if self._members.mine(record) else _NON_OWNER_DELAY
        if self._preservation is not None and check.remove_after_ms == 0:
            self._preservation.keep(timeout)
            # All members must count the leases in the same order, or each would evict its own share.
            wait = _NON_OWNER_DELAY
        self._deadlines.set(timeout, now + check.ttl_ms * MILLISECOND + wait)

    def _ttl_elapsed(self, timeout: _Timeout, check: Check, slack: int = 0) -> bool:
        """Return whether this member has received no heartbeat for the check's TTL."""
        return (
            timeout in self._last_heartbeat
            and self._env.now() - self._last_heartbeat[timeout] + slack >= check.ttl_ms * MILLISECOND
        )

    def _is_monitored(self, key: Key, check: Check) -> bool:
        """Return whether the members, and not an agent, run or expire the check."""
        node = self._catalog.nodes().get(key.node)
        return node is None or not node.agent or (not key.service and check.id == SERF_HEALTH)

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        self._changed(node_key(name), before, after)
        if (before is not None and before.agent) != (after is not None and after.agent):
            for instance in self._catalog.on_node(name):
                self._changed(instance.key, instance, instance)

    def _run_checks(self, key: Key, record: Record | None, checks: list[Check]) -> None:
        """Run the checks here if this member is responsible for them, and otherwise stop them."""
        if record is None or not checks:
            self._probes.set(key, [])
            return
        host, owner = host_of_node(key.node), self._members.owner(record)
        local = self._members.on_host(host) if host else []
        runner = owner if not local or owner in local else local[0]
        self._probes.set(key, checks if runner == self._members.name else [], "" if local else host)

    def _changed(self, key: Key, before: Record | None, after: Record | None) -> None:
        if not self._ensemble.loaded:
            return  # The record's node or its owner may still be missing. ``members_changed`` follows the load.
        old = self._timeouts.pop(key, [])
        new: list[_Timeout] = []
        run: list[Check] = []
        if after is not None and after.checks:
            mine = self._members.mine(after)
            checks = [check for check in after.checks if self._is_monitored(key, check)]
            run = [check for check in checks if check.kind in KINDS]
            same = before is not None and before.created == after.created
            known = {check.id: check for check in before.checks} if before is not None and same else {}
            for check in checks:
                timeout = _Timeout(_EXPIRY, key, check.id)
                if expires(check):
                    new.append(timeout)
                    was = known.get(check.id)
                    if was is None or was.stamp != check.stamp:
                        self._voted.discard(timeout)
                    if was is None or was._replace(output=check.output) != check or timeout not in old:
                        self._renew(timeout, after, check)
                if mine and check.status == CRITICAL and check.remove_after_ms > 0:
                    removal = timeout._replace(kind=_REMOVAL)
                    new.append(removal)
                    if removal not in self._deadlines:
                        self._deadlines.set(removal, self._env.now() + check.remove_after_ms * MILLISECOND)
        self._run_checks(key, after, run)
        for timeout in old:
            if timeout not in new:
                self._forget(timeout, before.check(timeout.check) if before is not None else None)
        if new:
            self._timeouts[key] = new

    def _forget(self, timeout: _Timeout, check: Check | None) -> None:
        if self._preservation is not None:
            if check is not None and self._ttl_elapsed(timeout, check, _NON_OWNER_DELAY):
                # A lease that another member has evicted counts here too.
                self._preservation.may_end(timeout)
            self._preservation.drop(timeout)
        self._deadlines.drop(timeout)
        self._last_heartbeat.pop(timeout, None)
        self._voted.discard(timeout)
        self._overdue.pop(timeout, None)

    # ---- expiry and removal

    def _due(self, timeout: _Timeout) -> None:
        record, check = self._find(timeout)
        if record is None or check is None:
            return
        now = self._env.now()
        if self._preservation is not None and check.remove_after_ms == 0 and not self._preservation.may_end(timeout):
            self._deadlines.set(timeout, now + _PRESERVED_INTERVAL)
        elif timeout.kind == _REMOVAL:
            self._deadlines.set(timeout, now + _RETRY_DELAY)
            self._end(timeout, _Decision(timeout.state(record, check), now))
        else:
            self._overdue[timeout] = None
            self._proceed()

    def _may_poll(self) -> bool:
        return bool(self._overdue) and self._polls + len(self._pending_decisions) < _IN_FLIGHT_MAX

    def _proceed(self) -> None:
        if not self._syncing and self._may_poll():
            self._syncing = True
            self._env.call_soon(lambda: self._ensemble.sync_read(self._poll))

    def _poll(self, fresh: bool) -> None:
        """Request votes for the longest-waiting expiries. One that is not written joins the end of the queue again."""
        now = self._env.now()
        while self._may_poll():
            timeout, _ = self._overdue.popitem(last=False)
            self._deadlines.set(timeout, now + _RETRY_DELAY)
            record, check = self._find(timeout)
            if (
                fresh
                and record is not None
                and check is not None
                and timeout not in self._pending_decisions.get(timeout.key, ())
            ):
                state = timeout.state(record, check)
                decided = partial(self._decided, timeout, _Decision(state, now))
                self._polls += 1
                self.witnesses.poll(CheckMessage(timeout.key, check.id, state), check.ttl_ms * MILLISECOND, decided)
        self._syncing = False

    def _decided(self, timeout: _Timeout, decision: _Decision, agreed: bool) -> None:
        self._polls -= 1
        if agreed:
            self._end(timeout, decision)
        self._proceed()

    def _vote(self, expiry: CheckMessage) -> bool:
        timeout = _Timeout(_EXPIRY, expiry.key, expiry.check)
        record, check = self._find(timeout)
        if (
            record is None
            or check is None
            or timeout.state(record, check) != expiry.state
            or not self._ttl_elapsed(timeout, check)
        ):
            return False
        self._voted.add(timeout)
        return True

    def _end(self, timeout: _Timeout, decision: _Decision) -> None:
        if timeout.key not in self._pending_decisions:
            self._pending_decisions[timeout.key] = {}
            self._env.call_soon(partial(self._write, timeout.key))
        if timeout not in self._pending_decisions[timeout.key]:
            log.info("%s: check %s has expired", "/".join(filter(None, timeout.key)), timeout.check)
            self._pending_decisions[timeout.key][timeout] = decision

    def _write(self, key: Key) -> None:
        """Write all decisions for the record in one change."""
        decisions = dict(self._pending_decisions[key])

        def edit(record: Record | None) -> Record | None:
            for timeout, decision in decisions.items():
                record = self._ended(record, timeout, decision)
            return record

        def written(_: str) -> None:
            for timeout in decisions:
                del self._pending_decisions[key][timeout]
            if self._pending_decisions[key]:
                self._write(key)
            else:
                del self._pending_decisions[key]
                self._proceed()

        self._change(key, edit, written)

    def _ended(self, before: Record | None, timeout: _Timeout, decision: _Decision) -> Record | None:
        """Return the record after the decision, or the same record if the decision no longer holds."""
        check = before.check(timeout.check) if before is not None else None
        if before is None or check is None or timeout.state(before, check) != decision.state:
            return before
        if self._env.now() - decision.vote_started_at > _VOTE_LIFETIME or (
            timeout.kind == _EXPIRY and not self._ttl_elapsed(timeout, check)
        ):
            return before
        if timeout.kind == _REMOVAL or check.remove_after_ms == 0:
            return None if isinstance(before, Instance) else before
        if isinstance(before, Node) and before.agent and check.id == SERF_HEALTH:
            return before.with_check(check._replace(status=CRITICAL, output=_AGENT_FAILED))
        last = f" (last output before timeout follows): {check.output}" if check.output else ""
        return before.with_check(check._replace(status=CRITICAL, output=f"{EXPIRED}{last}"))
