"""The agreement of one strict master: a value with a version, and a leader that alone proposes the next value."""

from collections.abc import Callable
from logging import getLogger
from typing import Protocol

from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError, StorageError, UsageError
from quorate.servers.sentinel.config.agreement_state import COMMAND, VALUE_MAX, AgreementState, Snapshot
from quorate.servers.sentinel.monitor.agreement.channel import ESTABLISHED, LEADS, NOTE_MAX, Channel, Status, random_id
from quorate.servers.sentinel.monitor.agreement.replica import Replica, voter_of
from quorate.servers.sentinel.monitor.agreement.voters import VoterRules
from quorate.servers.sentinel.monitor.instances import S_DOWN, Master
from quorate.servers.sentinel.monitor.services import Services

__all__ = ["VALUE_MAX", "Agreement", "AgreementListener"]

log = getLogger(__name__)

PROPOSALS_MAX = 4
"""The limit on proposals in progress. Their entries must fit into one request."""
REPORT_AFTER = 10 * SECOND
"""The time without a leader after which the reason is logged."""


class AgreementListener(Protocol):
    """The user of an agreement. It is never called from within one of its own calls."""

    def value_changed(self) -> None:
        """Handle a change of ``version``, ``value`` or ``group``. Versions can be skipped."""

    def leader_changed(self) -> None:
        """Handle a change of ``leading`` or ``leader``. Between two terms, ``leading`` is False once."""

    def note(self) -> bytes:
        """Return the text for ``Channel.status`` at the other sentinels."""


class Transport(Protocol):
    """The services that the agreements of all masters share."""

    def send(self, agreement: Agreement, sentinel_id: str, packet: bytes) -> None:
        """Queue a packet."""

    def tick_at(self, deadline: int, agreement: Agreement) -> None:
        """Call ``agreement.tick(deadline)`` at that time."""


