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
from typing import Protocol
from zlib import crc32

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.epochs import Epochs
from quorate.sentinel.monitor.events import WARNING, Events
from quorate.sentinel.monitor.failover_state import FailoverState
from quorate.sentinel.monitor.instances import (
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    NO_FAILOVER,
    O_DOWN,
    S_DOWN,
    WAIT_START,
    Master,
)
from quorate.sentinel.monitor.persistence import Persistence
from quorate.sentinel.monitor.tilt import Tilt

SLOT = 40 * MILLISECOND
"""Between the starts of two candidates; longer than a vote takes, which needs two saves one after the other. Where the disk is slow it is longer still."""
_DOUBLINGS_MAX = 5
JITTER = 5 * MILLISECOND
VOTE_TIMEOUT = 1000 * MILLISECOND
"""How long a candidate waits for votes."""
FORCED_VOTE_TIMEOUT = 500 * MILLISECOND
EPOCH_LEAP = (1000, 100_000)
RETRY_MIN, RETRY_MAX = 20, 300
"""Milliseconds until the next attempt after a vote that nobody won."""
VOTE_GRACE = 1000 * MILLISECOND
"""For the sentinel that we voted for, when it can no longer be reached, or says that it does nothing."""
RECHECK_INTERVAL = 50 * MILLISECOND
SETTLING_PERIOD = 10_000 * MILLISECOND
"""After a switch an original may take the new master for down: it connects late, and counts what others said of the old one. While we see the new master well it gets no vote."""


class ElectionListener(Protocol):
    """The receiver of an ``Election``'s results."""

    def request_votes(self) -> None:
        """This sentinel's own vote is durable, so the vote requests can be sent."""

    def elected(self) -> None:
        """This sentinel is the leader of the failover."""

    def not_elected(self, retry_ms: int) -> None:
        """This sentinel lost the election, and may try again in ``retry_ms`` milliseconds."""

    def withdrawn(self) -> None:
        """This sentinel gave up its candidacy to vote for a candidate with a newer epoch."""


