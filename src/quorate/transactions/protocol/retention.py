"""Makes all services of a space keep decisions for the longest ``keep`` that any of them has.

Any sweep deletes the decisions and witnesses of all services, so its own setting is not enough. One register has each
``keep`` with the time until which it applies. That is ``RETIRED_AFTER`` beyond the time that its last user needs.
"""

import json

from quorate.common.time_units import DAY, SECOND
from quorate.transactions.protocol.decision_log import DecisionLog, Register
from quorate.transactions.protocol.flow import Flow, invoke, now
from quorate.transactions.protocol.timings import RETIRED_AFTER

OWNER, NAME = "quorate-retention", "keep"
_RENEWAL = 1 * DAY


def longest_keep(log: DecisionLog, keep: float) -> Flow[float]:
    """Record that a service needs ``keep`` seconds, and return the most that any service needs."""
    while True:
        register: Register | None = yield from invoke("sweep log: keep", log, log.read_register, OWNER, NAME)
        time = now()
        stored = json.loads(register.value) if register else []
        needs: dict[float, float] = {seconds: until for seconds, until in stored if until > time}
        until = time + keep + RETIRED_AFTER / SECOND
        if needs.get(keep, 0.0) >= until - _RENEWAL / SECOND:
            return max(needs)
        needs[keep] = until
        version, value = register.version if register else 0, json.dumps([*needs.items()]).encode()
        if (yield from invoke("sweep log: note keep", log, log.write_register, OWNER, NAME, version, value)):
            return max(needs)
