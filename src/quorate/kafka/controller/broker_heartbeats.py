"""Which brokers are alive, as the leading controller knows it: in its memory, not in the log.

A broker is fenced when no heartbeat has come for ``broker.session.timeout.ms``. Mostly it goes faster: when a process dies, its connections end. A broker that does not come back within
``GRACE`` is taken for dead. Members of the controllers' group notice a silent member too, as after a SIGSTOP or when a cable is cut; that counts after ``SILENCE``.

Fencing is always safe for data: a broker that lives after all leads nothing for a moment, and returns with its next heartbeat. But on a machine with too little CPU all of them might come and
go for ever. So after each broker that was fenced and lived, the others get twice as long to come back, up to eight times ``GRACE``.
"""

from collections.abc import Callable

from quorate.common.environment import MILLISECOND
from quorate.kafka.metadata.image import MetadataImage

GRACE = 200 * MILLISECOND
"""A broker that lives dials again, and sends a heartbeat, within some milliseconds."""
SILENCE = 2_500 * MILLISECOND
"""More than between two heartbeats, so that a broker that can reach this controller is not fenced."""
_GRACE_MAX = 8 * GRACE
_GRACE_RESET_TIME = 60_000 * MILLISECOND
"""After so long without a false alarm, ``GRACE`` holds again."""
NEVER = -1


class BrokerSession:
    """Times are nanoseconds. ``dropped``: the broker's connection ended, and nothing was heard since."""

    __slots__ = ("deadline", "dropped")

    def __init__(self, deadline: int) -> None:
        self.deadline = deadline
        self.dropped = False


class BrokerHeartbeatManager:
    def __init__(self, timeout: int) -> None:
        self._timeout = timeout
        self._sessions: dict[int, BrokerSession] = {}
        self._fenced: set[int] = set()
        """Brokers that were silent."""
        self._grace = GRACE
        self._false_alarm_at = 0

    def begin(self, now: int, image: MetadataImage, missing: Callable[[int], int | None]) -> None:
        """This controller leads from now on. It gives every broker a whole session, for it does not know when the leader before it heard of them; but not to those that are ``missing``
        (``ControllerService``)."""
        self._sessions = {id_: BrokerSession(now + self._timeout) for id_ in image.brokers}
        for id_ in image.brokers:
            grace = missing(id_)
            if grace is not None:
                self.dropped(now, id_, grace)

    def end(self) -> None:
        self._sessions.clear()

    def touch(self, now: int, broker: int, *, new: bool = False) -> None:
        """``new``: by another process than before."""
        if broker in self._fenced:
            self._fenced.discard(broker)
            if not new:
                self._grace, self._false_alarm_at = min(2 * self._grace, _GRACE_MAX), now
        self._sessions[broker] = BrokerSession(now + self._timeout)

    def fenced(self, broker: int) -> None:
        """Because of its silence."""
        self._sessions.pop(broker, None)
        self._fenced.add(broker)

    def dropped(self, now: int, broker: int, grace: int = 0) -> None:
        """``grace``: how long the broker has to come back, if that is longer than usual."""
        if now - self._false_alarm_at >= _GRACE_RESET_TIME:
            self._grace = GRACE
        grace = max(grace, self._grace)
        session = self._sessions.get(broker)
        if session is not None:
            session.dropped = True
            session.deadline = min(session.deadline, now + grace)

    def alive(self, now: int, broker: int) -> bool:
        """Whether the broker's process must be taken to run. Another process may take the number of one that does not."""
        session = self._sessions.get(broker)
        return session is not None and not session.dropped and now < session.deadline

    def find_stale(self, now: int, image: MetadataImage) -> int | None:
        """One broker that has to be fenced."""
        for id_, session in self._sessions.items():
            if session.deadline <= now and id_ in image.brokers and not image.brokers[id_].fenced:
                return id_
        return None

    def deadline(self, image: MetadataImage) -> int:
        """When to look again; NEVER if nothing is to be watched."""
        return min(
            (
                session.deadline
                for id_, session in self._sessions.items()
                if id_ in image.brokers and not image.brokers[id_].fenced
            ),
            default=NEVER,
        )
