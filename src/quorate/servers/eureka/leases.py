"""The instances that one Eureka server knows, and their leases. Mirrors Eureka's ``AbstractInstanceRegistry``.

They are only in memory. After a restart, the server copies them from a peer. Without a peer, each client's next
heartbeat gets status 404, and the client registers again. Each server evicts the expired leases by itself, in rounds.

A lease lasts for its duration after a registration, but twice as long after a heartbeat: Eureka's ``Lease.renew`` adds
the duration to the current time, and ``isExpired`` adds it again. Many published settings work only because of that.
"""

import logging
from collections.abc import Callable, Mapping

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import SECOND
from quorate.servers.eureka.instance_info import InstanceId, instance_id, lease_duration
from quorate.servers.eureka.registrations import check_size
from quorate.servers.eureka.self_preservation import SelfPreservation
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.eureka.timings import RECOUNT_INTERVAL
from quorate.servers.registry.state.records import Instance

log = logging.getLogger(__name__)

Listener = Callable[[InstanceId, Instance | None], None]
"""Receives an instance after each change, or None after its removal."""


class Leases:
    """The instances by their application and ID. The constructor starts the eviction timer.

    ``renewed`` receives the ID of each lease that is renewed.
    """

    def __init__(self, env: Environment, settings: EurekaSettings, renewed: Callable[[InstanceId], None]) -> None:
        self._env = env
        self._settings = settings
        self._renewed = renewed
        self._instances: dict[InstanceId, Instance] = {}
        self.instances: Mapping[InstanceId, Instance] = self._instances
        self.listeners: list[Listener] = []
        self._skipped = 0
        """The nanoseconds by which tests have advanced the clock."""
        self._expires_at: dict[InstanceId, int] = {}
        self.preservation = SelfPreservation(self._now(), settings)
        self._recount_at = self._now() + RECOUNT_INTERVAL
        self._is_preserving = False
        self._timer = self._schedule()

    def _now(self) -> int:
        return self._env.now() + self._skipped

    def put(self, instance: Instance) -> None:
        """Add or replace an instance, with a new lease. Raises InvalidInstanceError if it is too large."""
        id_ = instance_id(instance)
        if instance is not self._instances.get(id_):
            check_size(instance)
            instance = self._instances[id_] = instance._replace(modified_ms=self._env.wall_ms())
            for listener in self.listeners:
                listener(id_, instance)
        self._expires_at[id_] = self._now() + lease_duration(instance) * SECOND

    def renew(self, id_: InstanceId) -> None:
        """Renew the lease of a known instance."""
        self._expires_at[id_] = self._now() + 2 * lease_duration(self._instances[id_]) * SECOND
        self._renewed(id_)

    def heartbeat(self, id_: InstanceId) -> None:
        """Renew the lease of a known instance, and count that for self-preservation."""
        self.renew(id_)
        self.preservation.count_heartbeat(self._now())

    def remove(self, id_: InstanceId) -> bool:
        """Remove an instance, and return whether it was known."""
        if self._instances.pop(id_, None) is None:
            return False
        del self._expires_at[id_]
        for listener in self.listeners:
            listener(id_, None)
        return True

    def age(self, duration: int) -> None:
        """Make all leases ``duration`` nanoseconds older, because a test has advanced the clock.

        The rounds of eviction follow at once, so that the result does not depend on when the next one is due.
        """
        self._skipped += duration
        while self._evict(0):
            pass

    def stop(self) -> None:
        """Stop the timer."""
        self._timer.cancel()

    def _schedule(self) -> Timer:
        due = self._env.now() + self._settings.eviction_interval

        def run() -> None:
            self._timer = self._schedule()
            self._evict(self._env.now() - due)

        return self._env.call_at(due, run)

    def _evict(self, pause: int) -> bool:
        """Run one round of eviction, and return whether it has evicted a lease.

        ``pause`` is the time by which the round is late. It extends all leases, because heartbeats may wait unread.
        """
        now, count = self._now(), len(self._instances)
        if now >= self._recount_at:
            self._recount_at = now + RECOUNT_INTERVAL
            self.preservation.recount(count)
        expired = [id_ for id_, expires_at in self._expires_at.items() if expires_at + pause < now]
        was_preserving = self._is_preserving
        self._is_preserving = bool(expired) and not self.preservation.allows_eviction(now, count)
        if self._is_preserving:
            if not was_preserving:
                log.warning("self-preservation keeps the expired leases, because too few heartbeats arrive")
            return False
        # The limit holds without self-preservation too. A random choice spreads the evictions over the applications.
        limit = count - int(count * self._settings.renewal_threshold)
        evicted = self._env.random.sample(expired, min(len(expired), limit))
        for id_ in evicted:
            log.info("the lease of %s/%s has expired", *id_)
            self.remove(id_)
        return bool(evicted)
