"""The service instances that the client returns."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

PASSING, WARNING, CRITICAL = "passing", "warning", "critical"
STATUSES = (CRITICAL, WARNING, PASSING)
"""The health statuses, from worst to best."""


@dataclass(frozen=True, slots=True)
class ServiceInstance:
    """One instance of a service.

    Attributes:
        service: The service name.
        id: The instance's ID.
        address: The instance's address, or its host's if it was registered without one. It is never empty.
        port: The instance's port.
        status: The status of its worst check.
        tags: The instance's tags.
        meta: The instance's metadata.
        node: The name of its node.
        output: The output of its worst check.
    """

    service: str
    id: str
    address: str
    port: int
    status: str = PASSING
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict, hash=False)
    node: str = ""
    output: str = field(default="", compare=False)

    @property
    def healthy(self) -> bool:
        """Whether all checks pass."""
        return self.status == PASSING


def instances_of(entries: Sequence[Mapping[str, Any]] | None) -> tuple[ServiceInstance, ...]:
    """Convert a response of ``/v1/health/service`` to instances, sorted by node and ID."""
    found = []
    for entry in entries or ():
        node, service = entry["Node"], entry["Service"]
        outputs = {check["Status"]: check["Output"] for check in reversed(entry["Checks"])}
        status = next((status for status in STATUSES if status in outputs), PASSING)
        found.append(
            ServiceInstance(
                service["Service"],
                service["ID"],
                service["Address"] or node["Address"],
                service["Port"],
                status,
                tuple(service["Tags"] or ()),
                dict(service["Meta"] or {}),
                node["Node"],
                outputs.get(status, ""),
            )
        )
    return tuple(sorted(found, key=lambda one: (one.node, one.id, one.address)))
