"""The Paxos status that the members of the key-value store report over HTTP."""

import http.client
import json
from collections.abc import Mapping
from contextlib import closing
from typing import Any

from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until


def group_status(address: str) -> dict[str, Any] | None:
    """Return a store member's status, or None if the member does not respond at its HTTP ``address``."""
    try:
        with closing(http.client.HTTPConnection(address, timeout=2.0)) as connection:
            connection.request("GET", "/quorate/v1/status")
            found: dict[str, Any] = json.loads(connection.getresponse().read())
    except OSError, http.client.HTTPException:
        return None
    return found


def agreed_leader(addresses: Mapping[int, str]) -> int:
    """Wait until members of the store agree that one of them is the leader, and return its ID.

    Args:
        addresses: The HTTP address of each running member, by ID.
    """
    leaders: set[int] = set()

    def agreed() -> bool:
        nonlocal leaders
        states = [status for status in map(group_status, addresses.values()) if status is not None]
        leaders = {status["leader"] for status in states}
        if len(states) < len(addresses) or len(leaders) != 1 or not leaders <= addresses.keys():
            return False
        return [status["leading"] for status in states].count(True) == 1

    wait_until(agreed, TIMEOUT_S, "all members agree on the leader")
    return leaders.pop()
