"""This sentinel's member of one Paxos group: the core, the agreed value, and the state to save.

The whole state is one line of the configuration file, which is replaced atomically. So every write of the core means
"save the line", and the line holds a snapshot of the chosen entries and only the entries after it.
"""

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.paxos import validation, wire
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consensus.paxos.messages import SID_MAX, Chosen, Kind, Lagging, LeaderChange
from quorate.servers.consensus.paxos.peer import PaxosPeer
from quorate.servers.consensus.paxos.settings import PaxosSettings
from quorate.servers.sentinel.config.agreement_state import COMMAND, AgreementState, Snapshot, check_entries
from quorate.servers.sentinel.timings import ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN

KEPT_ENTRIES = 8
"""The chosen entries that stay in memory for members that lag. They must fit into one request."""


def voter_of(sentinel_id: str, token: int) -> PaxosMember:
    """Return the voter that a sentinel is for as long as it keeps the state with ``token``."""
    return PaxosMember(token % SID_MAX + 1, {"id": sentinel_id, "token": f"{token:016x}"})


def _election_timeout(down_after_ms: int) -> int:
    """Return a timeout with which a silent leader is replaced, within twice that time, before the master is down."""
    return min(max(down_after_ms * MILLISECOND * 2 // 5, ELECTION_TIMEOUT_MIN), ELECTION_TIMEOUT_MAX)


class Replica:
    """Drives one ``PaxosPeer``. The owner saves ``state()`` and sends the bodies that ``drain`` returns."""

    def __init__(self, env: Environment, state: AgreementState, down_after_ms: int) -> None:
        self._env = env
        self._initial = state
        self.group, self.token = state.group, state.token
        self.voter = voter_of(state.owner, state.token)
        snapshot = state.snapshot
        self.version, self.value = snapshot.version, snapshot.value
        timeout = _election_timeout(down_after_ms)
        self.peer = PaxosPeer(
            PaxosSettings(self.voter.sid, (), heartbeat=timeout // 4, election_timeout=timeout, eager=True),
            env.now(),
            env.random,
            promised=state.promised,
            accepted=state.accepted,
            entries=state.entries,
            base=snapshot.last,
            members=snapshot.voters,
        )
        self.log = self.peer.acceptor.log
        self.role = LeaderChange(0, 0, False)
        """The last change of leader."""
        self.deposed = False
        """True if a term of this member has ended. The owner clears it."""
        self.outcomes: list[tuple[int, bool]] = []
        """The number of each chosen proposal, and whether it changed the value. The owner clears it."""
        self._applied = snapshot.last
        self._snapshot_requests: list[int] = []
        self._received_snapshot: Snapshot | None = None

    def retime(self, down_after_ms: int) -> None:
        timeout = _election_timeout(down_after_ms)
        if timeout != self.peer.settings.election_timeout:
            self.peer.retime(timeout // 4, timeout)

    def conflicts(self, voter: PaxosMember) -> bool:
        """Return whether another voter has the number of ``voter``, which is random."""
        return any(other.sid == voter.sid and other != voter for other in self.log.members)

    @property
    def blank(self) -> bool:
        """True if this member has never accepted a value."""
        return not self.version and all(entry.kind != Kind.COMMAND for entry in self.log.after(self._applied))

    def state(self) -> AgreementState:
        """Return the state to save. It is valid directly after ``drain``."""
        acceptor = self.peer.acceptor
        return self._initial._replace(
            snapshot=self._snapshot(),
            promised=acceptor.promised,
            accepted=acceptor.accepted,
            entries=self.log.after(self._applied),
        )

    def _snapshot(self) -> Snapshot:
        return Snapshot(self._applied, self.log.members_of(self._applied), self.version, self.value)

    def receive(self, sid: int, body: bytes) -> None:
        """Handle the body of a packet from member ``sid``. Raises RemoteProtocolError."""
        bounds = validation.Bounds(self._env.wall_ms())
        for kind, data in wire.items(body):
            if kind == wire.SNAPSHOT_REQUEST:
                self._snapshot_requests = [*{*self._snapshot_requests, sid}]
            elif kind == wire.SNAPSHOT_CHUNK:
                snapshot = Snapshot.unpack(data)
                bounds.check_index(snapshot.last)
                self._received_snapshot = snapshot
            else:
                message = wire.unpack(kind, data)
                check_entries(validation.check(message, sid, self.voter.sid, bounds))
                self.peer.receive(sid, message)

    def drain(self) -> tuple[list[tuple[int, bytes]], bool]:
        """Apply the chosen entries. Return the (sid, body) pairs to send, and whether ``state()`` has changed."""
        peer, before = self.peer, self._applied
        bodies: list[tuple[int, bytes]] = []
        written = self._drain_core(bodies)
        snapshot, self._received_snapshot = self._received_snapshot, None
        if snapshot is not None:
            if snapshot.last > self._applied and not (peer.leader is not None and peer.leader.established):
                self._applied, self.version, self.value = snapshot.last, snapshot.version, snapshot.value
                peer.installed(snapshot.last, snapshot.voters)
            else:
                peer.resync()
        # The saved state never has these entries, so trimming needs no write.
        self.log.trim(self._applied - KEPT_ENTRIES)
        if snapshot is not None:
            written |= self._drain_core(bodies)
        for sid in self._snapshot_requests:
            bodies.append((sid, b"".join(wire.pack_item(wire.SNAPSHOT_CHUNK, [self._snapshot().pack()]))))
        self._snapshot_requests.clear()
        return bodies, written or self._applied != before

    def _drain_core(self, bodies: list[tuple[int, bytes]]) -> bool:
        output = self.peer.drain()
        for sid, messages in output.messages.items():
            bodies += [(sid, b"".join(wire.pack(message))) for message in messages]
        for event in output.events:
            if isinstance(event, Chosen):
                self._apply(event)
            elif isinstance(event, LeaderChange):
                self.deposed |= self.role.ready
                self.role = event
            elif isinstance(event, Lagging):
                bodies.append((event.source, b"".join(wire.pack_item(wire.SNAPSHOT_REQUEST, []))))
        return bool(output.writes)

    def _apply(self, chosen: Chosen) -> None:
        for entry in chosen.entries:
            if entry.kind == Kind.COMMAND:
                expected, number = COMMAND.unpack_from(entry.payload)
                self.outcomes.append((number, expected == self.version))
                if expected == self.version:
                    self.version, self.value = expected + 1, entry.payload[COMMAND.size :]
        self._applied += len(chosen.entries)
