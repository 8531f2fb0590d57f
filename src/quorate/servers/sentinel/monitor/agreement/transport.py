"""The agreements of all strict masters, and their transport over the links to the other sentinels.

``SENTINEL PAXOS id name packet [name packet ...]`` carries the packets of all masters for one sentinel. Heartbeats are
sent at the same instants, so idle masters share one command. The reply has one digit per packet: 0 accepted, 1 unknown
master, 2 not in strict mode, 3 invalid. ``channel`` describes a packet.
"""

from collections.abc import Iterable
from functools import partial
from logging import getLogger

from quorate.common.environment import Timer
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.monitor.agreement.group import Agreement, AgreementListener
from quorate.servers.sentinel.monitor.agreement.voters import NOT_MONITORING, NOT_QUORATE, NOT_STRICT
from quorate.servers.sentinel.monitor.instances import S_DOWN, InstanceLink, Master, Sentinel
from quorate.servers.sentinel.monitor.links import LOST, PENDING_MAX
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError, Value
from quorate.servers.sentinel.timings import GROUP_POLL_PERIOD

log = getLogger(__name__)

COMMAND_BYTES = 64 * 1024
"""The size after which the remaining packets go into another command."""

_TAKEN, _UNKNOWN_MASTER, _DEFAULT_MODE, _INVALID = b"0123"
_ERRORS = {_UNKNOWN_MASTER: NOT_MONITORING, _DEFAULT_MODE: NOT_STRICT, _INVALID: "rejects this sentinel's messages"}


class Agreements:
    """Owns one ``Agreement`` per strict master."""

    def __init__(self, services: Services, topology: Topology) -> None:
        self._services = services
        self._env = services.env
        self._config = services.config
        self._persistence = services.persistence
        self._topology = topology
        self.by_master: dict[Master, Agreement] = {}
        self._queued: dict[str, list[tuple[Agreement, bytes]]] = {}
        """The packets to send, by sentinel id."""
        self._due: dict[int, list[Agreement]] = {}
        """The agreements that wait for each instant. One timer serves them all, so that their packets are batched."""
        self._timer: Timer | None = None
        self._stopped = False

    # ---- Lifecycle

    def join(self, master: Master, listener: AgreementListener) -> Agreement:
        """Take part in the agreement of a strict master, with the saved state if there is one."""
        agreement = self.by_master[master] = Agreement(master, listener, self._services, self)
        if self._timer is None:
            self._schedule_poll()
        return agreement

    def leave(self, master: Master) -> None:
        """Stop taking part, and delete the saved state. The leader then removes this voter."""
        agreement = self.by_master.pop(master, None)
        if agreement is not None:
            agreement.close()
        if master.config.agreement is not None and not self._stopped:
            master.config.agreement = None
            self._persistence.changed()

    def stop(self) -> None:
        """Stop all agreements, and keep their state."""
        self._stopped = True
        for master in list(self.by_master):
            self.leave(master)
        if self._timer is not None:
            self._timer.cancel()

    def reset_voters(self, master: Master) -> None:
        """Found a new group for SENTINEL RESET-VOTERS. Raises CommandError."""
        agreement = self.by_master[master]
        if agreement.leader:
            raise CommandError(
                f"ERR The voters of {master.name} have a leader. To remove a lost voter, use SENTINEL RESET"
            )
        for sentinel in [one for one in master.sentinels.values() if one.flags & S_DOWN]:
            self._topology.remove_sentinel(sentinel)
        log.warning("SENTINEL RESET-VOTERS discards the agreed state of %s", master.name)
        agreement.found()

    def _schedule_poll(self) -> None:
        self._timer = self._env.call_at(self._env.next_period(GROUP_POLL_PERIOD), self._poll)

    def _poll(self) -> None:
        self._timer = None
        if self.by_master:
            self._schedule_poll()
        for agreement in self.by_master.values():
            agreement.poll()
            agreement.update_note()

    def tick_at(self, deadline: int, agreement: Agreement) -> None:
        if deadline not in self._due:
            self._env.call_at(deadline, partial(self._tick, deadline))
        self._due.setdefault(deadline, []).append(agreement)

    def _tick(self, deadline: int) -> None:
        for agreement in self._due.pop(deadline):
            agreement.tick(deadline)

    def link_changed(self, link: InstanceLink) -> None:
        """Open or end the sessions on a link to a sentinel, which has just connected or disconnected."""
        for user in link.users:
            if isinstance(user, Sentinel) and (agreement := self.by_master.get(user.master)):
                if link.usable:
                    agreement.greet(user.runid)
                else:
                    agreement.disconnect(user.runid)

    # ---- Receiving

    def receive(self, sender: str, packets: Iterable[tuple[str, bytes]]) -> bytes:
        """Handle the (master name, packet) pairs of SENTINEL PAXOS, and return the reply."""
        return bytes([self._receive(sender, name, packet) for name, packet in packets])

    def _receive(self, sender: str, name: str, packet: bytes) -> int:
        master = self._topology.masters.get(name)
        if master is None:
            return _UNKNOWN_MASTER
        agreement = self.by_master.get(master)
        if agreement is None:
            return _DEFAULT_MODE
        if sender in master.sentinels:  # Otherwise there is no link for the responses until its next hello.
            try:
                agreement.receive(sender, packet)
            except RemoteProtocolError as error:
                log.warning("invalid SENTINEL PAXOS message from %s for %s: %s", sender, name, error)
                return _INVALID
        return _TAKEN

    # ---- Sending

    def send(self, agreement: Agreement, sentinel_id: str, packet: bytes) -> None:
        if not self._queued:
            self._env.call_soon(self._flush)
        self._queued.setdefault(sentinel_id, []).append((agreement, packet))

    def _flush(self) -> None:
        queued, self._queued = self._queued, {}
        for sentinel_id, packets in queued.items():
            start = size = 0
            for end, (agreement, packet) in enumerate(packets, 1):
                size += len(agreement.master.name) + len(packet)
                if size >= COMMAND_BYTES or end == len(packets):
                    self._send_command(sentinel_id, packets[start:end])
                    start, size = end, 0

    def _send_command(self, sentinel_id: str, packets: list[tuple[Agreement, bytes]]) -> None:
        senders = [agreement for agreement, _ in packets]
        link = self._topology.sentinel_link(sentinel_id)
        words = [word for agreement, packet in packets for word in (agreement.master.name, packet)]
        reply = partial(self._replied, sentinel_id, senders)
        if (
            link is None
            or link.pending >= PENDING_MAX * len(link.users)
            or not link.send(reply, "SENTINEL", "PAXOS", self._config.my_id, *words)
        ):
            for agreement in senders:
                agreement.disconnect(sentinel_id)

    def _replied(self, sentinel_id: str, senders: list[Agreement], reply: Value) -> None:
        if reply is LOST:
            return  # ``link_changed`` ends the sessions.
        if isinstance(reply, bytes) and len(reply) == len(senders):
            errors = [_ERRORS.get(code) for code in reply]
        elif isinstance(reply, ReplyError) and "unknown" in reply.lower():
            errors = [NOT_QUORATE] * len(senders)
        else:
            code = reply.code[:20] if isinstance(reply, ReplyError) else "an invalid reply"
            errors = [f"answers SENTINEL PAXOS with {code}"] * len(senders)
        for agreement, error in zip(senders, errors, strict=True):
            if error is not None:
                agreement.disconnect(sentinel_id, error)
