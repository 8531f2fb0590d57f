"""Votes: which sentinel may fail a master over, one for each epoch.

A candidate raises the epoch, votes for itself and asks the others. The first candidate that asks in an epoch newer than a voter's last one gets its vote.
It wins with a majority of all sentinels ever known for this master, and at least ``quorum`` of them. Votes and epochs are on disk before they are sent.

The original lets every candidate start at once, retries a split vote only after twice the failover-timeout, and may elect two leaders in two epochs for one
failure, so that one failure costs two failovers. Ours, within the same protocol:

* **One after the other.** Candidates start in an order that run ids and the master's name give, a slot apart; the first one usually has its votes before the
  second one would begin.
* **Ask before standing.** The plain question to the others (``objective_down``) also tells whether one of them leads a failover or stands for election. While one does,
  this sentinel neither stands nor votes for a third. It does not raise the epoch either unless enough sentinels are reachable to win.
* **Split votes are tried again** within a randomised second, and each one doubles the slot: where sentinels get little CPU, a vote takes longer. A candidate that has not won steps down for one with a newer epoch.
* **No second failover by mistake**: right after a switch nobody gets a vote against a new master that answers us.
* A sentinel that has voted for an original, which does not tell what it is doing, waits for its election-timeout.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING
from zlib import crc32

from quorate.common.environment import MILLISECOND
from quorate.sentinel.monitor.events import WARNING
from quorate.sentinel.monitor.instances import (
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    NO_FAILOVER,
    O_DOWN,
    S_DOWN,
    WAIT_START,
    Master,
)

if TYPE_CHECKING:
    from quorate.sentinel.monitor.monitor import Monitor

SLOT = 40 * MILLISECOND
"""Between the starts of two candidates; longer than a vote takes, which needs two saves one after the other. Where the disk is slow it is longer still."""
_DOUBLED_MOST = 5
JITTER = 5 * MILLISECOND
ROUND = 1000 * MILLISECOND
"""How long a candidate waits for votes."""
FORCED_ROUND = 500 * MILLISECOND
LEAP = (1000, 100_000)
RETRY_LEAST, RETRY_MOST = 20, 300
"""Milliseconds until the next attempt after a vote that nobody won."""
GRACE = 1000 * MILLISECOND
"""For the sentinel that we voted for, when it can no longer be reached, or says that it does nothing."""
RECONSIDER = 50 * MILLISECOND
SETTLING = 10_000 * MILLISECOND
"""After a switch an original may take the new master for down: it connects late, and counts what others said of the old one. While we see the new master well it gets no vote."""


class Elections:
    __slots__ = ("_monitor",)

    def __init__(self, monitor: "Monitor") -> None:
        self._monitor = monitor

    # ---- the candidate

    def consider(self, master: Master) -> None:
        """The master is objectively down: stand for election when it is our turn."""
        if master.switched:
            self._monitor.failovers.finish(master)  # the new master fails before all replicas follow it
        if master.failover_state == NO_FAILOVER and master.start_timer is None:
            self._start_at(master, max(self._monitor.env.now(), master.retry_at) + self._turn(master))

    def _turn(self, master: Master) -> int:
        """How long to let those before us go first."""
        slot = min(max(SLOT, 3 * self._monitor.state.save_time) << min(master.lost_votes, _DOUBLED_MOST), ROUND)
        return self._rank(master) * slot + int(JITTER * self._monitor.env.random.random())

    def _rank(self, master: Master) -> int:
        """How many of the reachable sentinels come before this one. Each master has its own order, so that no sentinel leads all failovers."""
        salt = crc32(master.name.encode("utf-8", "surrogateescape"))
        mine = crc32(self._monitor.config.my_id.encode(), salt)
        return sum(
            [
                1
                for sentinel in master.sentinels.values()
                if sentinel.link.usable and crc32(sentinel.runid.encode(), salt) < mine
            ]
        )

    def _start_at(self, master: Master, when: int) -> None:
        master.start_timer = self._monitor.env.call_at(when, lambda: self._start_if_right(master))

    def _start_if_right(self, master: Master) -> None:
        master.start_timer = None
        if not self._monitor.tilt.beat() or not master.flags & O_DOWN or master.failover_state != NO_FAILOVER:
            return
        now = self._monitor.env.now()
        until = self._held_until(master, now)
        if until > now:
            self._start_at(master, until + self._turn(master))
        elif self._reachable(master) < self.votes_needed(master):
            self._start_at(master, now + 2 * RECONSIDER)
        else:
            self.start(master)

    def _held_until(self, master: Master, now: int) -> int:
        """Until when somebody else's failover is to be left alone, as far as we know now; it may be longer when that time has come."""
        for sentinel in master.sentinels.values():
            if sentinel.leading_epoch > master.config_epoch and sentinel.link.usable:
                return now + RECONSIDER
        return self._promised_until(master, now)

    def _promised_until(self, master: Master, now: int) -> int:
        """Until when our last vote keeps us from standing, and from voting for another one."""
        if master.leader in ("", self._monitor.config.my_id) or not master.voted_at:
            return 0
        chosen = master.sentinels.get(master.leader)
        if chosen is None or not chosen.link.usable or chosen.flags & S_DOWN:
            return master.voted_at + GRACE
        if chosen.leading_epoch >= master.leader_epoch:
            return now + RECONSIDER
        if chosen.link.ours:
            return master.voted_at + GRACE
        return master.voted_at + self._monitor.parameters.election_timeout * MILLISECOND

    def _reachable(self, master: Master) -> int:
        others = master.sentinels.values()
        return 1 + sum([1 for sentinel in others if sentinel.link.usable and not sentinel.flags & S_DOWN])

    def votes_needed(self, master: Master) -> int:
        return max((len(master.sentinels) + 1) // 2 + 1, master.config.quorum)

    def start(self, master: Master, forced: bool = False) -> None:
        """Begin a failover. ``forced``: somebody asked for it. Then votes only make sure that nobody else leads one in the same epoch."""
        monitor = self._monitor
        monitor.failovers.enter(master, WAIT_START)
        master.flags |= FAILOVER_IN_PROGRESS | (FORCE_FAILOVER if forced else 0)
        master.asking_votes = False
        master.failover_start_at = monitor.env.now()
        self._stand(master, 1)
        monitor.events.about(WARNING, "+try-failover", master)
        self._vote(master, monitor.config.my_id, master.failover_epoch)
        epoch = master.failover_epoch

        def durable(problem: str) -> None:
            if master.failover_epoch != epoch or master.failover_state != WAIT_START:
                return
            if problem and not forced:
                self._not_elected(master)
                return
            master.asking_votes = True
            late = self._alone if forced else self._not_elected
            monitor.failovers.step_at(master, monitor.env.now() + self._round(master), late)
            monitor.agreement.ask(master)
            self.count(master)

        monitor.state.when_durable(durable)

    def _stand(self, master: Master, step: int) -> None:
        config = self._monitor.config
        config.current_epoch += step
        master.failover_epoch = config.current_epoch
        self._monitor.events.plain(WARNING, "+new-epoch", str(config.current_epoch), master)

    def _round(self, master: Master) -> int:
        timeout = min(self._monitor.parameters.election_timeout, master.config.failover_timeout_ms)
        return min(FORCED_ROUND if master.flags & FORCE_FAILOVER else ROUND, timeout * MILLISECOND)

    def count(self, master: Master) -> None:
        """See whether the votes so far decide."""
        if master.failover_state != WAIT_START or not master.asking_votes:
            return
        epoch, forced = master.failover_epoch, master.flags & FORCE_FAILOVER
        accepted = (self._monitor.config.my_id, "") if forced else (self._monitor.config.my_id,)
        votes, still_open = 1, 0
        for sentinel in master.sentinels.values():
            if sentinel.answered_epoch == epoch:
                if forced and sentinel.leader not in accepted:
                    self._not_elected(master)  # another failover is under way
                    return
                votes += sentinel.leader in accepted and sentinel.leader_epoch == epoch
            elif sentinel.link.usable or forced:
                still_open += 1
        needed = (len(master.sentinels) + 1) // 2 + 1 if forced else self.votes_needed(master)
        if votes >= needed:
            self._monitor.failovers.lead(master)
        elif votes + still_open < needed:
            self._not_elected(master)

    def _not_elected(self, master: Master) -> None:
        master.lost_votes += 1
        wait = self._monitor.env.random.randint(RETRY_LEAST, RETRY_MOST)
        self._monitor.failovers.abort(master, "-failover-abort-not-elected", wait)
        self._monitor.detection.agree(master)

    def _alone(self, master: Master) -> None:
        """The failover was asked for, and there is no majority that could keep others off its epoch: take one that nobody will come to by counting."""
        self._stand(master, self._monitor.env.random.randint(*LEAP))
        self._vote(master, self._monitor.config.my_id, master.failover_epoch)
        self._monitor.state.when_durable(lambda _problem: self._lead_alone(master))

    def _lead_alone(self, master: Master) -> None:
        if master.failover_state == WAIT_START:
            self._monitor.failovers.lead(master)

    # ---- the voter

    def request(self, master: Master, epoch: int, runid: str, answer: Callable[[str, int], None]) -> None:
        """Another sentinel wants our vote; ``answer`` gets the vote we last gave, and its epoch, once they are durable."""
        monitor = self._monitor
        if not monitor.epochs.check(epoch, "vote request", runid):
            answer("*", 0)
            return
        if epoch > monitor.config.current_epoch:
            monitor.adopt_epoch(epoch, master)
        free = master.leader_epoch < epoch and monitor.config.current_epoch <= epoch
        if master.config.strict:
            candidate = master.sentinels.get(runid)
            free = (
                free and candidate is not None and candidate.link.ours
            )  # others may promote a replica that lacks writes
        if free and self._settling(master):
            # nobody gets this vote, and everybody may rely on that
            master.leader, master.leader_epoch, master.abstained_epoch = "", epoch, epoch
            monitor.state.changed(master)
        elif free and not self._bound(master, runid):
            if master.failover_state == WAIT_START:
                monitor.failovers.abort(master, "-failover-abort-not-elected", 0)
            self._vote(master, runid, epoch)
        leader, leader_epoch = master.leader, master.leader_epoch
        if not leader and leader_epoch == epoch != master.abstained_epoch:
            leader_epoch = 0  # we have forgotten who got this vote, and must not seem to have abstained
        monitor.state.when_durable(lambda problem: answer("*", 0) if problem else answer(leader or "*", leader_epoch))

    def _bound(self, master: Master, runid: str) -> bool:
        """Whether a vote for ``runid`` could start a second failover beside one that is under way."""
        if master.failover_state != NO_FAILOVER:
            return master.failover_state != WAIT_START or bool(master.flags & FORCE_FAILOVER)
        now = self._monitor.env.now()
        return master.leader != runid and self._promised_until(master, now) > now

    def _settling(self, master: Master) -> bool:
        """Whether the master is new, and well as far as we can tell by now."""
        now = self._monitor.env.now()
        if master.failover_state != NO_FAILOVER or not master.switched_at or now - master.switched_at >= SETTLING:
            return False
        since = master.link.ping_since
        return not master.flags & S_DOWN and (not since or now - since < master.down_after_ms * MILLISECOND // 2)

    def _vote(self, master: Master, runid: str, epoch: int) -> None:
        master.leader = runid
        master.leader_epoch = epoch
        master.voted_at = self._monitor.env.now()
        self._monitor.state.changed(master)
        self._monitor.events.plain(WARNING, "+vote-for-leader", f"{runid} {epoch}", master)
