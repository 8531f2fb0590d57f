"""Planted bugs in dynamic reconfiguration: the rules in ``zab.configuration``, and the order of the file writes."""

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from tests.servers.mutation.bugs import Bug, Patch

from lab.simulation.zookeeper.options import GLOBAL_SESSIONS
from lab.simulation.zookeeper.run import SIMULATION
from quorate.common.disk import Done, Operation, Remove, Sync
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.configuration import Configuration, ServerSpec
from quorate.servers.consensus.zab.leader import Leader, LearnerState
from quorate.servers.consensus.zab.learner import Learner
from quorate.servers.consensus.zab.messages import Activate, FollowerInfo, NewLeader, Notification
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.zookeeper.config import dynamic_files
from quorate.servers.zookeeper.config.dynamic_files import NEXT_SUFFIX, DynamicFiles
from quorate.servers.zookeeper.persistence.store import Store
from quorate.servers.zookeeper.protocol.requests import ReconfigRequest
from quorate.servers.zookeeper.server.reconfig import ANY_VERSION, Reconfigurer

_consider_commit = Leader._consider_commit
_activate = Leader._activate
_receive_info = Leader._receive_info
_receive_activate = Learner._receive_activate
_receive_new_leader = Learner._receive_new_leader
_compare_configurations = Peer._compare_configurations
_prepare = Reconfigurer.prepare
_activate_files = DynamicFiles._activate
_replace = dynamic_files._replace

# ---- the rules


def _unordered(self: Store, write: Callable[[Done], None], done: Done) -> None:
    write(done)


def _commit_with_old_quorum(self: Leader) -> None:
    _consider_commit(self)
    pending = self._replica.pending
    if pending is not None and not self.retired:
        acked = {learner.sid: learner.acked for learner in self.learners.values() if not learner.observer}
        acked[self._settings.sid] = self._durable_zxid
        if self._replica.active.acknowledged(acked) >= pending.version:
            self._activate(pending, acked)


def _forget_replaced(self: Leader, configuration: Configuration, acked: dict[int, int]) -> None:
    _activate(self, configuration, acked)
    self._replaced.clear()


def _activate_in_memory(self: Learner, packet: Activate) -> None:
    pending = self._replica.pending
    if pending is not None and pending.version == packet.zxid:
        self._replica.active, self._replica.pending = pending, None
    _receive_activate(self, packet)


def _ignore_configuration(self: Peer, sender: int, notification: Notification) -> None:
    """Keep the active configuration, whatever the vote carries."""


def _ignore_if_pending(self: Peer, sender: int, notification: Notification) -> None:
    if self.replica.pending is None:
        _compare_configurations(self, sender, notification)


def _admit_newer(self: Leader, learner: LearnerState, info: FollowerInfo) -> None:
    version = min(info.config_version, self._replica.active.version)
    _receive_info(self, learner, FollowerInfo(info.sid, info.accepted_epoch, info.observer, version))


def _active_quorum(self: Leader, sids: Collection[int]) -> bool:
    return self._replica.active.is_quorum(sids)


def _activate_at_new_leader(self: Learner, packet: NewLeader) -> None:
    _receive_new_leader(self, packet)
    if self._replica.pending is not None and self._replica.pending.reconfigured:
        self._replica.activate(self._replica.pending)


def _any_version(self: Reconfigurer, request: ReconfigRequest, zxid: int) -> Configuration:
    return _prepare(self, ReconfigRequest(request.joining, request.leaving, request.members, ANY_VERSION), zxid)


# ---- the files


def _zoo_cfg_first(self: DynamicFiles, active: Configuration, myself: ServerSpec) -> list[Operation]:
    operations, count = _activate_files(self, active, myself), len(_replace("", b""))
    return operations[count:] + operations[:count]


def _pending_removed_first(self: DynamicFiles, active: Configuration, myself: ServerSpec) -> list[Operation]:
    return [Remove(self._name + NEXT_SUFFIX), Sync(""), *_activate_files(self, active, myself)]


def _replace_unsynced(name: str, data: bytes) -> list[Operation]:
    return [step for step in _replace(name, data) if not (isinstance(step, Sync) and step.path)]


