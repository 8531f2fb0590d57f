"""Eureka's rules for combining the status that an instance reports with an operator's override.

A reported DOWN, STARTING or UNKNOWN always wins. An override decides between UP and OUT_OF_SERVICE.

Source: the rules in com.netflix.eureka.registry.rule.
"""

from typing import Final

from quorate.servers.registry.state.records import CRITICAL, OUT_OF_SERVICE, PASSING, UP, Instance, worst

DOWN: Final = "DOWN"
STARTING: Final = "STARTING"
UNKNOWN: Final = "UNKNOWN"
STATUSES: Final = (UP, DOWN, STARTING, OUT_OF_SERVICE, UNKNOWN)
_OVERRIDABLE: Final = (UP, OUT_OF_SERVICE)

SOURCE: Final = "eureka"
"""The source of Eureka's instances, and the key of Eureka's data in ``Instance.extra``."""


def lease_id(id: str) -> str:
    """Return the ID of the check that stands for the lease in other APIs."""
    return f"lease:{id}"


def report_id(id: str) -> str:
    """Return the ID of the check that shows the reported status to other APIs. An UP instance has no such check."""
    return f"status:{id}"


def reported(instance: Instance) -> str:
    """Return the status that the instance reports. UP becomes DOWN if a check from another API is critical."""
    reported_status = str(instance.extra.get(SOURCE, {}).get("status", UP))
    ours = (lease_id(instance.id), report_id(instance.id))
    others = tuple(check for check in instance.checks if check.id not in ours)
    return DOWN if reported_status == UP and worst(others) == CRITICAL else reported_status


def status(instance: Instance) -> str:
    """Return the status that Eureka clients see."""
    return effective_status(reported(instance), instance.override)


def effective_status(reported_status: str, override: str) -> str:
    """Combine a reported status with an override, which may be empty."""
    return override if override and reported_status in _OVERRIDABLE else reported_status


def status_on_registration(reported_status: str, override: str, before: str) -> str:
    """Return the status of an instance that registers again. ``before`` is its old status, or empty to ignore it.

    While it has a lease, an instance cannot switch itself between UP and OUT_OF_SERVICE. Only an override can.
    """
    return before if reported_status in _OVERRIDABLE and not override and before in _OVERRIDABLE else reported_status


def report_check_status(reported_status: str, override: str) -> str:
    """Return the status of the check ``report_id``. Other APIs see an OUT_OF_SERVICE override directly."""
    return PASSING if reported_status == UP or (reported_status == OUT_OF_SERVICE and override == UP) else CRITICAL
