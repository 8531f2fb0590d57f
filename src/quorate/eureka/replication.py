"""Batches of calls that another Eureka server makes for its clients.

A server that still runs Netflix's code has us among its peers, and sends us what its clients do. All members share one catalogue, so none of it is sent on.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.eureka.leases import LeaseAnswer, Leases
from quorate.eureka.registrations import Incomplete, Unreadable, number, text
from quorate.eureka.statuses import STATUSES, UNKNOWN

ITEMS_MAX: Final = 10_000
"""Netflix's server sends 250 at most."""
_ACTIONS: Final = ("Register", "Heartbeat", "Cancel", "StatusUpdate", "DeleteStatusOverride")
_FAILED: Final = LeaseAnswer(500)


class _Item(NamedTuple):
    action: str
    app: str
    id: str
    fields: Mapping[str, Any]


class Batch:
    """Calls for one instance are made one after the other, those for several at once. ``told`` gets the outcomes in the order of the calls."""

    def __init__(self, env: Environment, leases: Leases, listed: object) -> None:
        """``listed``: the calls. Raises Unreadable."""
        if not isinstance(listed, list) or len(listed) > ITEMS_MAX:
            raise Unreadable
        self._env = env
        self._leases = leases
        self._items = [_item(fields) for fields in listed]
        self._outcomes: list[LeaseAnswer] = [_FAILED] * len(listed)
        self._left = len(listed)
        self._told: Callable[[list[LeaseAnswer]], None] | None = None

    def run(self, told: Callable[[list[LeaseAnswer]], None]) -> None:
        self._told = told
        if not self._items:
            told([])
        waiting: dict[tuple[str, str], deque[int]] = {}
        for place, item in enumerate(self._items):
            waiting.setdefault((item.app, item.id), deque()).append(place)
        for places in waiting.values():
            self._next(places)

    def _next(self, places: deque[int]) -> None:
        if not places:
            return
        place = places.popleft()

        def told(outcome: LeaseAnswer) -> None:
            self._outcomes[place] = outcome
            self._left -= 1
            if not self._left and self._told is not None:
                self._told(self._outcomes)
            self._env.call_soon(lambda: self._next(places))

        item = self._items[place]
        try:
            self._call(item, told)
        except (Incomplete, Unreadable):
            # as Eureka answers a registration that it does not take
            told(LeaseAnswer(200 if item.action == "Register" else 500))

    def _call(self, item: _Item, told: Callable[[LeaseAnswer], None]) -> None:
        leases, (action, app, id, fields) = self._leases, item
        value = text(fields, "status") or UNKNOWN
        changed = number(fields.get("lastDirtyTimestamp"), 0)
        if not app or not id or value not in STATUSES:
            told(_FAILED)
        elif action == "Register":
            leases.register(app, fields.get("instanceInfo"), True, lambda outcome: told(_registered(outcome)))
        elif action == "Heartbeat":
            leases.renew(app, id, changed if "lastDirtyTimestamp" in fields else None, True, told)
        elif action == "Cancel":
            leases.cancel(app, id, told)
        elif action == "StatusUpdate":
            leases.override(app, id, value, changed, told)
        else:
            leases.decide_again(app, id, value, changed, told)


def _registered(outcome: LeaseAnswer) -> LeaseAnswer:
    return LeaseAnswer(200) if outcome.status < 300 else outcome


def _item(fields: object) -> _Item:
    """Raises Unreadable."""
    if not isinstance(fields, dict) or fields.get("action") not in _ACTIONS:
        raise Unreadable
    return _Item(fields["action"], text(fields, "appName").upper(), text(fields, "id"), fields)
