"""Whether a failover of a strict master is possible now.

Only the leader can tell, because only it has checked and claimed the servers. Each sentinel attaches a note to its
packets for the other voters. The leader's note is its finding, which the others repeat. Their notes say whether they
can take part in a failover, and which servers they cannot reach (``reachability``).
"""

from collections.abc import Callable

from quorate.common.time_units import SECOND
from quorate.servers.sentinel.monitor import health
from quorate.servers.sentinel.monitor.agreement.channel import Status
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.agreement.voters import NOT_MONITORING
from quorate.servers.sentinel.monitor.instances import O_DOWN, S_DOWN, Master
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.strict import reachability
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet
from quorate.servers.sentinel.monitor.strict.servers import Servers
from quorate.servers.sentinel.monitor.strict.succession import NoSuccessor, Successor
from quorate.servers.sentinel.protocol.master_health import Blocker

POSSIBLE = b"possible"
"""The note of a leader that has found no blocker. An empty note is not enough: a new leader starts with one."""
PROBLEM_LIFETIME = 3 * SECOND
"""The time for which a reported problem counts as current. The leader repeats a lasting one about once a second."""

SetCheck = Callable[[], Blocker | None]
"""The leader's check of the in-sync set."""


def set_blocker(view: InSyncSet, servers: Servers, successor: Successor | NoSuccessor) -> Blocker | None:
    """Check the in-sync set. ``successor`` is what a failover would choose."""
    if view.master is None:
        return Blocker(health.NO_SET, "there is no in-sync set")
    record, session = servers.record(view.master), servers.at(view.master.host, view.master.port)
    gone = servers.restarted(view.master) or (record is not None and bool(record.flags & S_DOWN))
    if not gone and session is not None and session.refused and servers.of(view.master) is None:
        return Blocker(health.UNUSABLE_MASTER, "the leader has no control of the master")
    if isinstance(successor, Successor):
        replicas = [one for member in view.replicas if (one := servers.replica(member))]
        if replicas and all(map(servers.stalled, replicas)):
            return Blocker(health.NO_REPLICATION, "no replica receives the master's writes, so none can be confirmed")
        return None
    if gone:
        return Blocker(health.NO_REPLICA, f"the master is lost, and {successor.reason}; {successor.advice}")
    return Blocker(health.NO_REPLICA, successor.reason if view.replicas else "the in-sync set has no replica")


def _has_blocker(status: Status) -> bool:
    """Return whether a follower's note says that it cannot take part in a failover."""
    return bool(status.note) and not status.flags and not status.note.startswith(reachability.DOWN)


class Findings:
    """Combines this sentinel's findings with those of the other voters."""

    def __init__(self, master: Master, services: Services) -> None:
        self._master = master
        self._services = services
        self._env = services.env
        self._problems: dict[str, int] = {}
        """The time of the last report of each problem."""
        self.proposed_at = 0
        """The time since which the leader has waited for a commit, or 0."""

    def reported(self, problem: str) -> None:
        """Remember a problem with a server, which may explain a blocker."""
        self._problems = {text: self._problems[text] for text in self._current_problems()}
        self._problems[problem] = self._env.now()

    def _current_problems(self) -> list[str]:
        return [text for text, at in self._problems.items() if self._env.now() - at < PROBLEM_LIFETIME]

    def blocker(self, agreement: Agreement, check: SetCheck | None) -> Blocker | None:
        """Return the leader's finding. ``check`` is None unless this sentinel is the leader."""
        if check is not None:
            return self._sentinel_blocker(agreement) or self._server_blocker(check)
        if not agreement.leader:
            return Blocker(health.NO_LEADER, f"the voters have no leader: {agreement.problem()}")
        channel = agreement.channels.get(agreement.leader)
        note = b"" if channel is None else channel.status.note
        if not note:
            return Blocker(health.NO_LEADER, "the new leader has not checked the servers yet")
        if note == POSSIBLE:
            # A quorum that is a minority does not overrule the leader, which then has no finding.
            return health.overdue_blocker(self._master, self._env.now()) if self._master.flags & O_DOWN else None
        cause, _, reason = note.decode("utf-8", "replace").partition(" ")
        return Blocker(cause, reason)

    def note(self, agreement: Agreement, check: SetCheck | None, down: list[str]) -> bytes:
        """Return the note for the other voters. ``down`` has the run ids of the members that are down here."""
        found = self.blocker(agreement, check) if check else health.process_blocker(self._services, "a voter")
        if found is None:
            return POSSIBLE if check else reachability.note(agreement, down)
        return " ".join(found).encode("utf-8", "replace")

    def _sentinel_blocker(self, agreement: Agreement) -> Blocker | None:
        master = self._master
        if blocker := health.quorum_blocker(master) or health.process_blocker(self._services, "the leader"):
            return blocker
        unable = [
            f"sentinel {sentinel.address} {NOT_MONITORING if channel.error else 'is in TILT mode or cannot save'}"
            for sentinel in master.sentinels.values()
            if (channel := agreement.channels.get(sentinel.runid)) is not None and not sentinel.flags & S_DOWN
            if channel.error == NOT_MONITORING or _has_blocker(channel.status)
        ]
        able = health.usable_sentinels(master) - len(unable)
        if able < master.config.quorum or 2 * able <= len(master.sentinels) + 1:
            return Blocker(health.NO_QUORUM, f"too few sentinels can take part: {'; '.join(unable)}")
        if self.proposed_at and self._env.now() - self.proposed_at > health.DELAY_MAX:
            return Blocker(health.STORAGE, "the voters do not commit the leader's proposal; check their disks")
        return None

    def _server_blocker(self, check: SetCheck) -> Blocker | None:
        blocker = check()
        if blocker is None:
            return health.overdue_blocker(self._master, self._env.now())
        # The report of an aborted failover repeats the reason.
        details = [text for text in self._current_problems() if not text.startswith("the master is not replaced")]
        return blocker._replace(reason=f"{blocker.reason} ({min(details)})") if details else blocker
