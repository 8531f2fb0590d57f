"""Records the steps of a simulated ensemble in the terms of the specification (see ``zab_trace``).

The recorder wraps the calls with which the production driver reports its actions. It does not change the run, and it
costs nothing when it is off. It only decides which moment in a member's execution each step stands for:

- A write counts from the moment when the store reports it as durable. A crash can leave unreported writes on the disk.
  They count once the restarted member has synced its recovered state, because it promises nothing earlier.
- Consecutive applications of entries are one step.

Members without a vote are not part of the specification, and are not recorded.
"""

from collections import deque
from collections.abc import Collection
from typing import Any

from lab.simulation.engine.result import Result
from lab.simulation.zookeeper.run import Run
from lab.spec.zab_trace import Step
from quorate.servers.consensus.zab.messages import NewLeader, State, ZabEntry, epoch_of
from quorate.servers.consensus.zab.peer import Peer, ZabOutput
from quorate.servers.consensus.zab.replica import (
    Append,
    InstallSnapshot,
    RoleChange,
    StoreAcceptedEpoch,
    StoreCurrentEpoch,
    Truncate,
    WriteRequest,
)
from quorate.servers.zookeeper.server.member import ZooKeeperMember


class _Disk:
    """The state that is certainly on a member's disk."""

    def __init__(self, last: int, accepted_epoch: int, current_epoch: int) -> None:
        self.last = last
        self.accepted_epoch = accepted_epoch
        self.current_epoch = current_epoch
        self.proposers: dict[int, int] = {}
        """The proposer of each epoch whose acceptance was submitted to the disk, or 0 if it is no longer the leader."""


class SpecTrace:
    """The recorded ``steps``. Call ``finish`` before reading them."""

    def __init__(self, voters: Collection[int]) -> None:
        self.voters = voters
        self.steps: list[Step] = []
        self._disks = {sid: _Disk(0, 0, 0) for sid in voters}
        self._applied: tuple[int, int] | None = None
        """The member and zxid of applied entries that are not yet in ``steps``."""

    def watch(self, sid: int, member: ZooKeeperMember) -> None:
        """Start recording a member's process. ``member`` must have recovered, but not started."""
        if member.peer is not None and sid in self.voters:
            _Recorder(self, sid, member, member.peer, self._disks[sid])

    def step(self, event: str, sid: int, epoch: int = 0, counter: int = 0) -> None:
        self.finish()
        self.steps.append((event, sid, epoch, counter))

    def zxid_step(self, event: str, sid: int, zxid: int) -> None:
        self.step(event, sid, epoch_of(zxid), zxid & 0xFFFFFFFF)

    def applied(self, sid: int, zxid: int) -> None:
        if self._applied is not None and self._applied[0] != sid:
            self.finish()
        self._applied = sid, zxid

    def established(self, sid: int, epoch: int) -> None:
        """Record a new leader. It reports its initial history as applied just before this, so the two are swapped."""
        applied = self._applied
        if applied is not None and applied[0] == sid:
            self._applied = None
        self.step("established", sid, epoch)
        if applied is not None and applied[0] == sid:
            self._applied = applied

    def finish(self) -> None:
        applied = self._applied
        if applied is not None:
            self._applied = None
            sid, zxid = applied
            self.steps.append(("applied", sid, epoch_of(zxid), zxid & 0xFFFFFFFF))


