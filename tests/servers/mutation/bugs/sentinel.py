"""Planted bugs in Sentinel."""

from collections.abc import Callable
from typing import Any, Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.sentinel.options import (
    ADDRESS_REUSED,
    REPLICA_GONE,
    REPLICA_LOADING,
    REPLICAS_EMPTY,
    RESTARTS_TWICE,
    RETURNS,
    ROLLING_RESTART,
    STATE_LOST,
    SUCCESSOR_EMPTY,
)
from lab.simulation.sentinel.run import SIMULATION
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor import persistence
from quorate.servers.sentinel.monitor.agreement.group import Agreement
from quorate.servers.sentinel.monitor.election import Election
from quorate.servers.sentinel.monitor.epochs import Epochs
from quorate.servers.sentinel.monitor.failover import Failover
from quorate.servers.sentinel.monitor.hello_handler import HelloHandler
from quorate.servers.sentinel.monitor.info_handler import InfoHandler
from quorate.servers.sentinel.monitor.instances import FORCE_FAILOVER, MASTER, Master, RedisReplica
from quorate.servers.sentinel.monitor.persistence import Persistence, SaveCallback
from quorate.servers.sentinel.monitor.replicas import data_guard
from quorate.servers.sentinel.monitor.strict import orders
from quorate.servers.sentinel.monitor.strict.health import Findings
from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet, Position, SetMember
from quorate.servers.sentinel.monitor.strict.leader import Leader
from quorate.servers.sentinel.monitor.strict.servers import Servers
from quorate.servers.sentinel.monitor.strict.session import Session
from quorate.servers.sentinel.monitor.strict.succession import NoSuccessor, Successor
from quorate.servers.sentinel.monitor.switchover import Switchover
from quorate.servers.sentinel.monitor.tilt import Tilt
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo
from quorate.servers.sentinel.protocol.master_health import Blocker

_record = persistence.record
_heard = HelloHandler.process
_claims = InfoHandler._claims_to_be_master
_eligible = Failover.eligible
_beat = Tilt.beat
_count = Election.count
_successor = Leader._successor
_commit = Leader._commit
_claim = orders.claim
_reached_by = Position.reached_by


def _reply_before_saved(self: Persistence, done: SaveCallback) -> None:
    self._schedule_save()
    done(None)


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


def _no_sign(*arguments: Any) -> None:
    return None


def _only_synced(self: Failover) -> list[RedisReplica]:
    return list(filter(data_guard.has_synced, _eligible(self)))


def _same_password(self: Leader) -> str:
    return "unchanged"


def _without_fences(self: Leader) -> None:
    successor = self._successor()
    if isinstance(successor, NoSuccessor):
        self._abort("-failover-abort-no-good-slave")
    else:
        self._promote(successor)


def _among_the_reachable(self: Leader, final: bool = False) -> Successor | NoSuccessor:
    view = self._view
    self._view = view._replace(replicas=tuple(filter(self._servers.replica, view.replicas)))
    found = _successor(self, final)
    self._view = view
    return found


def _by_priority(self: Leader, final: bool = False) -> Successor | NoSuccessor:
    found = _successor(self, final)
    replicas = [(session, member) for member in self._view.replicas if (session := self._servers.replica(member))]
    if isinstance(found, NoSuccessor) or not replicas:
        return found
    return Successor(*min(replicas, key=lambda one: one[0].info.priority), found.floor)


def _at_any_offset(self: Position, info: ParsedInfo) -> int | None:
    return _reached_by(self._replace(offset=0), info)


def _nowhere(self: Position, info: ParsedInfo) -> int | None:
    return None


def _without_floor(self: Leader, value: InSyncSet, then: Callable[[], None] | None = None) -> None:
    _commit(self, value._replace(floor=Position()), then)


def _in_any_history(self: SetMember, info: ParsedInfo, offset: int) -> bool:
    return info.intact and info.offset >= offset


def _by_address(self: Servers, member: SetMember) -> Session | None:
    session = self.at(member.host, member.port)
    return session if session is not None and session.claimed else None


