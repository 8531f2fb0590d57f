"""The brokers' sessions on the active controller, kept in memory only. Mirrors Kafka's ``BrokerHeartbeatManager``.

A broker is fenced when no heartbeat has arrived for ``broker.session.timeout.ms``. Usually it happens sooner, because
the connections of a dead process close. A broker that does not reconnect within ``RECONNECT_GRACE`` counts as dead.
The members of the quorum also detect a silent member, as after a SIGSTOP or a network partition. Such a broker is
fenced after ``BROKER_SILENCE_MAX``, unless the session timeout differs from its default.

Brokers are fenced in the order in which they fell silent, as in Kafka, because the last in-sync replica is the one that
leads again. A broker that is alive after all loses its leaderships briefly, and returns with its next heartbeat. But on
a machine with too little CPU, all brokers might be fenced and unfenced forever. So each false alarm doubles the grace
period, up to eight times ``RECONNECT_GRACE``.

If all brokers have crashed, a partition waits for the one that leaves its ISR last. Kafka's order is arbitrary. Here,
the brokers that have restarted leave after those that stay silent, so that no partition waits for an absent broker.
"""

from collections.abc import Callable, Iterator

from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.timings import BROKER_SILENCE_MAX, GRACE_RESET_TIME, RECONNECT_GRACE, RECONNECT_GRACE_MAX

NEVER = -1


class BrokerSession:
    """One broker's session.

    ``began`` and ``deadline`` are in nanoseconds. ``dropped`` is true after a disconnect. ``offset`` is the
    metadata offset of the last heartbeat, or -1. ``heard`` is true once this controller has heard from the broker,
    and ``restarted`` once a new process has asked to register.
    """

    def __init__(self, began: int, timeout: int, offset: int = -1, *, heard: bool = False) -> None:
        self.began = began
        self.offset = offset
        self.heard = heard
        self.deadline = began + timeout
        self.dropped = False
        self.restarted = False

    @property
    def is_silent(self) -> bool:
        """Whether neither the registered process nor a new one is known to run."""
        return (self.dropped or not self.heard) and not self.restarted


class BrokerHeartbeatManager:
    """Tracks the session deadline of each broker. ``timeout`` is the session timeout in nanoseconds."""

    def __init__(self, timeout: int) -> None:
        self._timeout = timeout
        self._sessions: dict[int, BrokerSession] = {}
        self._fenced: set[int] = set()
        """The brokers that were fenced because their session expired."""
        self._grace = RECONNECT_GRACE
        self._false_alarm_at = 0

    def begin(self, now: int, image: MetadataImage, missing: Callable[[int], int | None]) -> None:
        """Start the sessions when this controller becomes active.

        Every unfenced broker gets a full session, because its last contact with the previous leader is unknown. The
        exception is a broker for which ``missing`` returns a grace period (see ``QuorumController``). A fenced broker
        gets none, so that its next process can register at once.
        """
        self._sessions = {
            id_: BrokerSession(now, self._timeout) for id_, broker in image.brokers.items() if not broker.fenced
        }
        for id_ in image.brokers:
            grace = missing(id_)
            if grace is not None:
                self.dropped(now, id_, grace)

    def end(self) -> None:
        self._sessions.clear()

    def touch(self, now: int, broker: int, *, new: bool = False, offset: int = -1) -> None:
        """Renew the broker's session. ``new`` is true if the contact comes from a new process."""
        if broker in self._fenced:
            self._fenced.discard(broker)
            if not new:
                self._grace, self._false_alarm_at = min(2 * self._grace, RECONNECT_GRACE_MAX), now
        self._sessions[broker] = BrokerSession(now, self._timeout, offset, heard=True)

    def must_wait(self, broker: int, image: MetadataImage) -> bool:
        """Note that the broker has restarted, and return whether silent brokers must return or be fenced before it."""
        own = self._sessions.get(broker)
        if own is None:
            return False
        own.restarted = True
        silent = [session.deadline for _, session in self._unfenced(image) if session.is_silent]
        own.deadline = max(own.deadline, max(silent, default=0) + 1)
        return bool(silent)

    def progress(self, now: int) -> dict[int, tuple[int, int]]:
        """Return the metadata offset in each live broker's last heartbeat, and that heartbeat's age in nanoseconds."""
        return {
            broker: (session.offset, now - session.began)
            for broker, session in self._sessions.items()
            if session.offset >= 0 and self.alive(now, broker)
        }

    def fenced(self, broker: int) -> None:
        """Record that the broker was fenced because its session expired."""
        self._sessions.pop(broker, None)
        self._fenced.add(broker)

    def dropped(self, now: int, broker: int, grace: int = 0) -> None:
        """Shorten the session after a disconnect. ``grace`` applies if it is longer than the current grace period."""
        if now - self._false_alarm_at >= GRACE_RESET_TIME:
            self._grace = RECONNECT_GRACE
        grace = max(grace, self._grace)
        session = self._sessions.get(broker)
        if session is not None:
            session.dropped = True
            overdue = [
                other.deadline + 1
                for other in self._sessions.values()
                if other.began < min(session.began, now - BROKER_SILENCE_MAX)
            ]
            session.deadline = min(session.deadline, max([now + grace, *overdue]))

    def alive(self, now: int, broker: int) -> bool:
        """Return whether the broker's process counts as running. If not, another process may register with its id."""
        session = self._sessions.get(broker)
        return session is not None and not session.dropped and now < session.deadline

    def find_stale(self, now: int, image: MetadataImage) -> int | None:
        """Return the unfenced broker whose session has expired first, or None."""
        expired = [(session.deadline, id_) for id_, session in self._unfenced(image) if session.deadline <= now]
        return min(expired)[1] if expired else None

    def deadline(self, image: MetadataImage) -> int:
        """Return the time at which the next session of an unfenced broker expires, or NEVER."""
        return min((session.deadline for _, session in self._unfenced(image)), default=NEVER)

    def _unfenced(self, image: MetadataImage) -> Iterator[tuple[int, BrokerSession]]:
        for id_, session in self._sessions.items():
            if id_ in image.brokers and not image.brokers[id_].fenced:
                yield id_, session