class Election:
    def __init__(
        self,
        master: Master,
        state: FailoverState,
        env: Environment,
        config: SentinelConfig,
        parameters: DebugParameters,
        events: Events,
        persistence: Persistence,
        tilt: Tilt,
        epochs: Epochs,
        listener: ElectionListener,
    ) -> None:
        self._master = master
        self._state = state
        self._env = env
        self._config = config
        self._parameters = parameters
        self._events = events
        self._persistence = persistence
        self._tilt = tilt
        self._epochs = epochs
        self._listener = listener
        self._timer: Timer | None = None
        """Starts the candidacy when it is this sentinel's turn."""

    # ---- the candidate

    def schedule(self) -> None:
        """The master is objectively down: stand for election when it is our turn."""
        if self._master.failover_state == NO_FAILOVER and self._timer is None:
            self._start_at(max(self._env.now(), self._master.retry_at) + self._start_delay())

    def stop(self) -> None:
        """Cancel a scheduled candidacy."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start_delay(self) -> int:
        """How long to let those before us go first."""
        slot = min(
            max(SLOT, 3 * self._persistence.save_time) << min(self._master.lost_votes, _DOUBLINGS_MAX), VOTE_TIMEOUT
        )
        return self._rank() * slot + int(JITTER * self._env.random.random())

    def _rank(self) -> int:
        """How many of the reachable sentinels come before this one. Each master has its own order, so that no sentinel leads all failovers."""
        salt = crc32(self._master.name.encode("utf-8", "surrogateescape"))
        mine = crc32(self._config.my_id.encode(), salt)
        return sum(
            [
                1
                for sentinel in self._master.sentinels.values()
                if sentinel.link.usable and crc32(sentinel.runid.encode(), salt) < mine
            ]
        )

    def _start_at(self, when: int) -> None:
        self._timer = self._env.call_at(when, self._start_if_allowed)

    def _start_if_allowed(self) -> None:
        self._timer = None
        if not self._tilt.beat() or not self._master.flags & O_DOWN or self._master.failover_state != NO_FAILOVER:
            return
        now = self._env.now()
        until = self._blocked_until(now)
        if until > now:
            self._start_at(until + self._start_delay())
        elif self._reachable() < self.votes_needed():
            self._start_at(now + 2 * RECHECK_INTERVAL)
        else:
            self.start()

    def _blocked_until(self, now: int) -> int:
        """Until when somebody else's failover is to be left alone, as far as we know now; it may be longer when that time has come."""
        for sentinel in self._master.sentinels.values():
            if sentinel.leading_epoch > self._master.config_epoch and sentinel.link.usable:
                return now + RECHECK_INTERVAL
        return self._vote_binds_until(now)

    def _vote_binds_until(self, now: int) -> int:
        """Until when our last vote keeps us from standing, and from voting for another one."""
        master = self._master
        if master.leader in ("", self._config.my_id) or not master.voted_at:
            return 0
        chosen = master.sentinels.get(master.leader)
        if chosen is None or not chosen.link.usable or chosen.flags & S_DOWN:
            return master.voted_at + VOTE_GRACE
        if chosen.leading_epoch >= master.leader_epoch:
            return now + RECHECK_INTERVAL
        if chosen.link.is_quorate:
            return master.voted_at + VOTE_GRACE
        return master.voted_at + self._parameters.election_timeout * MILLISECOND

    def _reachable(self) -> int:
        others = self._master.sentinels.values()
        return 1 + sum([1 for sentinel in others if sentinel.link.usable and not sentinel.flags & S_DOWN])

    def votes_needed(self) -> int:
        return max((len(self._master.sentinels) + 1) // 2 + 1, self._master.config.quorum)

    def start(self, forced: bool = False) -> None:
        """Begin a failover. ``forced``: somebody asked for it. Then votes only make sure that nobody else leads one in the same epoch."""
        master = self._master
        self._state.enter(WAIT_START)
        master.flags |= FAILOVER_IN_PROGRESS | (FORCE_FAILOVER if forced else 0)
        master.requesting_votes = False
        master.failover_start_at = self._env.now()
        self._raise_epoch(1)
        self._events.emit_for(WARNING, "+try-failover", master)
        self._vote(self._config.my_id, master.failover_epoch)
        epoch = master.failover_epoch

        def durable(error: str) -> None:
            if master.failover_epoch != epoch or master.failover_state != WAIT_START:
                return
            if error and not forced:
                self._not_elected()
                return
            master.requesting_votes = True
            late = self._leap_epoch if forced else self._not_elected
            self._state.step_at(self._env.now() + self._vote_timeout(), late)
            self._listener.request_votes()
            self.count()

        self._persistence.when_durable(durable)

    def _raise_epoch(self, step: int) -> None:
        config = self._config
        config.current_epoch += step
        self._master.failover_epoch = config.current_epoch
        self._events.emit(WARNING, "+new-epoch", str(config.current_epoch), self._master)

    def _vote_timeout(self) -> int:
        timeout = min(self._parameters.election_timeout, self._master.config.failover_timeout_ms)
        return min(FORCED_VOTE_TIMEOUT if self._master.flags & FORCE_FAILOVER else VOTE_TIMEOUT, timeout * MILLISECOND)

    def count(self) -> None:
        """See whether the votes so far decide."""
        master = self._master
        if master.failover_state != WAIT_START or not master.requesting_votes:
            return
        epoch, forced = master.failover_epoch, master.flags & FORCE_FAILOVER
        accepted = (self._config.my_id, "") if forced else (self._config.my_id,)
        votes, still_open = 1, 0
        for sentinel in master.sentinels.values():
            if sentinel.replied_epoch == epoch:
                if forced and sentinel.leader not in accepted:
                    self._not_elected()  # another failover is under way
                    return
                votes += sentinel.leader in accepted and sentinel.leader_epoch == epoch
            elif sentinel.link.usable or forced:
                still_open += 1
        needed = (len(master.sentinels) + 1) // 2 + 1 if forced else self.votes_needed()
        if votes >= needed:
            self._listener.elected()
        elif votes + still_open < needed:
            self._not_elected()

    def _not_elected(self) -> None:
        self._master.lost_votes += 1
        wait = self._env.random.randint(RETRY_MIN, RETRY_MAX)
        self._listener.not_elected(wait)

    def _leap_epoch(self) -> None:
        """The failover was asked for, and there is no majority that could keep others off its epoch: take one that nobody will come to by counting."""
        self._raise_epoch(self._env.random.randint(*EPOCH_LEAP))
        self._vote(self._config.my_id, self._master.failover_epoch)
        self._persistence.when_durable(lambda _problem: self._lead_alone())

    def _lead_alone(self) -> None:
        if self._master.failover_state == WAIT_START:
            self._listener.elected()

    # ---- the voter

    def request(self, epoch: int, runid: str, reply: Callable[[str, int], None]) -> None:
        """Another sentinel wants our vote; ``reply`` gets the vote we last gave, and its epoch, once they are durable."""
        master = self._master
        if not self._epochs.check(epoch, "vote request", runid):
            reply("*", 0)
            return
        if epoch > self._config.current_epoch:
            self._epochs.adopt(epoch, master)
        free = master.leader_epoch < epoch and self._config.current_epoch <= epoch
        if master.config.strict:
            candidate = master.sentinels.get(runid)
            free = (
                free and candidate is not None and candidate.link.is_quorate
            )  # others may promote a replica that lacks writes
        if free and self._is_settling():
            # nobody gets this vote, and everybody may rely on that
            master.leader, master.leader_epoch, master.abstained_epoch = "", epoch, epoch
            self._persistence.changed(master)
        elif free and not self._is_bound(runid):
            if master.failover_state == WAIT_START:
                self._listener.withdrawn()
            self._vote(runid, epoch)
        leader, leader_epoch = master.leader, master.leader_epoch
        if not leader and leader_epoch == epoch != master.abstained_epoch:
            leader_epoch = 0  # we have forgotten who got this vote, and must not seem to have abstained
        self._persistence.when_durable(lambda error: reply("*", 0) if error else reply(leader or "*", leader_epoch))

    def _is_bound(self, runid: str) -> bool:
        """Whether a vote for ``runid`` could start a second failover beside one that is under way."""
        master = self._master
        if master.failover_state != NO_FAILOVER:
            return master.failover_state != WAIT_START or bool(master.flags & FORCE_FAILOVER)
        now = self._env.now()
        return master.leader != runid and self._vote_binds_until(now) > now

    def _is_settling(self) -> bool:
        """Whether the master is new, and well as far as we can tell by now."""
        master = self._master
        now = self._env.now()
        if (
            master.failover_state != NO_FAILOVER
            or not master.switched_at
            or now - master.switched_at >= SETTLING_PERIOD
        ):
            return False
        since = master.link.ping_since
        return not master.flags & S_DOWN and (not since or now - since < master.down_after_ms * MILLISECOND // 2)

    def _vote(self, runid: str, epoch: int) -> None:
        master = self._master
        master.leader = runid
        master.leader_epoch = epoch
        master.voted_at = self._env.now()
        self._persistence.changed(master)
        self._events.emit(WARNING, "+vote-for-leader", f"{runid} {epoch}", master)
