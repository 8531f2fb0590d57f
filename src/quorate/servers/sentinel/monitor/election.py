"""Leader election: the sentinels elect at most one failover leader per epoch (``sentinelVoteLeader`` in Redis).

A candidate increments the epoch, votes for itself and requests votes from the others. A voter votes for the first
candidate whose epoch is newer than its last vote. The winner needs a majority of all sentinels ever known for this
master, and at least ``quorum`` votes. Votes and epochs are saved before they are sent. As in Redis, they are also sent
if the save fails, because a full disk would otherwise prevent every failover.

Redis Sentinel lets all candidates start at once, and retries a split vote only after twice the failover-timeout. It can
also elect two leaders in two epochs, so that one failure causes two failovers. Quorate avoids this without changing the
protocol:

* **Candidates take turns.** They start one slot apart, in an order derived from the run ids and the master's name. The
  first one usually has its votes before the second one starts.
* **Candidates check first.** The replies to ODOWN queries (``objective_down``) show whether another sentinel is a
  candidate or a leader. While one is, this sentinel neither stands nor votes for a third, for at most twice the
  failover-timeout. It also increments the epoch only if enough sentinels are reachable to win.
* **Split votes are retried** after a random delay of less than a second. Each one doubles the slot, because a vote
  takes longer when sentinels are short of CPU. A candidate that has not won yields to one with a newer epoch.
* **A new master is protected.** Right after a switch, this sentinel does not vote against a new master that replies to
  it.
* Redis Sentinel does not report its progress. After voting for one, this sentinel waits for the election-timeout.
"""

from collections.abc import Callable
from typing import Protocol
from zlib import crc32

from quorate.common.environment import Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.sentinel import timings
from quorate.servers.sentinel.monitor.events import WARNING
from quorate.servers.sentinel.monitor.failover_state import FailoverState
from quorate.servers.sentinel.monitor.instances import (
    FORCE_FAILOVER,
    NO_FAILOVER,
    O_DOWN,
    S_DOWN,
    WAIT_START,
    Sentinel,
)
from quorate.servers.sentinel.monitor.services import Services

