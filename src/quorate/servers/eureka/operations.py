"""Eureka's operations on one instance. Mirrors ``PeerAwareInstanceRegistryImpl``.

The server applies an operation to its own leases, and responds without waiting for any other server. It then
replicates the operation to its peers, unless it came from a peer (``replicated``).
"""

from collections.abc import Callable
from http import HTTPStatus
from typing import NamedTuple

from quorate.common.environment import Environment
from quorate.servers.eureka.edits import Edit, registered
from quorate.servers.eureka.instance_info import InstanceId, dirty_timestamp, instance_id
from quorate.servers.eureka.leases import Leases
from quorate.servers.eureka.registrations import parse_instance
from quorate.servers.eureka.replication_queue import Action
from quorate.servers.eureka.statuses import UNKNOWN, status
from quorate.servers.registry.state.records import Instance


class LeaseResult(NamedTuple):
    """The result of an operation."""

    status: HTTPStatus
    instance: Instance | None = None
    """With CONFLICT, the newer record for the peer."""


OK = LeaseResult(HTTPStatus.OK)
NOT_FOUND = LeaseResult(HTTPStatus.NOT_FOUND)


class Operations:
    """The operations on ``leases``. ``replicate`` queues an action for all peers."""

    def __init__(self, env: Environment, leases: Leases, replicate: Callable[[InstanceId, Action], None]) -> None:
        self._env = env
        self._leases = leases
        self._replicate = replicate

    def register(self, app: str, fields: object, *, replicated: bool) -> None:
        """Register an instance. ``app`` is in upper case. Raises MalformedBodyError or InvalidInstanceError."""
        now = self._env.wall_ms()
        new = parse_instance(fields, app, now)
        id_ = instance_id(new)
        self._leases.put(registered(self._leases.instances.get(id_), new, now, replicated=replicated))
        if not replicated:
            self._replicate(id_, Action.REGISTER)

    def renew(self, id_: InstanceId, dirty_ms: int | None, *, replicated: bool) -> LeaseResult:
        """Renew a lease. ``dirty_ms`` is the caller's dirty timestamp. NOT_FOUND makes the caller register again."""
        instance = self._leases.instances.get(id_)
        if instance is None or status(instance) == UNKNOWN:
            return NOT_FOUND
        self._leases.heartbeat(id_)
        if not replicated:
            self._replicate(id_, Action.HEARTBEAT)
        if dirty_ms is None:
            return OK
        if dirty_ms > dirty_timestamp(instance):
            return NOT_FOUND
        if dirty_ms < dirty_timestamp(instance) and replicated:
            return LeaseResult(HTTPStatus.CONFLICT, instance)
        return OK

    def cancel(self, id_: InstanceId, *, replicated: bool) -> LeaseResult:
        """Cancel a lease and remove its instance."""
        if not self._leases.remove(id_):
            return NOT_FOUND
        if not replicated:
            self._replicate(id_, Action.CANCEL)
        return OK

    def change(self, id_: InstanceId, edit: Edit, action: Action, *, replicated: bool) -> LeaseResult:
        """Apply an operator's edit, which the peers get as ``action``. Raises InvalidInstanceError."""
        instance = self._leases.instances.get(id_)
        if instance is None:
            return NOT_FOUND
        self._leases.put(new := edit(instance))
        # Eureka changes the metadata by a registration, and the status by a renewal.
        if action is not Action.REGISTER:
            self._leases.renew(id_)
        # If the instance's own status hides its override, that override would have another effect on the peers.
        is_hidden = action is Action.OVERRIDE and status(new) != new.override
        if not (replicated or is_hidden):
            self._replicate(id_, action)
        return OK