def _closes_no_connection(value: orders.Claim, runid: str) -> orders.Order:
    return tuple([words for words in _claim(value, runid) if words[0] != "CLIENT"])


def _only_if_lost(self: Leader, member: SetMember, master: Session) -> bool:
    return self._servers.lost(member)


def _a_leader_is_enough(self: Findings, agreement: Agreement, check: object) -> Blocker | None:
    return None if agreement.leader else Blocker("no-leader", "the voters have no leader")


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
    if self._master.flags & FORCE_FAILOVER:
        self._listener.elected()
    else:
        _count(self)


def _at_once(*arguments: Any) -> int:
    return 0


def _always(*arguments: Any) -> bool:
    return True


def _never(*arguments: Any) -> bool:
    return False


def _bug(name: str, description: str, *patches: Patch, options: dict[str, Any] | None = None, **more: Any) -> Bug:
    """Define a bug, which is in the default mode unless ``options`` say otherwise."""
    options = {"strict": False, "damage": 0, **(options or {})}
    return Bug(SIMULATION, name, description, *patches, without=("liar",), options=options, **more)


def _strict(*enabled: str, **options: Any) -> dict[str, Any]:
    """Return the options of a small strict deployment that meets only the given faults, and meets them often."""
    return {
        "strict": True,
        "sentinels": 3,
        "quorum": 2,
        "replicas": 2,
        "down_after": 500 * MILLISECOND,
        "failover_timeout": 2 * SECOND,
        "duration": 25 * SECOND,
        "writers": 1,
        "think": 100 * MILLISECOND,
        "again": False,
        "faults": 40,
        "enabled": list(enabled),
        **options,
    }


def _ending(default_ending: int) -> dict[str, Any]:
    """Return the options of a short run whose only fault is its ending."""
    return {"again": True, "default_ending": default_ending, "keeps_data": True, "enabled": [], "duration": 5 * SECOND}


