"""Strict mode for one master: it runs a ``Leader`` while this sentinel leads the agreement, and reports its progress.

Clients see the events, hellos and scripts of the default mode, because ``Failover`` announces each new master.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.servers.sentinel.monitor.agreement.transport import Agreements
from quorate.servers.sentinel.monitor.events import NOTICE, WARNING
from quorate.servers.sentinel.monitor.failover import Failover
from quorate.servers.sentinel.monitor.instances import Instance, Master, RedisReplica
from quorate.servers.sentinel.monitor.replicaof import log_divergence
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.strict import reachability
from quorate.servers.sentinel.monitor.strict.health import Findings
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet
from quorate.servers.sentinel.monitor.strict.leader import Leader
from quorate.servers.sentinel.monitor.strict.session import Pipeline
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo
from quorate.servers.sentinel.protocol.master_health import Blocker
from quorate.servers.sentinel.protocol.resp import Completion, ReplyError, Value, command
from quorate.servers.sentinel.timings import LINK_TIMEOUT_MAX, RECOVERY_TIMEOUT, REPORT_INTERVAL

log = getLogger(__name__)

FORWARD_TIMEOUT = RECOVERY_TIMEOUT + LINK_TIMEOUT_MAX
NO_REPLY = ReplyError("NOQUORUM The leading sentinel did not reply, so the outcome is unknown")


class StrictMode:
    """The ``AgreementListener``, ``LeaderListener`` and ``StrictHealth`` of one master."""

    def __init__(
        self, master: Master, failover: Failover, services: Services, topology: Topology, agreements: Agreements
    ) -> None:
        self._master = master
        self._failover = failover
        self._services = services
        self._env = services.env
        self._config = services.config
        self._events = services.events
        self._persistence = services.persistence
        self._resolver = services.resolver
        self._epochs = services.epochs
        self._topology = topology
        self._agreements = agreements
        self._leader: Leader | None = None
        self._reported: dict[str, int] = {}
        self._findings = Findings(master, services)
        self._agreement = agreements.join(master, self)
        self.in_sync = self._decode()
        """The last agreed value that this sentinel knows."""
        self.monitor_members()

    def stop(self) -> None:
        self._end_term()
        self._agreements.leave(self._master)

    def wake(self) -> None:
        """Let the leader act at once on a change that the monitor has seen."""
        if self._leader is not None:
            self._leader.wake()

    # ---- StrictHealth

    def blocker(self) -> Blocker | None:
        return self._findings.blocker(self._agreement, self._leader.blocker if self._leader else None)

    def in_sync_addresses(self) -> tuple[str, ...]:
        return tuple(map(str, self.in_sync.members))

    # ---- AgreementListener

    def note(self) -> bytes:
        servers, now = (self._master, *self._master.replicas.values()), self._env.now()
        down = [
            member.runid
            for server in servers
            if reachability.is_down(server, now)
            for member in self.in_sync.members
            if self._resolver.same(server.address, member.host, member.port)
        ]
        return self._findings.note(self._agreement, self._leader.blocker if self._leader else None, down)

    def value_changed(self) -> None:
        old, self.in_sync = self.in_sync, self._decode()
        self.monitor_members()
        for event, before, after in (("-in-sync", self.in_sync, old), ("+in-sync", old, self.in_sync)):
            known = {member.runid for member in before.members}
            for member in after.members:
                if member.runid not in known:
                    self._events.emit(NOTICE, event, f"{self._master.name} {member.host} {member.port}")

    def _decode(self) -> InSyncSet:
        try:
            return InSyncSet.decode(self._agreement.value)
        except ValueError as error:
            self.report(f"the agreed in-sync set is invalid ({error}); run SENTINEL RECOVER")
            return InSyncSet()

    def monitor_members(self) -> None:
        """Monitor every member of the set, so that this sentinel can take over as the leader."""
        for member in self.in_sync.members:
            self.add_replica(self._resolver.known(member.host, member.port))

    def add_replica(self, address: Endpoint) -> None:
        """Monitor a server unless it is known. The leader then attaches it."""
        master, host, port = self._master, address.host, address.port
        if self._resolver.same(master.address, host, port) or self._topology.find_replica(master, host, port):
            return
        replica = self._topology.add_replica(master, address)
        if replica is not None:
            self._events.emit_for(NOTICE, "+slave", replica)
            self._persistence.changed(master)

    def leader_changed(self) -> None:
        if not self._agreement.leading:
            self._end_term()
        elif self._leader is None:
            self.monitor_members()
            self._leader = Leader(self._master, self._services, self._agreement.group, self.in_sync, self)
            self._leader.wake()

    def _end_term(self) -> None:
        if self._leader is not None:
            self._leader.stop()
            self._leader = None
            self.failover_aborted("-failover-abort-not-elected")

    # ---- LeaderListener

    def propose(self, value: InSyncSet, done: Callable[[], None]) -> None:
        leader = self._leader
        self._findings.proposed_at = self._env.now()

        def finished(committed: bool) -> None:
            if self._leader is not leader:
                return
            self._findings.proposed_at = 0
            if committed:
                done()
            else:
                self._end_term()
                self.leader_changed()

        self._agreement.propose(self._agreement.version, value.encode(), finished)

    def resign(self) -> None:
        self._agreement.hand_over()

    def down_for_quorum(self, runid: str) -> bool:
        return reachability.is_down_for_quorum(self._agreement, runid)

    def report(self, problem: str) -> None:
        now = self._env.now()
        self._findings.reported(problem)
        self._reported = {text: at for text, at in self._reported.items() if now - at < REPORT_INTERVAL}
        if problem not in self._reported:
            self._reported[problem] = now
            self._events.emit_for(WARNING, "-strict-error", self._master, f" #{problem}")

    def failover_started(self, epoch: int, planned: bool) -> None:
        self._failover.begin_strict(epoch, planned)

    def failover_aborted(self, event: str) -> None:
        if self._failover.selecting:
            self._failover.abort(event)

    def serving(self, server: Instance, epoch: int) -> bool:
        master = self._master
        if server.address == master.current:
            self.failover_aborted("-failover-abort-no-good-slave")  # SENTINEL RECOVER has kept the master.
            return True
        if epoch <= master.config_epoch:
            return False
        if epoch > self._config.current_epoch:
            self._epochs.adopt(epoch, master)
        self._failover.announce_strict(server.link, epoch)
        return True

    def demoted(self, server: Instance, last: ParsedInfo) -> None:
        if isinstance(server, RedisReplica):
            self._events.emit_for(NOTICE, "+convert-to-slave", server)
            log_divergence(server, last)

    # ---- Commands

    def failover(self, coordinated: bool, forward: bool, reply: Completion) -> None:
        """Handle SENTINEL FAILOVER. ``forward`` is False if another sentinel sent it. Raises CommandError."""
        if self._leader is not None:
            self._leader.request_failover(coordinated)
            reply(None)
        else:
            self._forward(forward, reply, "FAILOVER", self._master.name, *["COORDINATED"] * coordinated)

    def recover(self, host: str, port: int, forward: bool, reply: Completion) -> None:
        """Handle SENTINEL RECOVER."""
        if self._leader is not None:
            self._leader.recover(host, port, reply)
        else:
            self._forward(forward, reply, "RECOVER", self._master.name, host, port)

    def _forward(self, allowed: bool, reply: Completion, *arguments: str | int) -> None:
        """Send a command to the leader on a new connection. On the link, it would block the votes that it waits for."""
        leader = self._master.sentinels.get(self._agreement.leader)
        if not allowed or leader is None or not leader.link.usable:
            reply(ReplyError(f"NOQUORUM {self._agreement.problem() or 'The leading sentinel is not reachable'}"))
            return

        def finish(value: Value = NO_REPLY) -> None:
            timer.cancel()
            pipeline.end()
            reply(value if isinstance(value, ReplyError) else None)

        name = ("CLIENT", "SETNAME", leader.link.client_name("cmd"))
        requests = [command(*words) for words in (leader.link.login(), name, ("SENTINEL", *arguments)) if words]
        pipeline: Pipeline = Pipeline(lambda: pipeline.send(requests, lambda replies: finish(replies[-1])), finish)
        timer = self._env.call_at(self._env.now() + FORWARD_TIMEOUT, finish)
        self._env.connect(leader.address.ip, leader.address.port, pipeline, LINK_TIMEOUT_MAX)
