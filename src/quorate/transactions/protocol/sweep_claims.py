"""Lets coordinators with the same participants take turns at recovery.

A sweep recovers only its own participants, so it must not take the turn of a service that has others. Each set of
participants therefore has its own register, with the time and the coordinator of its last sweep.

The register's name is the first 16 hex digits of the SHA-256 of the participants' sorted names, joined by spaces. Its
value is the JSON ``[time, coordinator]``.
"""

import hashlib
import json
from collections.abc import Iterable

from quorate.transactions.protocol.decision_log import DecisionLog, Register
from quorate.transactions.protocol.flow import Flow, invoke

OWNER = "quorate-sweeps"


def claim_sweep(log: DecisionLog, participants: Iterable[str], by: str, now: float, every: float) -> Flow[bool]:
    """Return True if coordinator ``by`` should sweep these participants, because none has for ``every`` seconds."""
    name = hashlib.sha256(" ".join(sorted(participants)).encode()).hexdigest()[:16]
    last: Register | None = yield from invoke("sweep log: last sweep", log, log.read_register, OWNER, name)
    if last is not None and 0 <= now - json.loads(last.value)[0] < every:
        return False
    version, value = last.version if last else 0, json.dumps([now, by]).encode()
    return bool((yield from invoke("sweep log: claim", log, log.write_register, OWNER, name, version, value)))
