"""Deliberate bugs in the monitor of Redis: each must be noticed, or what the simulation finds in good code means nothing."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from tests.mutation.bugs import Bug, Catalogue, Patch

from quorate.common.environment import MILLISECOND
from quorate.sentinel.monitor import persistence, replication_ids
from quorate.sentinel.monitor.election import Election
from quorate.sentinel.monitor.epochs import Epochs
from quorate.sentinel.monitor.failover import Failover
from quorate.sentinel.monitor.hello_handler import HelloHandler
from quorate.sentinel.monitor.info_handler import InfoHandler
from quorate.sentinel.monitor.instances import MASTER, Instance, Master, RedisReplica
from quorate.sentinel.monitor.persistence import Persistence
from quorate.sentinel.monitor.strict import FenceGuard, StrictSelection
from quorate.sentinel.monitor.switchover import Switchover
from quorate.sentinel.monitor.tilt import Tilt
from quorate.simulation.engine.scheduler import SECOND
from quorate.simulation.sentinel.run import SIMULATION

_record = persistence.record
_heard = HelloHandler.process
_claims = InfoHandler._claims_to_be_master
_beat = Tilt.beat
_count = Election.count


def _told_before_saved(self: Persistence, done: Callable[[str], None]) -> None:
    self._schedule_save()
    done("")


def _votes_again(self: Election, epoch: int, runid: str, reply: Callable[[str, int], None]) -> None:
    if epoch > self._config.current_epoch:
        self._epochs.adopt(epoch, self._master)
    self._vote(runid, epoch)
    self._persistence.when_durable(lambda problem: reply(runid, epoch))


def _without_sentinels(master: Master) -> None:
    _record(master)
    master.config.sentinels = []


def _without_votes(master: Master) -> None:
    _record(master)
    master.config.leader_epoch = 0


def _older_hellos_count(self: HelloHandler, payload: bytes) -> None:
    fields = payload.split(b",")
    master = self._topology.masters.get(fields[4].decode()) if len(fields) == 8 else None
    if master is None:
        return
    epoch, master.config_epoch = master.config_epoch, -1
    _heard(self, payload)
    if master.config_epoch == -1:
        master.config_epoch = epoch


def _whatever_its_name(self: HelloHandler, payload: bytes) -> None:
    fields = payload.split(b",")
    if len(fields) == 8:
        fields[4] = next(iter(self._topology.masters)).encode()
    _heard(self, b",".join(fields))


def _one_vote_is_enough(self: Election) -> int:
    return 1


def _only_the_promoted(self: InfoHandler, replica: RedisReplica, now: int) -> None:
    if replica is replica.master.promoted:
        _claims(self, replica, now)


def _by_priority(self: StrictSelection) -> None:
    failover = self._abort.__self__  # type: ignore[attr-defined]
    failover.refresh(failover._select)


def _all_are_there(self: StrictSelection, reached: list[RedisReplica]) -> str:
    return ""


def _any_history(server: Instance, replid: str) -> int:
    return server.offset


def _without_the_absent(self: StrictSelection, reached: list[RedisReplica]) -> str:
    """Only a replica that was connected to the master when we last saw it counts."""
    master = self._master
    absent = [one for one in master.replicas.values() if one not in reached and f"ip={one.address.ip}," in master.info]
    return ", ".join([str(replica.address) for replica in absent])


def _not_told(self: Failover) -> None:
    """The promoted replica is taken for a master before it says that it is one."""
    master = self._master
    assert master.promoted is not None
    master.promoted.role_reported = MASTER
    self._events.emit_for(30, "+failover-state-wait-promotion", master.promoted)
    self._state.enter("wait_promotion")
    self.promoted(master.promoted)


def _for_ever(self: Tilt) -> bool:
    if self.active:
        self.at = self._env.now()
    return _beat(self)


def _nobody_is_asked(self: Election) -> None:
    if self._master.flags & (1 << 8):
        self._listener.elected()
    else:
        _count(self)


def _at_once(*arguments: Any) -> int:
    return 0


def _always(*arguments: Any) -> bool:
    return True


def _never(*arguments: Any) -> bool:
    return False


_bug = partial(Bug, SIMULATION, without=("liar",))

_CRASHES: Final = ("crash", "power", "blackout", "isolated")
_STRICT: Final = {"strict": True, "keeps_data": True, "replicas": 2, "think": 20 * MILLISECOND, "faults": 20}
_AMBUSH: Final = {
    **_STRICT,
    "enabled": ["ambush"],
    "think": 200 * MILLISECOND,
    "faults": 24,
    "again": False,
    "duration": 25 * SECOND,
    "down_after": 200 * MILLISECOND,
}
_SOON: Final = {"down_after": 200 * MILLISECOND, "duration": 20 * SECOND, "faults": 15}

BUGS: Final = Catalogue(
    _bug("told-before-saved", "votes and epochs are told before they are on disk", Patch(Persistence, "when_durable", _told_before_saved), faults=_CRASHES, options=_SOON),
    _bug("votes-twice", "a sentinel votes for whoever asks, several times in an epoch", Patch(Election, "request", _votes_again), faults=("isolated",), options=_SOON),
    _bug("votes-not-kept", "the epoch of the last vote is not in the file", Patch(persistence, "record", _without_votes), faults=_CRASHES, options=_SOON),
    _bug("sentinels-not-kept", "the other sentinels are not in the file, so that one alone is a majority after a restart", Patch(persistence, "record", _without_sentinels), faults=_CRASHES, options={**_SOON, "quorum": 1}),
    _bug("no-majority", "a candidate's own vote is enough", Patch(Election, "votes_needed", _one_vote_is_enough), faults=("isolated",), options=_SOON),
    _bug("older-hellos", "a hello with an older configuration counts", Patch(HelloHandler, "process", _older_hellos_count), faults=("isolated",), options=_SOON),
    _bug("hellos-of-others", "hellos about another master count for this one", Patch(HelloHandler, "process", _whatever_its_name), faults=("stranger",)),
    _bug("nobody-waits", "sentinels do not leave a failover to the one that leads it", Patch(Election, "_blocked_until", _at_once), Patch(Election, "_is_bound", _never), Patch(Election, "_is_settling", _never), Patch(Election, "_rank", _at_once), issue="redis#2370", options={"again": True}),
    _bug("old-master-stays", "an old master that comes back is not made a replica", Patch(InfoHandler, "_claims_to_be_master", _only_the_promoted), options={"again": True}),
    _bug("replicas-stay", "a replica that follows another server is not given back", Patch(InfoHandler, "_follows", _never), faults=("misled",)),
    _bug("strict-by-priority", "strict mode chooses by priority, and does not fence", Patch(StrictSelection, "begin", _by_priority), faults=("lagging",), options={**_STRICT, "priorities": True}),
    _bug("strict-without-some", "strict mode promotes though a replica is missing that may have more", Patch(StrictSelection, "_missing", _all_are_there), faults=("lagging",), options={**_STRICT, "down_after": 200 * MILLISECOND}),
    _bug("strict-without-the-absent", "strict mode promotes without a replica that has left the master, and may come back to it", Patch(StrictSelection, "_missing", _without_the_absent), options={**_STRICT, "enabled": ["reunion"], "think": 100 * MILLISECOND, "again": False}),
    _bug("fences-undone", "a sentinel gives fenced replicas back without looking for a promoted server", Patch(FenceGuard, "may_follow", _always), options=_AMBUSH),
    _bug("any-history", "strict mode compares offsets of different histories", Patch(replication_ids, "offset_in", _any_history), options={**_STRICT, "enabled": ["lagging"], "faults": 10, "sync_delay": 3 * SECOND, "sentinels": 3, "quorum": 2, "failover_timeout": 2 * SECOND, "again": True}),
    _bug("promotion-not-awaited", "the new master is announced before it is one", Patch(Failover, "promote", _not_told), faults=("crash", "isolated"), options=_SOON),
    _bug("tilt-for-ever", "TILT does not end", Patch(Tilt, "beat", _for_ever), faults=("clock", "pause"), options={"again": True, "sentinels": 3, "quorum": 3, "down_after": 3 * SECOND, "faults": 20}),
    _bug("asked-for-at-once", "two failovers that are asked for at once share an epoch", Patch(Election, "count", _nobody_is_asked), faults=("switchover",), options={"faults": 40}),
    _bug("no-pause", "the old master takes writes until the new one is ready", Patch(Switchover, "possible", _never), options={"enabled": ["switchover"], "again": False, "think": 20 * MILLISECOND}),
    _bug("epochs-believed", "a sentinel believes any epoch", Patch(Epochs, "check", _always), faults=("liar",), options={"enabled": [], "faults": 30, "again": False}),
)  # fmt: skip

__getattr__ = BUGS.attribute
