"""ODOWN (objectively down) detection with SENTINEL IS-MASTER-DOWN-BY-ADDR (``sentinelCheckObjectivelyDown`` in Redis).

A master is in ODOWN while ``quorum`` sentinels, including this one, have it in SDOWN. This is a weak agreement, because
replies can be five ask-periods old. The election that follows makes the failover safe.

While the master is in SDOWN, the other sentinels are queried repeatedly. The interval is short at first, because they
notice the failure within milliseconds of each other, and grows to the ask-period. A query that carries a run id is also
a vote request.

A reply counts only for the address in its query, so a switch discards all replies about the old master. Redis Sentinel
keeps them for five seconds, which can put the healthy new master in ODOWN.

**Compatible extension.** A sentinel that is the leader or a candidate replies to a plain query with its own run id and
epoch. That is its vote, as Redis Sentinel would report it to a vote request. Other Quorate sentinels then know that a
failover is in progress, and wait.
"""

from typing import Protocol

from quorate.common.environment import Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.monitor.events import WARNING
from quorate.servers.sentinel.monitor.instances import MASTER_DOWN, O_DOWN, S_DOWN, WAIT_START, Master, Sentinel
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.topology import Topology
from quorate.servers.sentinel.protocol.resp import Value
from quorate.servers.sentinel.timings import EAGER_FOR, QUERY_INTERVAL_EAGER, QUERY_INTERVAL_MIN

REPLY_VALIDITY = 5
"""The number of ask-periods after which a reply expires."""


class OdownListener(Protocol):
    """The receiver of an ``OdownDetector``'s results."""

    def objectively_down(self) -> None:
        """The master is in ODOWN. This is reported after every count, not only on a change."""

    def vote_received(self) -> None:
        """A sentinel has replied to the vote request of the current failover epoch."""


class OdownDetector:
    """Queries the other sentinels about one master, and sets its ODOWN flag. The queries also carry vote requests."""

    def __init__(self, master: Master, services: Services, topology: Topology, listener: OdownListener) -> None:
        self._master = master
        self._masters = topology.masters
        self._env = services.env
        self._config = services.config
        self._parameters = services.parameters
        self._events = services.events
        self._tilt = services.tilt
        self._epochs = services.epochs
        self._heartbeat = topology.heartbeat
        self._listener = listener
        self._interval_ms = 0
        self._timer: Timer | None = None

    def start_querying(self) -> None:
        """Start the queries. The master has just entered SDOWN."""
        self._interval_ms = QUERY_INTERVAL_MIN // MILLISECOND
        self.query()

    def update(self) -> None:
        """Count the sentinels that have the master in SDOWN, and update the ODOWN flag."""
        master = self._master
        if self._tilt.active:
            return
        count = 0
        if master.flags & S_DOWN:
            count = 1 + sum([1 for sentinel in master.sentinels.values() if sentinel.flags & MASTER_DOWN])
        if count and count >= master.config.quorum:
            if not master.flags & O_DOWN:
                master.flags |= O_DOWN
                master.o_down_at = self._env.now()
                tail = f" #quorum {count}/{master.config.quorum}"
                self._events.emit_for(WARNING, "+odown", master, tail)
                for replica in master.replicas.values():
                    self._heartbeat.request_info(replica)  # The replica selection needs fresh offsets.
            self._listener.objectively_down()
        elif master.flags & O_DOWN:
            master.flags &= ~O_DOWN
            master.lost_votes = 0
            self._events.emit_for(WARNING, "-odown", master)

    def query(self) -> None:
        """Query all other sentinels now, and repeat while the master is down."""
        master = self._master
        self.stop()
        if not master.flags & S_DOWN and master.failover_state != WAIT_START:
            for sentinel in master.sentinels.values():
                sentinel.leading_epoch = 0  # No further reply will report the end of that failover.
            return
        env = self._env
        now = env.now()
        parameters = self._parameters
        for sentinel in master.sentinels.values():
            if now - sentinel.master_down_reply_at > REPLY_VALIDITY * parameters.ask_period * MILLISECOND:
                sentinel.flags &= ~MASTER_DOWN
                if master.failover_state != WAIT_START or sentinel.replied_epoch != master.failover_epoch:
                    sentinel.leader = ""  # In our own election, this would look like an abstention.
            self._query_one(sentinel)
        eager = now - master.s_down_at < EAGER_FOR
        # Limit the total query rate when a thousand masters are down at once.
        longest = max(QUERY_INTERVAL_EAGER // MILLISECOND, len(self._masters)) if eager else parameters.ask_period
        interval = min(max(self._interval_ms, QUERY_INTERVAL_MIN // MILLISECOND), longest, parameters.ask_period)
        self._interval_ms = min(interval * 2, parameters.ask_period)
        self._timer = env.call_at(now + interval * MILLISECOND, self._on_timer)

    def stop(self) -> None:
        """Cancel the next round of queries."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        if self._tilt.beat():
            self.update()
        self.query()

    def _query_one(self, sentinel: Sentinel) -> None:
        """Send one query. During our candidacy it is a vote request, unless the sentinel has already replied to one."""
        master = self._master
        epoch = self._config.current_epoch
        candidate = "*"
        if master.failover_state == WAIT_START and master.requesting_votes:
            epoch = master.failover_epoch
            if sentinel.replied_epoch == epoch:
                return
            candidate = self._config.my_id
        address = master.address
        sentinel.link.send(
            lambda reply: self._on_reply(sentinel, address, epoch if candidate != "*" else 0, reply),
            "SENTINEL",
            "is-master-down-by-addr",
            address.announced_host(self._config),
            address.port,
            epoch,
            candidate,
        )

    def _on_reply(self, sentinel: Sentinel, address: Endpoint, epoch: int, reply: Value) -> None:
        master = self._master
        if master.address is not address or master.sentinels.get(sentinel.runid) is not sentinel:
            return
        if not isinstance(reply, list) or len(reply) != 3:
            return
        down, leader, leader_epoch = reply
        if not isinstance(down, int) or not isinstance(leader, bytes) or not isinstance(leader_epoch, int):
            return
        if not self._epochs.check(leader_epoch, "reply", str(sentinel.address)):
            leader, leader_epoch = b"*", 0
        sentinel.master_down_reply_at = self._env.now()
        if down:
            sentinel.flags |= MASTER_DOWN
        else:
            sentinel.flags &= ~MASTER_DOWN
        voted = "" if leader == b"*" else leader.decode("ascii", "replace")
        if voted or epoch:
            sentinel.leader = voted
            sentinel.leader_epoch = leader_epoch
        if epoch:
            sentinel.replied_epoch = epoch
        elif voted != sentinel.runid:
            sentinel.leading_epoch = 0
        elif sentinel.leading_epoch != leader_epoch:
            sentinel.leading_epoch, sentinel.leading_at = leader_epoch, self._env.now()
        self.update()
        if epoch and epoch == master.failover_epoch:
            self._listener.vote_received()
