"""Who decides an instance's status: the instance itself, or somebody from outside.

What an instance says of itself counts while it says DOWN, STARTING or UNKNOWN. An override decides between UP and OUT_OF_SERVICE.
Source: the rules in com.netflix.eureka.registry.rule.
"""

from typing import Final

from quorate.registry.catalog.records import CRITICAL, OUT_OF_SERVICE, PASSING, UP, Instance, worst

DOWN: Final = "DOWN"
STARTING: Final = "STARTING"
UNKNOWN: Final = "UNKNOWN"
STATUSES: Final = (UP, DOWN, STARTING, OUT_OF_SERVICE, UNKNOWN)
_OPEN: Final = (UP, OUT_OF_SERVICE)

SOURCE: Final = "eureka"
"""The key of what only this face knows, in ``Instance.extra``."""
PEER: Final = "peer"
"""In there: the instance's client speaks to another Eureka server, which tells us of it."""


def lease_id(id: str) -> str:
    """Of the check that a heartbeat renews."""
    return f"lease:{id}"


def report_id(id: str) -> str:
    """Of the check that tells other faces what the instance says of itself. Only one that does not say UP has it."""
    return f"status:{id}"


def reported(instance: Instance) -> str:
    """What the instance says of itself; DOWN if a check that another face added fails."""
    reported_status = str(instance.extra.get(SOURCE, {}).get("status", UP))
    ours = (lease_id(instance.id), report_id(instance.id))
    others = tuple(check for check in instance.checks if check.id not in ours)
    return DOWN if reported_status == UP and worst(others) == CRITICAL else reported_status


def status(instance: Instance) -> str:
    return effective_status(reported(instance), instance.override)


def effective_status(reported_status: str, override: str) -> str:
    return override if override and reported_status in _OPEN else reported_status


def status_on_registration(reported_status: str, override: str, before: str) -> str:
    """The status of an instance that registers again with ``reported_status``. ``before``: its status until now, empty if it does not matter.

    An instance cannot take itself out of service, or back, while it has a lease: only an override can.
    """
    return before if reported_status in _OPEN and not override and before in _OPEN else reported_status


def report_check_status(reported_status: str, override: str) -> str:
    """The status of the check ``report_id``. Other faces see an override to OUT_OF_SERVICE by itself."""
    return PASSING if reported_status == UP or (reported_status == OUT_OF_SERVICE and override == UP) else CRITICAL
