"""Who is down: by what this sentinel sees (``s_down``), and by what enough sentinels say (``o_down``, masters only).

An instance is subjectively down when

1. its oldest PING is unanswered for down-after-milliseconds; the time since the connection broke counts as well;
2. or it should be a master, but has reported to be a replica for down-after-milliseconds and two INFO periods more;
3. or it is a master that started anew, and still loads its data after master-reboot-down-after-period.

A master whose host name has never been resolved, because look-ups fail, has not been tried. Rule 1 applies to it only
while a replica reports that its own link to the master is down.

A master is objectively down while this sentinel and others, ``quorum`` in all, take it for down. That is a weak agreement: the answers of the others are up
to five ask-periods old. The vote that follows is what makes a failover safe.

The original looks ten times a second; here a timer fires at the moment in which a rule begins to hold, and an answer is judged when it comes.
"""

from typing import Protocol

from quorate.common.environment import MILLISECOND
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.monitor.events import WARNING, Events
from quorate.sentinel.monitor.instances import (
    MASTER_REBOOT,
    S_DOWN,
    SCRIPT_KILL_SENT,
    SENTINEL,
    SLAVE,
    Instance,
    InstanceLink,
    Master,
)
from quorate.sentinel.monitor.tilt import Tilt

HELLOS_MISSED = 3
"""A subscription that has heard nothing for so many publish-periods, not even our own hellos, is replaced."""


class SdownListener(Protocol):
    """The receiver of SDOWN results for masters."""

    def master_sdown(self, master: Master) -> None:
        """The master has just entered SDOWN."""

    def master_checked(self, master: Master) -> None:
        """The SDOWN flag of the master is up to date, whether or not it changed."""


class SdownDetector:
    def __init__(self, parameters: DebugParameters, events: Events, tilt: Tilt, listener: SdownListener) -> None:
        self._parameters = parameters
        self._events = events
        self._tilt = tilt
        self._listener = listener

    def deadline(self, link: InstanceLink, now: int) -> int:
        """The next instant at which one of the rules may begin to hold; 0 if none is in sight."""
        earliest = 0
        for user in link.users:
            if user.flags & S_DOWN:
                continue
            for since, limit in self._sdown_conditions(user):
                if since and (not earliest or since + limit < earliest):
                    earliest = since + limit
        tilt = self._tilt
        if earliest and tilt.active:
            # nothing is judged before that
            earliest = max(earliest, tilt.at + self._parameters.tilt_period * MILLISECOND)
        return earliest

    def check(self, link: InstanceLink, now: int) -> None:
        """Judge everything that uses ``link``."""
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
        """Since when each rule counts (0: it does not apply), and for how long it must."""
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
        """Close connections that look open but have carried nothing for too long; new ones follow at once."""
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
            link.users[0].kind != SENTINEL
            and now - link.last_message_at > HELLOS_MISSED * parameters.publish_period * MILLISECOND
            and link.subscription_age_ms() > parameters.min_link_reconnect_period
        ):
            link.drop_subscription()


def _replicas_lost(master: Master) -> bool:
    """Whether a reachable replica has lost its link to the master, and none still has one."""
    reachable = [replica for replica in master.replicas.values() if replica.link.usable]
    return any(each.master_link_down_ms > 0 for each in reachable) and not any(
        each.master_link_up for each in reachable
    )