_DOUBLINGS_MAX = 5
EPOCH_LEAP = (1000, 100_000)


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
    """This sentinel's role as a candidate and as a voter for one master."""

    def __init__(self, state: FailoverState, services: Services, listener: ElectionListener) -> None:
        self._master = state.master
        self._state = state
        self._env = services.env
        self._config = services.config
        self._parameters = services.parameters
        self._events = services.events
        self._persistence = services.persistence
        self._tilt = services.tilt
        self._epochs = services.epochs
        self._listener = listener
        self._timer: Timer | None = None
        """Starts the candidacy when it is this sentinel's turn."""
        self._request_expires_at = 0

    # ---- Candidate

    def schedule(self) -> None:
        """Stand for election when it is this sentinel's turn. The master is in ODOWN."""
        if self._master.failover_state == NO_FAILOVER and self._timer is None:
            self._start_at(max(self._env.now(), self._master.retry_at) + self._start_delay())

    def stop(self) -> None:
        """Cancel a scheduled candidacy."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start_delay(self) -> int:
        """Return the delay that lets the sentinels of lower rank go first."""
        slot = min(
            max(timings.CANDIDATE_SLOT, 3 * self._persistence.save_time)
            << min(self._master.lost_votes, _DOUBLINGS_MAX),
            timings.VOTE_TIMEOUT,
        )
        return self._rank() * slot + int(timings.CANDIDATE_JITTER * self._env.random.random())

    def _rank(self) -> int:
        """Return the number of reachable sentinels that go before this one.

        Each master has its own order, so that no single sentinel leads all failovers.
        """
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
            self._start_at(now + 2 * timings.RECHECK_INTERVAL)
        else:
            self._start(forced=False)

    def _blocked_until(self, now: int) -> int:
        """Return the time until which another sentinel's failover blocks this one's. The caller must then recheck."""
        for sentinel in self._master.sentinels.values():
            if sentinel.leading_epoch > self._master.config_epoch and self._may_finish(sentinel, now):
                return now + timings.RECHECK_INTERVAL
        return self._vote_binds_until(now)

    def _may_finish(self, leader: Sentinel, now: int) -> bool:
        """Return whether to keep waiting for a leader. One that hangs or is in TILT mode keeps its connections."""
        timeout = 2 * self._master.config.failover_timeout_ms * MILLISECOND
        return leader.link.usable and now - leader.leading_at < timeout

    def _vote_binds_until(self, now: int) -> int:
        """Return the time until which the last vote prevents a candidacy and a vote for another sentinel."""
        master = self._master
        if master.leader in ("", self._config.my_id) or not master.voted_at:
            return 0
        chosen = master.sentinels.get(master.leader)
        if chosen is None or not chosen.link.usable or chosen.flags & S_DOWN:
            return master.voted_at + timings.VOTE_GRACE
        if chosen.leading_epoch >= master.leader_epoch and self._may_finish(chosen, now):
            return now + timings.RECHECK_INTERVAL
        if chosen.link.is_quorate:
            return master.voted_at + timings.VOTE_GRACE
        return master.voted_at + self._parameters.election_timeout * MILLISECOND

    def _reachable(self) -> int:
        others = self._master.sentinels.values()
        return 1 + sum([1 for sentinel in others if sentinel.link.usable and not sentinel.flags & S_DOWN])

    def _majority(self) -> int:
        return (len(self._master.sentinels) + 1) // 2 + 1

    def votes_needed(self) -> int:
        return max(self._majority(), self._master.config.quorum)

    def force(self) -> None:
        """Start the election for SENTINEL FAILOVER. Its votes only ensure that the epoch has no other leader."""
        self._request_expires_at = self._env.now() + timings.REQUEST_LIFETIME
        self._start(forced=True)

    def _start(self, forced: bool) -> None:
        """Start an election in a new epoch."""
        master = self._master
        self._state.enter(WAIT_START)
        master.flags |= FORCE_FAILOVER if forced else 0
        master.requesting_votes = False
        master.failover_start_at = self._env.now()
        self._raise_epoch(1)
        self._events.emit_for(WARNING, "+try-failover", master)
        self._vote(self._config.my_id, master.failover_epoch)
        epoch = master.failover_epoch

        def durable(_error: StorageError | None) -> None:
            if master.failover_epoch != epoch or master.failover_state != WAIT_START:
                return
            master.requesting_votes = True
            late = self._forced_vote_expired if forced else self._not_elected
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
        return min(
            timings.FORCED_VOTE_TIMEOUT if self._master.flags & FORCE_FAILOVER else timings.VOTE_TIMEOUT,
            timeout * MILLISECOND,
        )

    def count(self) -> None:
        """Count the votes, and report the result if they decide the election."""
        master = self._master
        if master.failover_state != WAIT_START or not master.requesting_votes:
            return
        missing = [one for one in master.sentinels.values() if one.replied_epoch != master.failover_epoch]
        if master.flags & FORCE_FAILOVER:
            self._count_forced(missing)
        elif self._votes() >= self.votes_needed():
            self._listener.elected()
        elif self._votes() + sum([one.link.usable for one in missing]) < self.votes_needed():
            self._not_elected()

    def _count_forced(self, missing: list[Sentinel]) -> None:
        """Wait for all reachable sentinels. While the master is up, only a leader knows that its failover continues."""
        epoch = self._master.failover_epoch
        contested = any(one.leader_epoch != epoch or _leads_without_votes(one) for one in self._opponents())
        if contested or self._votes() + len(missing) < self._majority():
            self._postpone()
        elif self._votes() >= self._majority() and all(one.flags & S_DOWN or not one.link.usable for one in missing):
            self._listener.elected()

    def _votes(self) -> int:
        """Return the number of our votes. For SENTINEL FAILOVER, it includes abstentions."""
        master = self._master
        accepted = (self._config.my_id, "") if master.flags & FORCE_FAILOVER else (self._config.my_id,)
        return 1 + sum(
            one.replied_epoch == one.leader_epoch == master.failover_epoch and one.leader in accepted
            for one in master.sentinels.values()
        )

    def _opponents(self) -> list[Sentinel]:
        """Return the sentinels that have replied to us with a vote for another failover of the current master."""
        return [
            sentinel
            for sentinel in self._master.sentinels.values()
            if sentinel.replied_epoch == self._master.failover_epoch
            and sentinel.leader not in ("", self._config.my_id)
            and sentinel.leader_epoch > self._master.config_epoch
        ]

    def _forced_vote_expired(self) -> None:
        if self._votes() >= self._majority():
            self._listener.elected()
        elif self._opponents():
            self._postpone()
        else:
            self._leap_epoch()

    def _postpone(self) -> None:
        """Keep a SENTINEL FAILOVER that has lost its election, and stand again when the votes no longer bind.

        Meanwhile, the ODOWN queries show whether another sentinel leads. A switch of the master ends the request, and
        so does a vote for another candidate.
        """
        self._master.requesting_votes = False
        longest_ms = timings.VOTE_RETRY_MAX // MILLISECOND
        delay = timings.VOTE_GRACE + self._env.random.randint(longest_ms, 2 * longest_ms) * MILLISECOND
        self._state.step_at(self._env.now() + delay, self._repeat)

    def _repeat(self) -> None:
        now = self._env.now()
        if now >= self._request_expires_at or any(map(_leads_without_votes, self._opponents())):
            self._not_elected()
        elif self._blocked_until(now) > now:
            self._postpone()
        else:
            self._start(forced=True)

    def _not_elected(self) -> None:
        self._master.lost_votes += 1
        wait = self._env.random.randint(timings.VOTE_RETRY_MIN // MILLISECOND, timings.VOTE_RETRY_MAX // MILLISECOND)
        self._listener.not_elected(wait)

    def _leap_epoch(self) -> None:
        """Lead a forced failover without a majority, in an epoch too far ahead for others to reach by incrementing."""
        self._raise_epoch(self._env.random.randint(*EPOCH_LEAP))
        self._vote(self._config.my_id, self._master.failover_epoch)
        self._persistence.when_durable(lambda _error: self._lead_alone())

    def _lead_alone(self) -> None:
        if self._master.failover_state == WAIT_START:
            self._listener.elected()

    # ---- Voter

    def request(self, epoch: int, runid: str, reply: Callable[[str, int], None]) -> None:
        """Handle a vote request. ``reply`` receives the latest vote and its epoch once their save has ended."""
        master = self._master
        if not self._epochs.check(epoch, "vote request", runid):
            reply("*", 0)
            return
        if epoch > self._config.current_epoch:
            self._epochs.adopt(epoch, master)
        # The leader of a strict master is not elected this way, and any other leader could lose acknowledged writes.
        free = master.leader_epoch < epoch and self._config.current_epoch <= epoch and not master.config.strict
        if free and self._is_settling():
            # Abstain durably, so that the candidate can rely on this vote going to no other.
            master.leader, master.leader_epoch, master.abstention = "", epoch, (epoch, runid)
            self._persistence.changed(master)
        elif free and not self._is_bound(runid):
            if master.failover_state == WAIT_START:
                self._listener.withdrawn()
            self._vote(runid, epoch)
        leader, leader_epoch = master.leader, master.leader_epoch
        if not leader and leader_epoch == epoch and master.abstention != (epoch, runid):
            leader_epoch = 0  # SENTINEL FAILOVER counts an abstention as a vote, so only one candidate may see it.
        self._persistence.when_durable(lambda _error: reply(leader or "*", leader_epoch))

    def _is_bound(self, runid: str) -> bool:
        """Return whether a vote for ``runid`` could start a second failover while one is in progress."""
        master = self._master
        if master.failover_state != NO_FAILOVER:
            insists = bool(master.flags & FORCE_FAILOVER) and master.requesting_votes
            return master.failover_state != WAIT_START or insists
        now = self._env.now()
        return master.leader != runid and self._vote_binds_until(now) > now

    def _is_settling(self) -> bool:
        """Return whether the master was switched recently and appears healthy."""
        master = self._master
        now = self._env.now()
        if (
            master.failover_state != NO_FAILOVER
            or not master.switched_at
            or now - master.switched_at >= timings.SETTLING_PERIOD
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


def _leads_without_votes(sentinel: Sentinel) -> bool:
    """Return whether this is a Redis Sentinel that has voted for itself. It needs no votes for a forced failover."""
    return sentinel.leader == sentinel.runid and not sentinel.link.is_quorate
