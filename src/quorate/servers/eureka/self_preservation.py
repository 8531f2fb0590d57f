"""Eureka's self-preservation: if many heartbeats are missing, a network fault is more likely than dead instances.

The server expects a heartbeat from each instance every 30 s, whatever interval the instance has. It evicts only if it
has counted more than 85 % of these in the last full minute. The heartbeats that peers replicate count too.

Spring Cloud's server expects one instance more than it has, until it counts the instances that its own client has
fetched. So by default, a registry of up to twelve instances does not evict one that has died. This server expects that
extra instance until it copies a peer's instances, or recounts six or more of its own.

Source: ``isLeaseExpirationEnabled`` and ``updateRenewalThreshold`` in Eureka's ``PeerAwareInstanceRegistryImpl``,
its ``MeasuredRate``, and Spring Cloud's ``InstanceRegistry``.
"""

from quorate.common.time_units import MINUTE
from quorate.servers.eureka.settings import EurekaSettings


class SelfPreservation:
    """Counts heartbeats, and decides whether leases may be evicted. Times are in nanoseconds."""

    def __init__(self, now: int, settings: EurekaSettings) -> None:
        self._settings = settings
        self._minute_ends_at = now + MINUTE
        self._this_minute = 0
        self._last_minute = 0
        self._surplus = 1
        """The number of instances that the server expects besides those that it has."""

    def count_heartbeat(self, now: int) -> None:
        """Count a heartbeat of a known instance."""
        self._roll(now)
        self._this_minute += 1

    def allows_eviction(self, now: int, instances: int) -> bool:
        """Return whether enough heartbeats have arrived for a registry with this number of instances."""
        settings = self._settings
        if not settings.self_preservation:
            return True
        self._roll(now)
        expected = (instances + self._surplus) * (MINUTE / settings.expected_renewal_interval)
        return 0 < int(expected * settings.renewal_threshold) < self._last_minute

    def copied(self) -> None:
        """Expect no further instance, because the server has started with the instances of a peer."""
        if self._settings.fetches_registry:
            self._surplus = 0

    def recount(self, instances: int) -> None:
        """Expect no further instance, unless that would lower the expectation by too large a share."""
        settings = self._settings
        if settings.fetches_registry and instances > settings.renewal_threshold * (instances + self._surplus):
            self._surplus = 0

    def _roll(self, now: int) -> None:
        if now >= self._minute_ends_at:
            silent_minutes = (now - self._minute_ends_at) // MINUTE
            self._last_minute = 0 if silent_minutes else self._this_minute
            self._this_minute = 0
            self._minute_ends_at += (silent_minutes + 1) * MINUTE
