"""The instances and health checks of services.

These classes have their own module, so that a Consul server can import them without loading the client in ``consul``.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CheckInfo:
    """A health check. ``service`` and ``instance`` are empty for the check of a node."""

    name: str
    status: str
    output: str
    node: str
    service: str
    instance: str


@dataclass(frozen=True, slots=True)
class InstanceInfo:
    """An instance of a service. ``status`` is that of its worst check. ``notes`` are facts that Consul's API lacks."""

    id: str
    node: str
    address: str
    port: int
    status: str
    tags: Sequence[str]
    meta: Mapping[str, str]
    checks: Sequence[CheckInfo]
    notes: Sequence[tuple[str, str]] = ()
