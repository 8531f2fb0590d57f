"""What the other sentinels say of a master that seems down: SENTINEL IS-MASTER-DOWN-BY-ADDR, the one question that they answer each other.

The question doubles as the request for a vote when it carries a run id. While a master is down the others are asked again and again: soon at first, because
they notice the failure within milliseconds of us, then once in each ask-period.

An answer counts only for the address that it was asked about. After a switch all answers about the old master are void; the original keeps them for five
seconds, and can take the healthy new master for down because of them.

**An addition that originals can live with**: a sentinel that leads a failover of this master, or tries to, answers the plain question with its own run id and
epoch. That is the vote it has given, as an original would answer it to a request for a vote. Ours then knows that somebody is at work, and waits.
"""

from collections.abc import Sized
from typing import Protocol

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.epochs import Epochs
from quorate.sentinel.monitor.events import WARNING, Events
from quorate.sentinel.monitor.heartbeat import Heartbeat
from quorate.sentinel.monitor.instances import MASTER_DOWN, O_DOWN, S_DOWN, WAIT_START, Master, Sentinel
from quorate.sentinel.monitor.resolver import Endpoint
from quorate.sentinel.monitor.tilt import Tilt
from quorate.sentinel.protocol.resp import Value

QUERY_INTERVAL_MIN = 10
"""Milliseconds until the others are asked for the second time; doubles from there."""
QUERY_INTERVAL_EAGER = 100
"""While a failover may start any moment."""
EAGER_FOR = 10_000
REPLY_VALIDITY = 5
"""Ask-periods after which an answer counts no more."""


class OdownListener(Protocol):
    """The receiver of an ``OdownDetector``'s results."""

    def objectively_down(self) -> None:
        """The master is in ODOWN. This is reported after every count, not only on a change."""

    def vote_received(self) -> None:
        """A sentinel has replied to the vote request of the current failover epoch."""


class OdownDetector:
    def __init__(
        self,
        master: Master,
        masters: Sized,
        env: Environment,
        config: SentinelConfig,
        parameters: DebugParameters,
        events: Events,
        tilt: Tilt,
        epochs: Epochs,
        heartbeat: Heartbeat,
        listener: OdownListener,
    ) -> None:
        self._master = master
        self._masters = masters
        self._env = env
        self._config = config
        self._parameters = parameters
        self._events = events
        self._tilt = tilt
        self._epochs = epochs
        self._heartbeat = heartbeat
        self._listener = listener
        self._interval_ms = 0
        self._timer: Timer | None = None

    def start_querying(self) -> None:
        """The master has just become subjectively down."""
        self._interval_ms = QUERY_INTERVAL_MIN
        self.query()

    def update(self) -> None:
        """Count the sentinels that take the master for down, and act on the outcome."""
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
                    self._heartbeat.request_info(replica)  # the choice among them needs fresh offsets
            self._listener.objectively_down()
        elif master.flags & O_DOWN:
            master.flags &= ~O_DOWN
            master.lost_votes = 0
            self._events.emit_for(WARNING, "-odown", master)

    def query(self) -> None:
        """Ask all others now, and again as long as the master is down."""
        master = self._master
        self.stop()
        if not master.flags & S_DOWN and master.failover_state != WAIT_START:
            return
        env = self._env
        now = env.now()
        parameters = self._parameters
        for sentinel in master.sentinels.values():
            if now - sentinel.master_down_reply_at > REPLY_VALIDITY * parameters.ask_period * MILLISECOND:
                sentinel.flags &= ~MASTER_DOWN
                sentinel.leader = ""
            self._query_one(sentinel)
        eager = now - master.s_down_at < EAGER_FOR * MILLISECOND
        # a thousand masters that are down at once may not cost more than a sentinel can do
        longest = max(QUERY_INTERVAL_EAGER, len(self._masters)) if eager else parameters.ask_period
        interval = min(max(self._interval_ms, QUERY_INTERVAL_MIN), longest, parameters.ask_period)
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
        """Without a vote for the epoch of our failover the question is a request for one."""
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
        if not self._epochs.check(leader_epoch, "answer", str(sentinel.address)):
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
        else:
            sentinel.leading_epoch = leader_epoch if voted == sentinel.runid else 0
        self.update()
        if epoch and epoch == master.failover_epoch:
            self._listener.vote_received()