_CRASHES: Final = ("crash", "power", "blackout", "isolated")
_SHORT_TIMEOUTS: Final = {"down_after": 200 * MILLISECOND, "duration": 20 * SECOND, "faults": 15}
_IDLE: Final = {"sentinels": 3, "quorum": 2, "writers": 1, "residents": False, "think": 400 * MILLISECOND}
"""Little load, for a bug that shows only after the whole timeout of a liveness check."""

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
        options={"enabled": ["rogue_client"], "faults": 40, "again": False, "think": 400 * MILLISECOND},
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
            "default_ending": RETURNS,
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
        "unknown-history-stays",
        "Without protect-data, an old master that has restarted twice is taken for foreign, and stays writable.",
        Patch(Master, "guards_foreign_servers", property(_always)),
        options=_ending(RESTARTS_TWICE),
    ),
    _bug(
        "foreign-server-wiped",
        "Despite protect-data, another deployment's server at a known address is made a replica.",
        Patch(data_guard, "foreign_sign", _no_sign),
        options=_ending(ADDRESS_REUSED),
    ),
    _bug(
        "data-conflict-by-default",
        "Without protect-data, an old master stays writable because its successor has restarted empty.",
        Patch(data_guard, "spared", data_guard.would_lose_data),
        options=_ending(SUCCESSOR_EMPTY),
    ),
    _bug(
        "empty-never-promoted",
        "Without protect-data, there is no failover because all replicas have restarted empty.",
        Patch(Failover, "eligible", _only_synced),
        options=_ending(REPLICAS_EMPTY) | _IDLE,
    ),
    _bug(
        "replicas-stay",
        "A replica that follows another server is not reconfigured.",
        Patch(InfoHandler, "_follows", _never),
        faults=("misled",),
        options=_IDLE,
    ),
    _bug(
        "strict-same-password",
        "The password does not change when a replica leaves the in-sync set.",
        Patch(Leader, "_new_password", _same_password),
        options=_strict("absence"),
    ),
    _bug(
        "strict-link-stays",
        "A replica that leaves the in-sync set keeps its link to the master.",
        Patch(orders, "CLOSE_LINKS", ()),
        options=_strict("absence"),
    ),
    _bug(
        "strict-no-fence",
        "A failover does not detach the replicas before it compares their offsets.",
        Patch(Leader, "_fail_over", _without_fences),
        options=_strict("unseen", delay=5 * MILLISECOND, think=5 * MILLISECOND, residents=True),
    ),
    _bug(
        "strict-without-some",
        "A failover proceeds although a missing member may have more data.",
        Patch(Leader, "_successor", _among_the_reachable),
        options=_strict("lagging"),
    ),
    _bug(
        "strict-by-priority",
        "A failover selects by priority instead of offset.",
        Patch(Leader, "_successor", _by_priority),
        options=_strict("lagging", priorities=True),
    ),
    _bug(
        "strict-no-floor",
        "A member is promoted that lacks the writes which former members acknowledged.",
        Patch(Leader, "_commit", _without_floor),
        options=_strict("lagging", backlog=100, sync_delay=3 * SECOND, faults=80),
    ),
    _bug(
        "any-history",
        "Strict mode compares the offsets of different replication histories.",
        Patch(SetMember, "has_reached", _in_any_history),
        options=_strict(
            "isolated", residents=True, sync_delay=3 * SECOND, wait=5 * MILLISECOND, delay=MILLISECOND // 5, faults=80
        ),
    ),
    _bug(
        "strict-restart-unnoticed",
        "Members are identified by address, so a master that restarts with older data stays the master.",
        Patch(Servers, "of", _by_address),
        Patch(Servers, "restarted", _never),
        options=_strict("rollback"),
    ),
    _bug(
        "strict-stale-orders",
        "A new leader does not close the connections of the old one, whose orders then run late.",
        Patch(orders, "claim", _closes_no_connection),
        options=_strict("late_order", "unseen", "switchover", residents=False, think=SECOND, faults=100),
    ),
    _bug(
        "strict-absent-stays",
        "A replica that is gone stays in the in-sync set, and blocks the failover.",
        Patch(Leader, "_should_leave", _only_if_lost),
        options=_strict(again=True, ending=REPLICA_GONE, duration=5 * SECOND, down_after=3 * SECOND, think=SECOND),
    ),
    _bug(
        "strict-waits-for-load",
        "A failover waits until a replica has loaded its snapshot, although another one is complete.",
        Patch(Leader, "_has_last_snapshot", _never),
        options=_strict(again=True, ending=REPLICA_LOADING, duration=SECOND, down_after=3 * SECOND, think=SECOND),
    ),
    _bug(
        "strict-loader-not-frozen",
        "A replica that a failover leaves behind finishes its load, and acknowledges the old master's writes.",
        Patch(orders, "FREEZE", (*orders.WITHHOLD, *orders.UNPAUSE)),
        options=_strict("long_load", residents=True, think=20 * MILLISECOND, faults=10),
    ),
    _bug(
        "strict-restart-is-final",
        "A server that has restarted cannot become the master, so a rolling restart needs SENTINEL RECOVER.",
        Patch(Position, "reached_by", _nowhere),
        options=_strict(
            again=True,
            ending=ROLLING_RESTART,
            keeps_data=True,
            replicas=1,
            duration=SECOND,
            down_after=3 * SECOND,
            think=SECOND,
        ),
    ),
    _bug(
        "strict-old-snapshot",
        "A server that has restarted from an old snapshot becomes the master.",
        Patch(Position, "reached_by", _at_any_offset),
        options=_strict("upgrade", "rollback", keeps_data=True, replicas=1),
    ),
    _bug(
        "strict-green-without-set",
        "The health checks pass whenever the voters have a leader, even if they have lost the in-sync set.",
        Patch(Findings, "blocker", _a_leader_is_enough),
        options=_strict(
            damage=STATE_LOST, duration=SECOND, down_after=3 * SECOND, think=SECOND, link_timeout=3 * SECOND
        ),
    ),
    _bug(
        "promotion-not-awaited",
        "The new master is announced before its promotion is complete.",
        Patch(Failover, "promote", _promote_without_waiting),
        faults=("crash", "isolated"),
        options=_SHORT_TIMEOUTS | _IDLE,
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
