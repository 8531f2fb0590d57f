"""Periodic PING, INFO and hello messages (``sentinelSendPeriodicCommands`` in Redis), and reconnection.

Each link has one timer, set to its next deadline, so a thousand idle masters cost little. A lost connection is reopened
at once. Failed attempts back off to one per ping-period.

Redis Sentinel polls all instances ten times a second. Quorate pings an instance with a short down-after-milliseconds
four times in that period, so it detects a hung server soon after the period ends. A replacement server never enters
SDOWN just because no connection has been attempted yet.
"""

from collections.abc import Callable
from itertools import islice
from typing import Protocol

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.monitor.events import DEBUG
from quorate.servers.sentinel.monitor.failure_detector import SdownDetector, SdownListener
from quorate.servers.sentinel.monitor.instances import (
    MASTER_REBOOT,
    NO_FAILOVER,
    O_DOWN,
    S_DOWN,
    SCRIPT_KILL_SENT,
    Instance,
    InstanceLink,
    RedisReplica,
)
from quorate.servers.sentinel.monitor.links import LOST, PENDING_MAX, Link
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.protocol.resp import Value
from quorate.servers.sentinel.timings import INFO_PERIOD_FAST, PING_PERIOD_MIN, RECONNECT_DELAY_MIN

TIMER_LAG_MAX = 10 * MILLISECOND
"""The lag beyond which a timer may have been delayed together with the replies that it checks for.

It only avoids a false SDOWN, which the failover rules must tolerate anyway.
"""
BATCH_LINKS = 16
"""This many links send their periodic commands at the same instants, which saves wakeups."""
BATCH_SPACING = 7 * MILLISECOND
"""The time between two batches, so that a sentinel with many masters keeps serving its clients."""
OPENS_PER_TURN = 16
"""The number of links that one event loop iteration opens. Their handshakes and first replies then arrive in steps."""


class HeartbeatListener(SdownListener, Protocol):
    """The receiver of the data that arrives on links, and of the SDOWN results."""

    def hello(self, payload: bytes) -> None:
        """Process a hello message."""

    def info(self, instance: Instance, data: bytes, info_sent_at: int) -> None:
        """Process an INFO reply, given the time of its request."""

    def link_changed(self, link: InstanceLink) -> None:
        """Handle the opening or the loss of a connection."""

    def login_failed(self, instance: Instance) -> None:
        """A server has replied NOAUTH to PING."""

    def remove_if_duplicate(self, instance: Instance) -> bool:
        """Handle the first resolution of an instance's host name. Return True if the instance was removed."""


