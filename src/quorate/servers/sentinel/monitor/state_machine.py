"""The state machine of one monitored master: failure detection, leader election and failover.

::

    healthy --no PING reply--> SDOWN --quorum agrees--> ODOWN --our turn--> candidate --majority--> leader
       ^                                                  ^                     |                      |
       |                                                  +----- not elected ---+                      |
       +------------------------- +switch-master, by our failover or by a hello -----------------------+

``OdownDetector``, ``Election`` and ``Failover`` each implement one phase. They do not know each other: every
transition between them is a method of ``MasterStateMachine``. SDOWN is detected per link (``failure_detector``),
because masters share their links to other sentinels.
"""

from collections.abc import Callable

from quorate.servers.sentinel.monitor.agreement.transport import Agreements
from quorate.servers.sentinel.monitor.election import Election
from quorate.servers.sentinel.monitor.failover import Failover
from quorate.servers.sentinel.monitor.failover_state import FailoverState
from quorate.servers.sentinel.monitor.instances import (
    NO_FAILOVER,
    RECONF_SLAVES,
    S_DOWN,
    Master,
    Promotion,
    RedisReplica,
    SwitchoverMode,
)
from quorate.servers.sentinel.monitor.objective_down import OdownDetector
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.strict.mode import StrictMode
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.protocol.resp import CommandError

_NOT_ELECTED = "-failover-abort-not-elected"


class MasterStateMachine:
    """Owns the ODOWN detection, the election and the failover of one master."""

    def __init__(self, master: Master, services: Services, topology: Topology, agreements: Agreements) -> None:
        self._master = master
        self._services = services
        self._topology = topology
        self._agreements = agreements
        state = FailoverState(master, services.env, services.tilt)
        self._odown = OdownDetector(master, services, topology, self)
        self._election = Election(state, services, self)
        self._failover = Failover(state, services, topology)
        self.strict: StrictMode | None = None
        """In strict mode, this replaces the election, and all orders to the servers."""
        self.apply_consistency()

    def apply_consistency(self) -> None:
        """Start or stop strict mode, as the master's settings say."""
        master = self._master
        if master.config.strict and self.strict is None:
            self._election.stop()
            self.strict = StrictMode(master, self._failover, self._services, self._topology, self._agreements)
        elif not master.config.strict:
            self._stop_strict()

    def _stop_strict(self) -> None:
        if self.strict is not None:
            self.strict.stop()
            self.strict = None

    def stop(self) -> None:
        """Stop for good, because the master is no longer monitored."""
        self._stop_strict()
        self._cancel()

    # ---- Input from links

    def subjectively_down(self) -> None:
        """Start querying the other sentinels, because the master has entered SDOWN."""
        self._odown.start_querying()

    def check_odown(self) -> None:
        """Update the ODOWN flag after an SDOWN check."""
        self._odown.update()

    def replica_promoted(self, replica: RedisReplica) -> None:
        """Continue the failover, because the selected replica reports the master role."""
        self._failover.promoted(replica)

    def replica_reported(self, replica: RedisReplica) -> None:
        """Continue the failover after an INFO from a replica that is being reconfigured."""
        self._failover.followed(replica)

    def switch(self, address: Endpoint) -> None:
        """Adopt the result of another sentinel's failover, and end our own if there is one."""
        self._failover.switch(address)

    # ---- Input from commands

    def force_failover(self, coordinated: bool) -> None:
        """Start a failover for SENTINEL FAILOVER. Raises CommandError."""
        master = self._master
        found = self._failover.candidates()
        if master.failover_state != NO_FAILOVER or self._failover.would_undo(found):
            raise CommandError("INPROG Failover already in progress")
        if not found:
            raise CommandError("NOGOODSLAVE No suitable replica to promote")
        if coordinated and master.flags & S_DOWN:
            raise CommandError("NOGOODPRIMARY The master is down and cannot take part in a coordinated failover")
        master.switchover_mode = SwitchoverMode.COORDINATED if coordinated else SwitchoverMode.BEST_EFFORT
        self._election.force()

    def is_master_down(self, epoch: int, runid: str, reply: Callable[[int, str, int], None]) -> None:
        """Reply to SENTINEL IS-MASTER-DOWN-BY-ADDR. It is a vote request unless ``runid`` is ``*``."""
        master = self._master
        down = int(bool(master.flags & S_DOWN) and not self._services.tilt.active)
        if runid != "*":
            self._election.request(epoch, runid, lambda leader, voted: reply(down, leader, voted))
        elif master.failover_state != NO_FAILOVER and master.requesting_votes:
            reply(down, self._services.config.my_id, master.failover_epoch)
        else:
            reply(down, "*", 0)

    def reset(self) -> None:
        """Handle SENTINEL RESET. A promotion is kept, because the config epoch already belongs to the new master."""
        if self._master.failover_state == RECONF_SLAVES:
            self._failover.finish()
        self._cancel()

    def _cancel(self) -> None:
        """Drop any election or failover in progress, and cancel all timers."""
        self._failover.drop()
        self._odown.stop()
        self._election.stop()

    # ---- Transitions after detection (OdownListener)

    def objectively_down(self) -> None:
        if self._master.promotion is Promotion.ANNOUNCED:
            self._failover.finish()  # The new master failed before all replicas followed it.
        if self.strict is not None:
            self.strict.wake()
            return
        if self._failover.lacks_replica and self._failover.eligible():
            self._failover.lacks_replica, self._master.retry_at = False, 0
            self._election.stop()
        self._election.schedule()

    def vote_received(self) -> None:
        self._election.count()

    # ---- Transitions of the election (ElectionListener)

    def request_votes(self) -> None:
        self._odown.query()

    def elected(self) -> None:
        self._failover.lead()

    def not_elected(self, retry_ms: int) -> None:
        self._failover.abort(_NOT_ELECTED, retry_ms)
        self._odown.update()

    def withdrawn(self) -> None:
        self._failover.abort(_NOT_ELECTED, 0)
