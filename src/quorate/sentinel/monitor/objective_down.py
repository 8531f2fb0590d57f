"""What the other sentinels say of a master that seems down: SENTINEL IS-MASTER-DOWN-BY-ADDR, the one question that they answer each other.

The question doubles as the request for a vote when it carries a run id. While a master is down the others are asked again and again: soon at first, because
they notice the failure within milliseconds of us, then once in each ask-period.

An answer counts only for the address that it was asked about. After a switch all answers about the old master are void; the original keeps them for five
seconds, and can take the healthy new master for down because of them.

**An addition that originals can live with**: a sentinel that leads a failover of this master, or tries to, answers the plain question with its own run id and
epoch. That is the vote it has given, as an original would answer it to a request for a vote. Ours then knows that somebody is at work, and waits.
"""

from typing import TYPE_CHECKING

from quorate.common.environment import MILLISECOND
from quorate.sentinel.monitor.instances import MASTER_DOWN, S_DOWN, WAIT_START, Endpoint, Master, Sentinel
from quorate.sentinel.protocol.resp import Value

if TYPE_CHECKING:
    from quorate.sentinel.monitor.monitor import Monitor

ASK_FIRST = 10
"""Milliseconds until the others are asked for the second time; doubles from there."""
ASK_EAGER = 100
"""While a failover may start any moment."""
EAGER_FOR = 10_000
STALE = 5
"""Ask-periods after which an answer counts no more."""


class Agreement:
    __slots__ = ("_monitor",)

    def __init__(self, monitor: "Monitor") -> None:
        self._monitor = monitor

    def suspect(self, master: Master) -> None:
        """The master has just become subjectively down."""
        master.ask_interval_ms = ASK_FIRST
        self.ask(master)

    def ask(self, master: Master) -> None:
        """Ask all others now, and again as long as the master is down."""
        if master.ask_timer is not None:
            master.ask_timer.cancel()
            master.ask_timer = None
        if not master.flags & S_DOWN and master.failover_state != WAIT_START:
            return
        env = self._monitor.env
        now = env.now()
        parameters = self._monitor.parameters
        for sentinel in master.sentinels.values():
            if now - sentinel.master_down_reply_at > STALE * parameters.ask_period * MILLISECOND:
                sentinel.flags &= ~MASTER_DOWN
                sentinel.leader = ""
            self._ask(master, sentinel)
        eager = now - master.s_down_at < EAGER_FOR * MILLISECOND
        # a thousand masters that are down at once may not cost more than a sentinel can do
        longest = max(ASK_EAGER, len(self._monitor.masters)) if eager else parameters.ask_period
        interval = min(max(master.ask_interval_ms, ASK_FIRST), longest, parameters.ask_period)
        master.ask_interval_ms = min(interval * 2, parameters.ask_period)
        master.ask_timer = env.call_at(now + interval * MILLISECOND, lambda: self._again(master))

    def _again(self, master: Master) -> None:
        master.ask_timer = None
        if self._monitor.tilt.beat():
            self._monitor.detection.agree(master)
        self.ask(master)

    def _ask(self, master: Master, sentinel: Sentinel) -> None:
        """Without a vote for the epoch of our failover the question is a request for one."""
        epoch = self._monitor.config.current_epoch
        candidate = "*"
        if master.failover_state == WAIT_START and master.asking_votes:
            epoch = master.failover_epoch
            if sentinel.answered_epoch == epoch:
                return
            candidate = self._monitor.config.my_id
        address = master.address
        sentinel.link.send(
            lambda answer: self._answered(master, sentinel, address, epoch if candidate != "*" else 0, answer),
            "SENTINEL",
            "is-master-down-by-addr",
            self._monitor.shown(address),
            address.port,
            epoch,
            candidate,
        )

    def _answered(self, master: Master, sentinel: Sentinel, address: Endpoint, epoch: int, answer: Value) -> None:
        if master.address is not address or master.sentinels.get(sentinel.runid) is not sentinel:
            return
        if not isinstance(answer, list) or len(answer) != 3:
            return
        down, leader, leader_epoch = answer
        if not isinstance(down, int) or not isinstance(leader, bytes) or not isinstance(leader_epoch, int):
            return
        if not self._monitor.epochs.check(leader_epoch, "answer", str(sentinel.address)):
            leader, leader_epoch = b"*", 0
        sentinel.master_down_reply_at = self._monitor.env.now()
        if down:
            sentinel.flags |= MASTER_DOWN
        else:
            sentinel.flags &= ~MASTER_DOWN
        voted = "" if leader == b"*" else leader.decode("ascii", "replace")
        if voted or epoch:
            sentinel.leader = voted
            sentinel.leader_epoch = leader_epoch
        if epoch:
            sentinel.answered_epoch = epoch
        else:
            sentinel.leading_epoch = leader_epoch if voted == sentinel.runid else 0
        self._monitor.detection.agree(master)
        if epoch and epoch == master.failover_epoch:
            self._monitor.elections.count(master)
