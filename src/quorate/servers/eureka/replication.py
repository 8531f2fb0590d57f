"""Applies the replication batches of peer Eureka servers, like Eureka's ``PeerReplicationResource``."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

from quorate.servers.eureka.edits import delete_status_override, status_update
from quorate.servers.eureka.operations import OK, LeaseResult, Operations
from quorate.servers.eureka.registrations import InvalidInstanceError, MalformedBodyError, number, text
from quorate.servers.eureka.replication_queue import Action
from quorate.servers.eureka.statuses import STATUSES, UNKNOWN

ITEMS_MAX: Final = 2_500
"""The maximum number of items in a batch. Netflix's server sends at most 250."""
_FAILED: Final = LeaseResult(HTTPStatus.INTERNAL_SERVER_ERROR)


def apply_batch(operations: Operations, items: object, now: int) -> list[LeaseResult]:
    """Apply a batch's ``replicationList`` in order, and return the outcomes.

    ``now`` is in milliseconds since the Unix epoch. Raises MalformedBodyError before any item is applied.
    """
    if not isinstance(items, list) or len(items) > ITEMS_MAX:
        raise MalformedBodyError
    if not all(isinstance(fields, dict) and fields.get("action") in tuple(Action) for fields in items):
        raise MalformedBodyError
    outcomes = []
    for fields in items:
        try:
            outcomes.append(_apply(operations, fields, now))
        except InvalidInstanceError, MalformedBodyError:
            # Eureka reports success for a replicated registration that it rejects.
            outcomes.append(OK if fields["action"] == Action.REGISTER else _FAILED)
    return outcomes


def _apply(operations: Operations, fields: Mapping[str, Any], now: int) -> LeaseResult:
    action, id_ = Action(fields["action"]), (text(fields, "appName").upper(), text(fields, "id"))
    value = text(fields, "status") or UNKNOWN
    dirty_ms = number(fields.get("lastDirtyTimestamp"), 0)
    if not all(id_) or value not in STATUSES:
        return _FAILED
    match action:
        case Action.REGISTER:
            operations.register(id_[0], fields.get("instanceInfo"), replicated=True)
            return OK
        case Action.HEARTBEAT:
            return operations.renew(id_, dirty_ms if "lastDirtyTimestamp" in fields else None, replicated=True)
        case Action.CANCEL:
            return operations.cancel(id_, replicated=True)
        case Action.OVERRIDE:
            return operations.change(id_, status_update(value, dirty_ms, now), action, replicated=True)
        case Action.DELETE_OVERRIDE:
            return operations.change(id_, delete_status_override(value, dirty_ms), action, replicated=True)
