"""Planted bugs in Sentinel."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from tests.mutation.bugs import Bug, Catalog, Patch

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


def _reply_before_saved(self: Persistence, done: Callable[[str], None]) -> None:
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


def _ignore_master_name(self: HelloHandler, payload: bytes) -> None:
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
    """Count only the replicas that were connected to the master in its last INFO."""
    master = self._master
    absent = [one for one in master.replicas.values() if one not in reached and f"ip={one.address.ip}," in master.info]
    return ", ".join([str(replica.address) for replica in absent])


def _promote_without_waiting(self: Failover) -> None:
    """Treat the promoted replica as a master before it reports that role."""
    master = self._master
    assert master.promoted is not None
    master.promoted.role_reported = MASTER
    self._events.emit_for(30, "+failover-state-wait-promotion", master.promoted)
    self._state.enter("wait_promotion")
    self.promoted(master.promoted)


def _without_handover(self: Switchover) -> None:
    self._promote()


def _for_ever(self: Tilt) -> bool:
    if self.active:
        self.at = self._env.now()
    return _beat(self)


def _elect_without_votes(self: Election) -> None:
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
_SHORT_TIMEOUTS: Final = {"down_after": 200 * MILLISECOND, "duration": 20 * SECOND, "faults": 15}

BUGS: Final = Catalog(
    _bug(
        "told-before-saved",
        "Votes and epochs are sent before they are on disk.",
        Patch(Persistence, "when_durable", _reply_before_saved),
        faults=_CRASHES,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "votes-twice",
        "A sentinel votes several times in one epoch.",
        Patch(Election, "request", _votes_again),
        faults=("isolated",),
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "votes-not-kept",
        "The epoch of the last vote is not saved.",
        Patch(persistence, "record", _without_votes),
        faults=_CRASHES,
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "sentinels-not-kept",
        "The other sentinels are not saved, so a restarted sentinel is a majority by itself.",
        Patch(persistence, "record", _without_sentinels),
        faults=_CRASHES,
        options={**_SHORT_TIMEOUTS, "quorum": 1},
    ),
    _bug(
        "no-majority",
        "A candidate's own vote is enough.",
        Patch(Election, "votes_needed", _one_vote_is_enough),
        faults=("isolated",),
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "older-hellos",
        "A hello with an older configuration is accepted.",
        Patch(HelloHandler, "process", _older_hellos_count),
        faults=("isolated",),
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "hellos-of-others",
        "Hellos about another master are applied to this one.",
        Patch(HelloHandler, "process", _ignore_master_name),
        faults=("stranger",),
    ),
    _bug(
        "nobody-waits",
        "Sentinels do not leave a failover to its leader.",
        Patch(Election, "_blocked_until", _at_once),
        Patch(Election, "_is_bound", _never),
        Patch(Election, "_is_settling", _never),
        Patch(Election, "_rank", _at_once),
        issue="redis#2370",
        options={
            "again": True,
            "strict": False,
            "enabled": [],
            "duration": 5 * SECOND,
            "sentinels": 5,
            "quorum": 3,
            "think": 400 * MILLISECOND,
            "residents": False,
        },
    ),
    _bug(
        "old-master-stays",
        "A returning old master is not demoted.",
        Patch(InfoHandler, "_claims_to_be_master", _only_the_promoted),
        options={"again": True},
    ),
    _bug(
        "replicas-stay",
        "A replica that follows another server is not reconfigured.",
        Patch(InfoHandler, "_follows", _never),
        faults=("misled",),
    ),
    _bug(
        "strict-by-priority",
        "Strict mode selects by priority and does not fence.",
        Patch(StrictSelection, "begin", _by_priority),
        faults=("lagging",),
        options={**_STRICT, "priorities": True},
    ),
    _bug(
        "strict-without-some",
        "Strict mode promotes although a missing replica may have more data.",
        Patch(StrictSelection, "_missing", _all_are_there),
        faults=("lagging",),
        options={**_STRICT, "down_after": 200 * MILLISECOND},
    ),
    _bug(
        "strict-without-the-absent",
        "Strict mode promotes without a replica that has disconnected from the master.",
        Patch(StrictSelection, "_missing", _without_the_absent),
        options={**_STRICT, "enabled": ["reunion"], "think": 100 * MILLISECOND, "again": False},
    ),
    _bug(
        "fences-undone",
        "Fences are removed although another server may have been promoted.",
        Patch(FenceGuard, "may_follow", _always),
        options=_AMBUSH,
    ),
    _bug(
        "any-history",
        "Strict mode compares the offsets of different replication histories.",
        Patch(replication_ids, "offset_in", _any_history),
        options={
            **_STRICT,
            "enabled": ["lagging"],
            "faults": 10,
            "sync_delay": 3 * SECOND,
            "sentinels": 3,
            "quorum": 2,
            "failover_timeout": 2 * SECOND,
            "again": True,
        },
    ),
    _bug(
        "promotion-not-awaited",
        "The new master is announced before its promotion is complete.",
        Patch(Failover, "promote", _promote_without_waiting),
        faults=("crash", "isolated"),
        options=_SHORT_TIMEOUTS,
    ),
    _bug(
        "tilt-for-ever",
        "TILT mode never ends.",
        Patch(Tilt, "beat", _for_ever),
        faults=("clock", "pause"),
        options={"again": True, "sentinels": 3, "quorum": 3, "down_after": 3 * SECOND, "faults": 20},
    ),
    _bug(
        "asked-for-at-once",
        "Two failovers that are requested at the same time share an epoch.",
        Patch(Election, "count", _elect_without_votes),
        faults=("switchover",),
        options={"faults": 40},
    ),
    _bug(
        "no-pause",
        "The old master accepts writes until the new one is ready.",
        Patch(Switchover, "begin", _without_handover),
        options={"enabled": ["switchover"], "again": False, "think": 20 * MILLISECOND},
    ),
    _bug(
        "epochs-believed",
        "A sentinel accepts any epoch.",
        Patch(Epochs, "check", _always),
        faults=("liar",),
        options={"enabled": [], "faults": 30, "again": False},
    ),
)

__getattr__ = BUGS.attribute