class Heartbeat:
    """The ``LinkOwner`` of all links. It runs their timers and sends their periodic commands."""

    def __init__(self, services: Services, listener: HeartbeatListener) -> None:
        self._env = services.env
        self._config = services.config
        self._parameters = services.parameters
        self._events = services.events
        self._resolver = services.resolver
        self._tilt = services.tilt
        self._sdown = SdownDetector(services.parameters, services.events, services.tilt, listener)
        self._hellos = services.hellos
        self._listener = listener
        self._links_created = 0
        self._opens = 0
        """The number of links opened in this event loop iteration."""
        self._queued: dict[InstanceLink, int] = {}
        """The links that a later iteration opens, in order, each with the time since which it has waited."""

    def new_link(self) -> InstanceLink:
        """Create a link. It connects after ``watch``."""
        link: InstanceLink = Link(self._env, self._config, self._parameters, self._resolver, self)
        link.phase = self._links_created // BATCH_LINKS * BATCH_SPACING
        self._links_created += 1
        return link

    def watch(self, link: InstanceLink, delay: int = 0) -> None:
        """Open the link in ``delay`` nanoseconds."""
        link.retry_at = max(self._env.now() + delay, 1)
        self.arm(link)

    def refresh_now(self, link: InstanceLink) -> None:
        """Connect and request INFO now, regardless of the schedule."""
        now = self._env.now()
        link.failures = 0
        link.info_due = now
        if link.disconnected:
            link.retry_at = now
        self.arm(link)

    def reschedule(self, link: InstanceLink) -> None:
        """Bring the link's deadlines forward after a period has changed."""
        now = self._env.now()
        link.ping_due = min(link.ping_due, now + self._ping_period(link))
        link.hello_due = min(link.hello_due, now + self._parameters.publish_period * MILLISECOND)
        if not link.users[0].is_sentinel:
            link.info_due = min(link.info_due, now + self._info_period(link.users[0]) * MILLISECOND)
        self.arm(link)

    # ---- LinkOwner

    def opened(self, link: InstanceLink) -> None:
        now = self._env.now()
        link.ping_due = link.info_due = now
        if not link.hello_due:
            link.hello_due = now
        self._send(link, now)
        if link.users[0].is_sentinel:
            link.send(lambda reply: self._detect_quorate(link, reply), "INFO", "server")
        self._listener.link_changed(link)
        self.arm(link)

    def _detect_quorate(self, link: InstanceLink, reply: Value) -> None:
        if reply is not LOST:
            link.is_quorate = isinstance(reply, bytes) and b"\r\nquorate_version:" in reply

    def lost(self, link: InstanceLink, reason: str) -> None:
        now = self._env.now()
        delay = 0
        if link.failures:
            maximum = self._parameters.ping_period * MILLISECOND
            delay = min(RECONNECT_DELAY_MIN << min(link.failures - 1, 10), maximum)
            delay = int(delay * (0.8 + 0.4 * self._env.random.random()))
        link.retry_at = now + delay
        if link.failures <= 1:
            event = "-pubsub-link-reconnection" if link.usable else "-cmd-link-reconnection"
            self._events.emit_for(DEBUG, event, link.users[0], f" #{reason}")
        self._listener.link_changed(link)
        self.arm(link)

    def hello_received(self, link: InstanceLink, payload: bytes) -> None:
        if link.users[0].carries_hellos:
            self._listener.hello(payload)

    def remove_if_duplicate(self, instance: Instance) -> bool:
        return self._listener.remove_if_duplicate(instance)

    # ---- Timer

    def arm(self, link: InstanceLink) -> None:
        """Set the link's timer to its next deadline."""
        if link.ended:
            return
        now = self._env.now()
        due = self._sdown.deadline(link, now)
        if link.retry_at:
            due = min(due, link.retry_at) if due else link.retry_at
        if link.usable:
            regular = min(link.ping_due, link.hello_due)
            if not link.users[0].is_sentinel:
                regular = min(regular, link.info_due)
            due = min(due, regular) if due else regular
        if not due:
            return
        due = max(due, now)
        if link.timer is not None:
            if link.timer_at <= due:
                return  # The earlier timer re-arms the link when it fires.
            link.timer.cancel()
        link.timer_at = due
        link.timer = self._env.call_at(due, lambda: self._fire(link))

    def _fire(self, link: InstanceLink) -> None:
        link.timer = None
        if link.ended:
            return
        self._tilt.beat()
        now = self._env.now()
        if link.retry_at and now >= link.retry_at:
            link.retry_at = 0
            if self._opens < OPENS_PER_TURN:
                self._open(link)
            else:
                self._queued.setdefault(link, now)
        if link.usable:
            self._send(link, now)
        elif link in self._queued:
            link.check_deferred = False
            return  # The link is checked for SDOWN once it has been opened.
        if now - link.timer_at > TIMER_LAG_MAX and not link.check_deferred:
            # Read the replies that arrived during the delay before checking for SDOWN.
            link.check_deferred = True
            link.timer_at = now + MILLISECOND
            link.timer = self._env.call_at(link.timer_at, lambda: self._fire(link))
            return
        link.check_deferred = False
        self._sdown.check(link, now)
        self.arm(link)

    def _open(self, link: InstanceLink) -> None:
        if not self._opens:
            self._env.call_soon(self._open_queued)
        self._opens += 1
        link.open()

    def _open_queued(self) -> None:
        self._opens = 0
        now = self._env.now()
        for link in list(islice(self._queued, OPENS_PER_TURN)):
            waited = now - self._queued.pop(link)
            if link.ping_since and not link.usable and not link.suspected and link.failures <= 1:
                # The wait is not downtime, unless earlier attempts have failed.
                link.ping_since = min(link.ping_since + waited, now)
            self._open(link)
            self.arm(link)

    # ---- Commands

    def _send(self, link: InstanceLink, now: int) -> None:
        """Send all commands that are due, in one write."""
        has_capacity = link.pending < PENDING_MAX * len(link.users)
        link.hold()
        if now >= link.ping_due:
            link.ping_due = self._env.next_period(self._ping_period(link), link.phase)
            if has_capacity:
                self._ping(link, now)
        if not link.users[0].is_sentinel and now >= link.info_due:
            link.info_due = now + self._info_period(link.users[0]) * MILLISECOND
            if has_capacity:
                self.request_info(link.users[0])
        if now >= link.hello_due:
            link.hello_due = self._env.next_period(self._parameters.publish_period * MILLISECOND, link.phase)
            if has_capacity:
                for user in link.users:
                    self._hellos.send(user)
        link.flush()

    def _ping_period(self, link: InstanceLink) -> int:
        shortest = min([user.down_after_ms for user in link.users]) * MILLISECOND // 4
        return min(max(shortest, PING_PERIOD_MIN), self._parameters.ping_period * MILLISECOND)

    def _info_period(self, instance: Instance) -> int:
        period = self._parameters.info_period
        if isinstance(instance, RedisReplica) and (
            instance.master.flags & (S_DOWN | O_DOWN)
            or instance.master.failover_state != NO_FAILOVER
            or instance.report.link_down_ms
        ):
            return min(period, INFO_PERIOD_FAST // MILLISECOND)
        return period

    def _ping(self, link: InstanceLink, now: int) -> None:
        if link.send(lambda reply: self._pong(link, reply), "PING") and not link.ping_since:
            link.ping_since = now

    def _pong(self, link: InstanceLink, reply: Value) -> None:
        if reply is LOST or link.ended:
            return
        now = self._env.now()
        link.last_pong_at = now
        if not isinstance(reply, str):
            return
        user = link.users[0]
        if reply.startswith(("PONG", "LOADING", "MASTERDOWN")):
            link.ping_succeeded()
            if user.flags & MASTER_REBOOT and reply.startswith("PONG"):
                user.flags &= ~MASTER_REBOOT
            if link.suspected:
                self._sdown.check(link, now)
        elif reply.startswith("NOAUTH") and not user.is_sentinel:
            self._listener.login_failed(user)
        elif reply.startswith("BUSY") and user.flags & S_DOWN and not user.flags & SCRIPT_KILL_SENT:
            # A Lua script is blocking the server. Try once to kill it.
            link.send(None, "SCRIPT", "KILL")
            user.flags |= SCRIPT_KILL_SENT

    def request_info(self, instance: Instance, done: Callable[[bool], None] | None = None) -> bool:
        """Send INFO now.

        Args:
            instance: The server.
            done: Called with True after the reply is processed, or with False if there is no reply.

        Returns:
            False if the request could not be sent.
        """
        link, info_sent_at = instance.link, self._env.now()

        def on_reply(reply: Value) -> None:
            received = isinstance(reply, bytes) and not link.ended
            if isinstance(reply, bytes) and received:
                # After a switch, the link belongs to another record of the same server.
                self._listener.info(link.users[0], reply, info_sent_at)
            elif isinstance(reply, str) and reply.startswith("BUSY"):
                self.request_info_in(instance, INFO_PERIOD_FAST)
            if done is not None:
                done(received)

        return link.send(on_reply, "INFO")

    def request_info_in(self, instance: Instance, delay: int) -> None:
        """Send the next INFO after at most ``delay``."""
        due = self._env.now() + delay
        if due < instance.link.info_due:
            instance.link.info_due = due
            self.arm(instance.link)