def _not_settled(self: DynamicFiles, done: Done) -> None:
    done(None)


_OFTEN: Final = {
    "voters": 3,
    "observers": 0,
    "spares": 2,
    "reconfigs": 30,
    "tick": 100 * MILLISECOND,
    "duration": 3000 * MILLISECOND,
    "disk_latency": 3 * MILLISECOND,
    "delay": MILLISECOND,
    "clients": 1,
    "requests": 100,
    "session_ticks": 8,
    "sniper": 0.1,
    "faults": 20,
    "core_only": False,
    "expiry": False,
    **GLOBAL_SESSIONS,
}


def _with(*faults: str, **options: object) -> dict[str, object]:
    return {**_OFTEN, "enabled": ["reconfig", *faults], **options}


_bug = partial(Bug, SIMULATION)

BUGS: Final = (
    _bug(
        "entry-before-pending",
        "A reconfig is logged while its configuration is still being written (rule 1).",
        Patch(Store, "in_order", _unordered),
        options=_with("blackout", disk_latency=10 * MILLISECOND, reconfigs=60, duration=6000 * MILLISECOND, faults=60),
    ),
    _bug(
        "old-quorum-commits-reconfig",
        "A quorum of the old configuration alone commits a reconfig (rule 2).",
        Patch(Leader, "_consider_commit", _commit_with_old_quorum),
        options=_with("slow_disk"),
    ),
    _bug(
        "old-quorum-dropped-early",
        "Entries that were proposed during a reconfig need only the new quorum after its commit (rule 2).",
        Patch(Leader, "_activate", _forget_replaced),
        options=_with("slow_disk", clients=3, requests=600),
    ),
    _bug(
        "activated-in-memory",
        "A follower acknowledges entries of a new configuration that it has activated only in memory (rule 3).",
        Patch(Learner, "_receive_activate", _activate_in_memory),
        options=_with(),
    ),
    _bug(
        "votes-without-configuration",
        "A member ignores a newer configuration in a vote (rule 4).",
        Patch(Peer, "_compare_configurations", _ignore_configuration),
        options=_with("crash"),
    ),
    _bug(
        "newer-learner-admitted",
        "A member with a pending configuration ignores newer ones, in votes and as a leader in FOLLOWERINFO (rule 5).",
        Patch(Peer, "_compare_configurations", _ignore_if_pending),
        Patch(Leader, "_receive_info", _admit_newer),
        options=_with("sniper", blind=True),
    ),
    _bug(
        "discovery-with-old-quorum",
        "A leader with a pending configuration establishes its epoch with the old quorum alone (rule 6).",
        Patch(Leader, "_has_quorums", _active_quorum),
        options=_with("sniper"),
    ),
    _bug(
        "newleader-activates",
        "A learner activates the configuration in NEWLEADER, which may not be committed (rule 7).",
        Patch(Learner, "_receive_new_leader", _activate_at_new_leader),
        options=_with("sniper"),
    ),
    _bug(
        "reconfig-version-ignored",
        "A conditional reconfig succeeds on any version.",
        Patch(Reconfigurer, "prepare", _any_version),
        options=_with(),
    ),
    _bug(
        "zoo-cfg-before-dynamic-file",
        "zoo.cfg names a dynamic file before that file is written.",
        Patch(DynamicFiles, "_activate", _zoo_cfg_first),
        options=_with("sniper"),
    ),
    _bug(
        "pending-removed-first",
        "The file of the pending configuration is removed before the new active one is in place.",
        Patch(DynamicFiles, "_activate", _pending_removed_first),
        options=_with("sniper"),
    ),
    _bug(
        "dynamic-file-not-synced",
        "A configuration file is renamed into place without an fsync.",
        Patch(dynamic_files, "_replace", _replace_unsynced),
        options=_with("power"),
    ),
    _bug(
        "recovered-files-not-synced",
        "A restarted member treats configuration files in the page cache as durable.",
        Patch(DynamicFiles, "settle", _not_settled),
        options=_with("sniper"),
    ),
)
