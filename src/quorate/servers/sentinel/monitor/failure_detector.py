"""SDOWN (subjectively down) detection, as in Redis's ``sentinelCheckSubjectivelyDown``. ``objective_down`` has ODOWN.

An instance is in SDOWN if one of these conditions holds:

1. Its oldest PING has had no valid reply for down-after-milliseconds. Time without a connection also counts.
2. It should be a master, but has reported the replica role for down-after-milliseconds plus two INFO periods.
3. It is a master that rebooted, and is still loading its data after master-reboot-down-after-period.

If all lookups of a master's host name have failed, the master has never been contacted. Condition 1 then applies only
while a replica reports that its own link to the master is down.

Redis Sentinel checks ten times a second. Here, a timer fires exactly when a condition starts to hold, and each reply is
evaluated on arrival.
"""

from typing import Protocol

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.monitor.events import WARNING, Events
from quorate.servers.sentinel.monitor.instances import (
    MASTER_REBOOT,
    S_DOWN,
    SCRIPT_KILL_SENT,
    SLAVE,
    Instance,
    InstanceLink,
    Master,
)
from quorate.servers.sentinel.monitor.tilt import Tilt

HELLOS_MISSED = 3
"""The publish-periods without any message, not even our own hellos, after which a subscription is reconnected."""


class SdownListener(Protocol):
    """The receiver of SDOWN results for masters."""

    def master_sdown(self, master: Master) -> None:
        """The master has just entered SDOWN."""

    def master_checked(self, master: Master) -> None:
        """The SDOWN flag of the master is up to date, whether or not it changed."""


class SdownDetector:
    """Sets and clears the SDOWN flag of the instances that use a link."""

    def __init__(self, parameters: DebugParameters, events: Events, tilt: Tilt, listener: SdownListener) -> None:
        self._parameters = parameters
        self._events = events
        self._tilt = tilt
        self._listener = listener

    def deadline(self, link: InstanceLink, now: int) -> int:
        """Return the next time at which an SDOWN condition can start to hold, or 0 if there is none."""
        earliest = 0
        for user in link.users:
            if user.flags & S_DOWN:
                continue
            for since, limit in self._sdown_conditions(user):
                if since and (not earliest or since + limit < earliest):
                    earliest = since + limit
        tilt = self._tilt
        if earliest and tilt.active:
            # No check runs before TILT mode ends.
            earliest = max(earliest, tilt.at + self._parameters.tilt_period * MILLISECOND)
        return earliest

    def check(self, link: InstanceLink, now: int) -> None:
        """Update the SDOWN flag of every instance that uses ``link``."""
        self._replace_silent(link, now)
        if self._tilt.active:
            return
        suspected = False
        for user in list(link.users):
            down = any(since and now >= since + limit for since, limit in self._sdown_conditions(user))
            suspected |= down
            if down and not user.flags & S_DOWN:
                user.flags |= S_DOWN
                user.s_down_at = now
                self._events.emit_for(WARNING, "+sdown", user)
                if isinstance(user, Master):
                    self._listener.master_sdown(user)
            elif not down and user.flags & S_DOWN:
                user.flags &= ~(S_DOWN | SCRIPT_KILL_SENT)
                self._events.emit_for(WARNING, "-sdown", user)
            if isinstance(user, Master):
                self._listener.master_checked(user)
        link.suspected = suspected

    def _sdown_conditions(self, instance: Instance) -> list[tuple[int, int]]:
        """Return the start time (0 if it does not apply) and the required duration of each condition."""
        limit = instance.down_after_ms * MILLISECOND
        reasons = [(instance.link.ping_since, limit)]
        if isinstance(instance, Master):
            if instance.link.unresolved and not _replicas_lost(instance):
                return []
            if instance.role_reported == SLAVE:
                timeout = 2 * self._parameters.info_period * MILLISECOND
                reasons.append((instance.role_reported_at, limit + timeout))
            if instance.flags & MASTER_REBOOT:
                reasons.append((instance.reboot_at, instance.config.reboot_down_after_ms * MILLISECOND))
        return reasons

    def _replace_silent(self, link: InstanceLink, now: int) -> None:
        """Close connections that appear open but have been silent for too long. They are reopened at once."""
        parameters = self._parameters
        half = link.users[0].down_after_ms * MILLISECOND // 2
        if (
            link.ping_since
            and now - link.ping_since > half
            and now - link.last_pong_at > half
            and link.commands_age_ms() > parameters.min_link_reconnect_period
        ):
            link.drop_commands()
        if (
            not link.users[0].is_sentinel
            and now - link.last_message_at > HELLOS_MISSED * parameters.publish_period * MILLISECOND
            and link.subscription_age_ms() > parameters.min_link_reconnect_period
        ):
            link.drop_subscription()


def _replicas_lost(master: Master) -> bool:
    """Return whether a reachable replica has lost its link to the master, and none still has one."""
    reachable = [replica for replica in master.replicas.values() if replica.link.usable]
    lost = any(each.report.link_down_ms > 0 for each in reachable)
    return lost and not any(each.replica_report.link_up for each in reachable)
