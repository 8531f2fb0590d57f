"""Applies the replication batches of peer Eureka servers, like Eureka's ``PeerReplicationResource``.

A Netflix server that lists a member as its peer replicates its clients' operations to it. All members share one
catalog, so nothing is forwarded.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.servers.eureka.leases import LeaseResult, Leases
from quorate.servers.eureka.registrations import InvalidInstanceError, MalformedBodyError, number, text
from quorate.servers.eureka.statuses import STATUSES, UNKNOWN

ITEMS_MAX: Final = 10_000
"""The maximum number of items in a batch. Netflix's server sends at most 250."""
_ACTIONS: Final = ("Register", "Heartbeat", "Cancel", "StatusUpdate", "DeleteStatusOverride")
_FAILED: Final = LeaseResult(500)


class _Item(NamedTuple):
    action: str
    app: str
    id: str
    fields: Mapping[str, Any]


class Batch:
    """One batch. The items of one instance run in order, and those of different instances run concurrently."""

    def __init__(self, env: Environment, leases: Leases, listed: object) -> None:
        """Parse ``listed``, the batch's ``replicationList``. Raises MalformedBodyError."""
        if not isinstance(listed, list) or len(listed) > ITEMS_MAX:
            raise MalformedBodyError
        self._env = env
        self._leases = leases
        self._items = [_item(fields) for fields in listed]
        self._outcomes: list[LeaseResult] = [_FAILED] * len(listed)
        self._left = len(listed)
        self._callback: Callable[[list[LeaseResult]], None] | None = None

    def run(self, callback: Callable[[list[LeaseResult]], None]) -> None:
        """Apply the items, and pass their results to ``callback`` in the order of the batch."""
        self._callback = callback
        if not self._items:
            callback([])
        waiting: dict[tuple[str, str], deque[int]] = {}
        for index, item in enumerate(self._items):
            waiting.setdefault((item.app, item.id), deque()).append(index)
        for indexes in waiting.values():
            self._next(indexes)

    def _next(self, indexes: deque[int]) -> None:
        if not indexes:
            return
        index = indexes.popleft()

        def callback(outcome: LeaseResult) -> None:
            self._outcomes[index] = outcome
            self._left -= 1
            if not self._left and self._callback is not None:
                self._callback(self._outcomes)
            self._env.call_soon(lambda: self._next(indexes))

        item = self._items[index]
        try:
            self._call(item, callback)
        except (InvalidInstanceError, MalformedBodyError):
            # Eureka reports success for a replicated registration that it rejects.
            callback(LeaseResult(200 if item.action == "Register" else 500))

    def _call(self, item: _Item, callback: Callable[[LeaseResult], None]) -> None:
        leases, (action, app, id, fields) = self._leases, item
        value = text(fields, "status") or UNKNOWN
        dirty_ms = number(fields.get("lastDirtyTimestamp"), 0)
        if not app or not id or value not in STATUSES:
            callback(_FAILED)
        elif action == "Register":
            leases.register(app, fields.get("instanceInfo"), True, lambda outcome: callback(_registered(outcome)))
        elif action == "Heartbeat":
            leases.renew(app, id, dirty_ms if "lastDirtyTimestamp" in fields else None, True, callback)
        elif action == "Cancel":
            leases.cancel(app, id, callback)
        elif action == "StatusUpdate":
            leases.override(app, id, value, dirty_ms, callback)
        else:
            leases.delete_override(app, id, value, dirty_ms, callback)


def _registered(outcome: LeaseResult) -> LeaseResult:
    return LeaseResult(200) if outcome.status < 300 else outcome


def _item(fields: object) -> _Item:
    if not isinstance(fields, dict) or fields.get("action") not in _ACTIONS:
        raise MalformedBodyError
    return _Item(fields["action"], text(fields, "appName").upper(), text(fields, "id"), fields)