class _Recorder:
    """The recorder of one run of one member's process."""

    def __init__(self, trace: SpecTrace, sid: int, member: ZooKeeperMember, peer: Peer, disk: _Disk) -> None:
        self._trace = trace
        self._sid = sid
        self._disk = disk
        replica = peer.replica
        recovered = _Disk(replica.history.last, replica.accepted_epoch, replica.current_epoch)
        self._writing: deque[tuple[int, WriteRequest | _Disk]] = deque([(peer.outbox.issued, recovered)])
        """The ``(token, write)`` pairs that are not yet durable. The first one is the recovered state."""
        self._leads = False
        self._begun = 0
        """The newest epoch that the member has begun as the leader."""
        self._peer = peer
        self._apply = member.server.apply
        self._change_role = member._change_role
        self._send = member._send
        self._write = member._write
        self._persisted = peer.persisted
        for owner, name in (
            (member.server, "apply"),
            (member, "_change_role"),
            (member, "_send"),
            (member, "_write"),
            (peer, "persisted"),
        ):
            setattr(owner, name, getattr(self, name.lstrip("_")))

    def apply(self, entry: ZabEntry) -> None:
        self._trace.applied(self._sid, entry.zxid)
        self._apply(entry)

    def change_role(self, role: RoleChange) -> None:
        if role.state == State.LOOKING:
            self._trace.step("looking", self._sid)
        elif role.serving and role.state == State.LEADING:
            self._trace.established(self._sid, role.epoch)
        elif role.serving:
            self._trace.step("serving", self._sid, role.epoch)
        self._leads = role.state == State.LEADING
        self._change_role(role)

    def send(self, drained: ZabOutput) -> None:
        if self._leads:
            for messages in drained.messages.values():
                for message in messages:
                    if type(message) is NewLeader:
                        self._begin(epoch_of(message.zxid))
        self._send(drained)

    def _begin(self, epoch: int) -> None:
        if epoch > self._begun:
            self._begun = epoch
            self._trace.step("begun", self._sid, epoch)

    def write(self, write: WriteRequest) -> None:
        self._writing.append((write.token, write))
        if isinstance(write, StoreAcceptedEpoch):
            self._disk.proposers[write.epoch] = self._proposer(write.epoch)
        elif self._leads:
            if isinstance(write, Append):
                self._trace.zxid_step("proposed", self._sid, write.entries[-1].zxid)
            elif isinstance(write, StoreCurrentEpoch):
                self._begin(write.epoch)
        self._write(write)

    def _proposer(self, epoch: int) -> int:
        leader, learner = self._peer.leader, self._peer.learner
        if leader is not None:
            return self._sid if leader.epoch == epoch else 0
        return learner.leader if learner is not None and learner.epoch == epoch else 0

    def persisted(self, token: int) -> None:
        writing = self._writing
        while writing and writing[0][0] <= token:
            self._durable(writing.popleft()[1])
        self._persisted(token)

    def _durable(self, write: WriteRequest | _Disk) -> None:
        if isinstance(write, _Disk):
            # Any unreported writes can have happened in this order.
            if write.last != self._disk.last:
                self._ends(write.last)
            if write.accepted_epoch != self._disk.accepted_epoch:
                self._accepts(write.accepted_epoch)
            if write.current_epoch != self._disk.current_epoch:
                self._enters(write.current_epoch)
        elif isinstance(write, StoreAcceptedEpoch):
            self._accepts(write.epoch)
        elif isinstance(write, StoreCurrentEpoch):
            self._enters(write.epoch)
        elif isinstance(write, Truncate):
            self._ends(write.zxid)
        else:
            assert isinstance(write, Append | InstallSnapshot)
            self._ends(write.entries[-1].zxid if isinstance(write, Append) or write.entries else write.zxid)

    def _ends(self, zxid: int) -> None:
        self._disk.last = zxid
        self._trace.zxid_step("history", self._sid, zxid)

    def _accepts(self, epoch: int) -> None:
        self._disk.accepted_epoch = epoch
        self._trace.step("accepted", self._sid, epoch, self._disk.proposers[epoch])

    def _enters(self, epoch: int) -> None:
        self._disk.current_epoch = epoch
        self._trace.step("entered", self._sid, epoch)


def record(seed: int, options: dict[str, Any]) -> tuple[Result, SpecTrace]:
    """Run and record one simulation with complete ``options``.

    Faults that destroy durable data (``wipe``, ``bit_flip``) are outside the specification, so a trace with them may be
    rejected.
    """
    run = Run(seed, options, False)
    trace = run.world.spec = SpecTrace(run.world.voters)
    result = run.execute_checking_logs()
    trace.finish()
    return result, trace