class Agreement:
    """This sentinel's part in the agreement of one master."""

    def __init__(self, master: Master, listener: AgreementListener, services: Services, transport: Transport) -> None:
        """Resume from the state in the master's configuration."""
        self.master = master
        self._listener = listener
        self._my_id = my_id = services.config.my_id
        self._env = env = services.env
        self._persistence = services.persistence
        self._send = transport.send
        self._tick_at = transport.tick_at
        self.channels: dict[str, Channel] = {}
        """The channels by sentinel id."""
        self._rules = VoterRules(master, my_id, env, services.parameters, self.channels)
        self.replica: Replica | None = None
        """The member of the group, or None while this sentinel is in no group."""
        self.group = ""
        """The id of the group (16 hex digits), or an empty string."""
        self.version = 0
        """The number of values that the group has committed, as far as this sentinel knows."""
        self.value = b""
        self.leading = False
        """True if this sentinel may propose. It then knows every value that earlier leaders committed."""
        self.leader = ""
        """The id of the leader, or an empty string."""
        self._status = Status()
        self._proposals: dict[int, Callable[[bool], None]] = {}
        self._leader_seen_at = env.now()
        self._reported: str | None = None
        self._deadline: int | None = None
        self._drain_scheduled = self._review_due = self._save_failed = self._closed = False
        state = master.config.agreement
        if state is not None and state.owner != my_id:
            log.warning("ignoring `sentinel agreement %s`: sentinel %s saved it", master.name, state.owner)
            state = None
        self._become(state)
        self._publish_value()

    # ---- Calls of the listener

    def propose(self, expected_version: int, value: bytes, done: Callable[[bool], None]) -> None:
        """Replace the value if its version is ``expected_version``.

        Args:
            expected_version: The version to replace.
            value: The new value.
            done: Called later with True once the value is committed. It gets False if this sentinel is not the leader,
                the version differs, or the term ends first. In the last case, the value may still be committed.

        Raises:
            UsageError: The value is longer than ``VALUE_MAX``.
        """
        if len(value) > VALUE_MAX:
            raise UsageError(f"the state of {self.master.name} takes {len(value)} bytes, expected at most {VALUE_MAX}")
        replica = self.replica
        if (
            replica is None
            or not (self.leading and replica.peer.leading)
            or expected_version != self.version
            or len(self._proposals) >= PROPOSALS_MAX
        ):
            self._env.call_soon(lambda: None if self._closed else done(False))
            return
        number = random_id(self._env)
        self._proposals[number] = done
        replica.peer.propose(COMMAND.pack(expected_version, number) + value)
        self._touch()

    def hand_over(self, sentinel_id: str = "") -> bool:
        """Pass the leadership to a connected voter: the given one, or else the one that has not led for the longest.

        Every voter thus gets a turn, even if only some of them have links to each other. Return False if there is none.
        """
        replica = self.replica
        if replica is None or not replica.peer.leading:
            return False
        down = [runid for runid, sentinel in self.master.sentinels.items() if sentinel.flags & S_DOWN]
        ranks = [
            (channel.peer_id in down, channel.led_at, channel.sid)
            for channel in self.channels.values()
            if channel.sid in replica.log.sids and sentinel_id in ("", channel.peer_id)
        ]
        if not ranks:
            return False
        replica.peer.tick(self._env.now())
        self._touch()
        if replica.peer.leading:
            replica.peer.hand_over(min(ranks)[-1])
        return True

    def problem(self) -> str | None:
        """Return the reason why there is no leader, or None if there is one."""
        if self.leader:
            return None
        reason = (
            "this sentinel cannot save its state" if self._save_failed else self._rules.why_leaderless(self.replica)
        )
        return "; ".join([reason, *self.peer_errors()])

    def peer_errors(self) -> list[str]:
        """Describe each known sentinel that does not take part."""
        rivals = [
            f"{self._name(channel)} leads another group, {channel.status.group:016x}"
            for channel in self.channels.values()
            if channel.status.flags & ESTABLISHED and channel.status.group != self._status.group
        ]
        return [f"{self._name(one)} {one.error}" for one in self.channels.values() if one.error] + rivals

    def _name(self, channel: Channel) -> str:
        known = self.master.sentinels.get(channel.peer_id)
        return f"sentinel {channel.peer_id if known is None else known.address}"

    # ---- Lifecycle

    def found(self) -> None:
        """Give up any state, and found a group without a value, in which this sentinel is the only voter."""
        token = random_id(self._env)
        snapshot = Snapshot(0, (voter_of(self._my_id, token),))
        state = AgreementState(self._my_id, random_id(self._env), token, snapshot)
        log.info("founding group %016x for %s", state.group, self.master.name)
        self._become(state)

    def close(self) -> None:
        """Stop. The listener and the callbacks of proposals are not called any more."""
        self._closed = True
        self.leading, self.leader = False, ""
        self._deadline = None

    def _become(self, state: AgreementState | None) -> None:
        """Replace the member, and end all sessions, because they belong to the old one."""
        if (old := self.replica) is not None and old.version:
            # The file holds one state for each master, so the log keeps the one that is given up.
            value = old.value.decode("ascii", "backslashreplace")
            log.warning("leaving group %016x of %s, whose last agreed state was %s", old.group, self.master.name, value)
        if state != self.master.config.agreement:
            self.master.config.agreement = state
            self._persistence.changed()
        for channel in self.channels.values():
            channel.reset()
            channel.sid = 0
        self.replica = None if state is None else Replica(self._env, state, self.master.config.down_after_ms)
        if self.replica is not None:
            self.replica.deposed = True
        self._status = Status() if state is None else Status(state.group, state.token)
        self._leader_seen_at = self._env.now()
        self._save_failed &= state is None
        self._touch(review=True)
        self.poll()

    def poll(self) -> None:
        """Follow the known sentinels and the settings, open missing sessions, and retry a failed save."""
        known = self.master.sentinels
        for sentinel_id in [one for one in self.channels if one not in known]:
            self.disconnect(sentinel_id)
            del self.channels[sentinel_id]
        for sentinel_id in known:
            self.greet(sentinel_id)
        replica = self.replica
        if replica is not None:
            replica.retime(self.master.config.down_after_ms)
            if self._save_failed:
                self._await_save(replica)
        if replica is None or not self.leader or (self.leading and not self._voters_complete(replica)):
            self._touch(review=True)
        else:
            self._leader_seen_at = self._env.now()
        self._report()

    def update_note(self) -> None:
        self._set_status(self._status._replace(note=self._listener.note()[:NOTE_MAX]))

    def _set_status(self, status: Status) -> None:
        """Send a changed status at once, because followers exchange no heartbeats."""
        if status != self._status:
            self._status = status
            for channel in self.channels.values():
                if channel.open:
                    self._send(self, channel.peer_id, channel.pack(status))

    def _voters_complete(self, replica: Replica) -> bool:
        """Return whether the voters are exactly this member and those that are connected to it."""
        return {replica.voter.sid, *[one.sid for one in self.channels.values() if one.sid]} == {*replica.log.sids}

    def _report(self) -> None:
        """Log a lasting lack of a leader, or the sentinels that do not take part, whenever the reasons change."""
        report = None
        if not self.leader and self._env.now() - self._leader_seen_at >= REPORT_AFTER:
            report = f"has no leader and cannot fail over: {self.problem()}"
        elif errors := self.peer_errors():
            report = f"lacks voters: {'; '.join(errors)}"
        if report and report != self._reported:
            log.warning("strict master %s %s", self.master.name, report)
        self._reported = report

    # ---- Channels

    def _channel(self, sentinel_id: str) -> Channel:
        channel = self.channels.get(sentinel_id)
        if channel is None:
            channel = self.channels[sentinel_id] = Channel(self._env, sentinel_id)
        return channel

    def greet(self, sentinel_id: str) -> None:
        """Try to open a session with a known sentinel, unless there is one."""
        channel = self._channel(sentinel_id)
        if not channel.open and self.master.sentinels[sentinel_id].link.usable:
            self._send(self, sentinel_id, channel.pack(self._status))

    def disconnect(self, sentinel_id: str, error: str | None = None) -> None:
        """End the session with a sentinel, because packets were lost, or were refused for the given reason."""
        channel = self.channels.get(sentinel_id)
        if channel is None or self._closed:
            return
        if channel.open:
            channel.reset()
            self._attach(channel)
        channel.error = error or channel.error

    def receive(self, sentinel_id: str, packet: bytes) -> None:
        """Handle a packet from a known sentinel. Raises RemoteProtocolError."""
        channel = self._channel(sentinel_id)
        before = channel.open, channel.status
        body = channel.receive(packet)  # A packet without a header belongs to no session, and so ends none.
        try:
            if (channel.open, channel.status) != before:
                self._attach(channel)
            if not (channel.open and before[0]):
                self._send(self, sentinel_id, channel.pack(self._status))
            if body and channel.sid and self.replica is not None:
                self._touch()
                self.replica.peer.tick(self._env.now())
                self.replica.receive(channel.sid, body)
        except RemoteProtocolError:
            self.disconnect(sentinel_id)
            raise

    def _attach(self, channel: Channel) -> None:
        """Connect the core to the peer if it is another member of this group, and disconnect it otherwise."""
        self._touch(review=True)
        replica = self.replica
        if replica is None:
            return
        replica.peer.tick(self._env.now())
        voter = voter_of(channel.peer_id, channel.status.token)
        member = channel.status.group == replica.group and not replica.conflicts(voter)
        if channel.sid and not member:
            replica.peer.disconnected(channel.sid)
            channel.sid = 0
        elif member and not channel.sid and voter.sid != replica.voter.sid and not replica.peer.reaches(voter.sid):
            channel.sid = voter.sid
            replica.peer.outbox.forget(voter.sid)  # These messages predate the session.
            replica.peer.connected(voter.sid)

    # ---- Driving the core

    def _touch(self, review: bool = False) -> None:
        """Schedule a drain. With ``review``, it also applies the rules for voters."""
        self._review_due |= review
        if not self._drain_scheduled:
            self._drain_scheduled = True
            self._env.call_soon(self._drain)

    def _drain(self) -> None:
        self._drain_scheduled = False
        if self._closed:
            return
        replica = self.replica
        if replica is not None:
            self._drain_replica(replica)
        if self._review_due or (replica is not None and replica.role.ready and not self.leading):
            self._review_due = False
            self._review()
            self._notify()
        elif replica is not None and replica.peer.learners and self._rules.reconfigure(replica):
            self._touch()

    def _drain_replica(self, replica: Replica) -> None:
        role, peer = replica.role, replica.peer
        bodies, changed = replica.drain()
        self._review_due |= changed or replica.role is not role
        if changed:
            if replica.conflicts(replica.voter):
                return  # The review gives up this state.
            for channel in self.channels.values():
                if channel.sid and replica.conflicts(voter_of(channel.peer_id, channel.status.token)):
                    self.disconnect(channel.peer_id)
            self.master.config.agreement = replica.state()
            self._persistence.changed()
        for sid, body in bodies:
            for channel in self.channels.values():
                if channel.sid == sid:
                    self._send(self, channel.peer_id, channel.pack(self._status, body))
        if changed and peer.outbox.issued > peer.outbox.durable:
            self._await_save(replica)
        deadline = peer.deadline()
        if self._deadline is None or deadline < self._deadline:
            self._deadline = deadline
            self._tick_at(deadline, self)

    def tick(self, deadline: int) -> None:
        """Handle the end of a timer, unless another one has replaced it."""
        if deadline == self._deadline:
            self._deadline = None
            if self.replica is not None:
                self.replica.peer.tick(self._env.now())
                self._drain()

    def _await_save(self, replica: Replica) -> None:
        """Tell the core once the state of the last drain is on disk. Until then, it holds back its responses."""
        peer = replica.peer
        token = peer.outbox.issued - len(peer.acceptor.writes)

        def saved(error: StorageError | None) -> None:
            if replica is self.replica and not self._closed:
                self._save_failed = error is not None
                if error is None and token > peer.outbox.durable:
                    peer.tick(self._env.now())
                    peer.persisted(token)
                    self._touch()

        self._persistence.when_durable(saved)

    def _review(self) -> None:
        replica, rules, now = self.replica, self._rules, self._env.now()
        if replica is not None and replica.role.leader:
            self._leader_seen_at = now
        leaderless = now - self._leader_seen_at
        if group := rules.group_to_join(replica, leaderless):
            log.info("joining group %016x of %s", group, self.master.name)
            self._become(AgreementState(self._my_id, group, random_id(self._env), Snapshot(0, ())))
        elif replica is None:
            if rules.may_found():
                self.found()
        elif rules.is_stranded(replica, leaderless, self._save_failed):
            self._become(None)
        elif rules.reconfigure(replica):
            self._touch()

    # ---- Results

    def _publish_value(self) -> bool:
        """Update ``group``, ``version`` and ``value``. Return whether they changed."""
        replica, before = self.replica, (self.group, self.version)
        self.group, self.version, self.value = (
            ("", 0, b"") if replica is None else (f"{replica.group:016x}", replica.version, replica.value)
        )
        return (self.group, self.version) != before

    def _notify(self) -> None:
        """Update the public attributes, and call the listener and the callbacks. Each of them may call ``close``."""
        replica = self.replica
        calls: list[Callable[[], None]] = [self._listener.value_changed] if self._publish_value() else []
        results = []
        leading, leader, flags = False, "", 0
        if replica is not None:
            results = [(self._proposals.pop(key), ok) for key, ok in replica.outcomes if key in self._proposals]
            replica.outcomes.clear()
            deposed, replica.deposed = replica.deposed, False
            if replica.role.ready and deposed and self.leading:
                self._touch(review=True)  # The next term is announced separately.
            elif replica.role.ready:
                leading = self.leading or self._rules.is_established(replica)
                leader = self._my_id if leading else ""
            elif replica.role.leader:
                leaders = [one for one in self.channels.values() if one.sid == replica.role.leader]
                leader = next((one.peer_id for one in leaders if one.status.flags & ESTABLISHED), "")
            flags = LEADS * replica.role.ready | ESTABLISHED * leading
        if flags != self._status.flags:
            self._set_status(self._status._replace(flags=flags, note=b""))  # A note belongs to one role.
        if (leading, leader) != (self.leading, self.leader):
            if leader:
                log.info("sentinel %s leads strict master %s", leader, self.master.name)
            if leader in self.channels:
                self.channels[leader].led_at = self._env.now()
            self.leading, self.leader = leading, leader
            calls.append(self._listener.leader_changed)
        if not leading:
            results += [(done, False) for done in self._proposals.values()]
            self._proposals.clear()
        for call in calls:
            if not self._closed:
                call()
        for done, committed in results:
            if not self._closed:
                done(committed)
