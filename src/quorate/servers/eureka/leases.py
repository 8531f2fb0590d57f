"""The instances that one Eureka server knows, and their leases. Mirrors Eureka's ``AbstractInstanceRegistry``.

They are only in memory. After a restart, the server copies them from a peer. Without a peer, each client's next
heartbeat gets status 404, and the client registers again. Each server ends the expired leases by itself.
"""

import logging
from collections.abc import Callable, Mapping

from quorate.common.environment import Environment
from quorate.common.time_units import SECOND
from quorate.servers.eureka.instance_info import InstanceId, instance_id, lease_duration
from quorate.servers.eureka.registrations import check_size
from quorate.servers.eureka.self_preservation import SelfPreservation
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.eureka.timings import PRESERVED_INTERVAL
from quorate.servers.registry.health.deadlines import Deadlines
from quorate.servers.registry.state.records import Instance

log = logging.getLogger(__name__)

Listener = Callable[[InstanceId, Instance | None], None]
"""Receives an instance after each change, or None after its removal."""


class Leases:
    """The instances by their application and ID."""

    def __init__(self, env: Environment, settings: EurekaSettings) -> None:
        self._env = env
        self._instances: dict[InstanceId, Instance] = {}
        self.instances: Mapping[InstanceId, Instance] = self._instances
        self.listeners: list[Listener] = []
        self._deadlines: Deadlines[InstanceId] = Deadlines(env, self._expire)
        # Eureka's ``Lease.renew`` adds the duration to the time of the heartbeat, and ``isExpired`` adds it again.
        self._unit = SECOND if settings.safeguards else 2 * SECOND
        self._preservation: SelfPreservation[InstanceId] | None = None
        if settings.self_preservation:
            self._preservation = SelfPreservation(env, settings.renewal_threshold)

    def put(self, instance: Instance) -> None:
        """Add or replace an instance, and renew its lease. Raises InvalidInstanceError if it is too large."""
        id_ = instance_id(instance)
        if instance is not self._instances.get(id_):
            check_size(instance)
            instance = self._instances[id_] = instance._replace(modified_ms=self._env.wall_ms())
            for listener in self.listeners:
                listener(id_, instance)
        self.renew(id_)

    def renew(self, id_: InstanceId) -> None:
        """Start the lease of a known instance again."""
        self._deadlines.set(id_, self._env.now() + lease_duration(self._instances[id_]) * self._unit)
        if self._preservation is not None:
            self._preservation.keep(id_)

    def remove(self, id_: InstanceId) -> bool:
        """Remove an instance, and return whether it was known."""
        if self._instances.pop(id_, None) is None:
            return False
        self._deadlines.drop(id_)
        if self._preservation is not None:
            self._preservation.drop(id_)
        for listener in self.listeners:
            listener(id_, None)
        return True

    def age(self, duration: int) -> None:
        """Make all leases ``duration`` nanoseconds older, because a test has advanced the clock."""
        self._deadlines.age(duration)

    def stop(self) -> None:
        """Stop the timer."""
        self._deadlines.clear()

    def _expire(self, id_: InstanceId) -> None:
        if self._preservation is None or self._preservation.may_end(id_):
            log.info("the lease of %s/%s has expired", *id_)
            self.remove(id_)
        else:
            self._deadlines.set(id_, self._env.now() + PRESERVED_INTERVAL)
