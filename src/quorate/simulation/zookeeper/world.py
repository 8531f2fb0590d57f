"""An ensemble and its clients: members, the judge of what they do, and operators who look after damaged disks."""

import logging
import re
from typing import TYPE_CHECKING, Any, Final, Protocol

from quorate.consensus.zab.messages import Message, State
from quorate.consensus.zab.replica import WriteRequest
from quorate.errors import QuorateError
from quorate.simulation.engine import trace as kinds
from quorate.simulation.engine.cluster import Cluster
from quorate.simulation.engine.machine import SimulatedEnvironment
from quorate.simulation.zookeeper.disks import MemberDisks
from quorate.simulation.zookeeper.member import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT, Life, Promises, address_of
from quorate.simulation.zookeeper.trace_format import Describer, Kind
from quorate.verification.checkers.log_agreement import LogAgreement
from quorate.zookeeper.tree.data_tree import DataTree

if TYPE_CHECKING:
    from quorate.simulation.zookeeper.spec_trace import SpecTrace
    from quorate.zookeeper.server.member import ZooKeeperMember

_SPOKEN: Final[dict[int, Kind]] = {CLIENT_PORT: "client", QUORUM_PORT: "quorum", ELECTION_PORT: "election"}


class Sniper(Protocol):
    """Told of everything a member sends on its quorum port or writes."""

    def sent(self, sid: int, channel: int, messages: list[Message]) -> None: ...

    def written(self, sid: int, write: WriteRequest) -> None: ...


class World(Cluster[Life, MemberDisks]):
    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace, options["tick"])
        if keep_trace:
            self.network.describe = lambda port, toward_server: Describer(_SPOKEN[port], toward_server)
        voters, observers = options["voters"], options["observers"]
        self.voters = tuple(range(1, voters + 1))
        self.members = tuple(range(1, voters + observers + 1))
        self.faulty = True
        """Whether faults may still strike."""
        self.sniper: Sniper | None = None
        self.spec: SpecTrace | None = None
        """Records the members' steps in the terms of the specification, if asked to."""
        self.judge = LogAgreement(self.voters)
        self.promises = {sid: Promises() for sid in self.members}
        self.damaged: set[int] = set()
        """Members whose disk does not hold what it should, through no fault of theirs."""
        for sid in self.members:
            machine = self.machine(f"m{sid}", address_of(sid), f"machine m{sid}")
            self.place(sid, machine, MemberDisks(self, sid, machine))

    @property
    def present(self) -> tuple[int, ...]:
        return self.members

    # ---- lives

    def life(self, sid: int, env: SimulatedEnvironment) -> Life:
        return Life(self, sid, env)

    def refused(self, life: Life, error: QuorateError) -> None:
        """The member does not start. Right if its disk was damaged: then the operator empties it."""
        sid = life.sid
        if sid not in self.damaged:
            super().refused(life, error)
            return
        self.probe("refused to start on a damaged disk")
        self.kill(sid, power=True, why=f"does not start: {error}")
        if self.spare(sid):
            self.wipe(sid)
        else:
            # what it holds is held by too few others: an operator would get it back from the disk, whatever that takes
            self.probe("the only copy is repaired")
            self.disks[sid].repair()
        self.scheduler.after(self.options["tick"], self.start, sid)

    def wipe(self, sid: int) -> None:
        """The member comes back empty."""
        assert sid not in self.lives
        self.note(kinds.FAULT, sid, "emptied")
        self.disks[sid].wipe()
        self.promises[sid].forget()
        self.damaged.add(sid)

    def served(self, life: Life) -> None:
        """It has everything again that was committed before."""
        if life.sid in self.damaged and self.disks[life.sid].trusted:
            self.damaged.discard(life.sid)

    def may_stop(self, sid: int) -> bool:
        return super().may_stop(sid) or sid in self.damaged

    def spare(self, sid: int) -> bool:
        """Whether the member's disk may be emptied: enough other voters surely hold all that it holds or ever promised."""
        if sid not in self.voters:
            return True
        promises = self.promises[sid]
        last, accepted, current = max(promises.zxid, promises.written), promises.accepted_epoch, promises.current_epoch
        member = self.member(sid)
        mine = self.disks[sid].durable()
        if mine is not None:
            last, accepted, current = max(last, mine[0]), max(accepted, mine[2]), max(current, mine[3])
        if member is not None:
            last = max(last, member.store.last_zxid)
            if member.peer is not None:
                accepted = max(accepted, member.peer.replica.accepted_epoch)
        holders = 0
        for other in self.voters:
            if other != sid and other not in self.damaged:
                durable = self.disks[other].durable()
                # a member that has not entered the epoch may still hold a tail that the epoch has given up
                if durable is None or durable[2] < accepted or durable[3] < current:
                    continue
                # an entry below another's snapshot is committed, and so is everything before it
                if last in durable[1] or last < min(durable[1]):
                    holders += 1
        return holders > len(self.voters) - (len(self.voters) // 2 + 1)

    # ---- what happened

    def applied(self, sid: int, zxid: int, tree: DataTree) -> None:
        self.commits += 1
        self.note(kinds.COMMIT, sid, f"{zxid:#x}")

    def commits_first(self, sid: int, zxid: int) -> None:
        """Nobody has applied this entry before. It must be on the disks of a quorum; a damaged one may have lost it since."""
        holders = sum(voter in self.damaged or self.promises[voter].holds(zxid) for voter in self.voters)
        if holders <= len(self.voters) // 2:
            self.violate(
                f"durability: member {sid} applies {zxid:#x}, which {holders} of {len(self.voters)} voters have on disk"
            )

    def looking(self, reason: str) -> None:
        self.probe(f"looking: {re.sub('[0-9]+.*', '', reason)}")

    def logged(self, record: logging.LogRecord) -> None:
        super().logged(record)
        if "Digests are not matching" in record.getMessage():
            self.violate(record.getMessage())

    # ---- the state of the ensemble

    def member(self, sid: int) -> "ZooKeeperMember | None":
        life = self.lives.get(sid)
        return None if life is None else life.member

    def leader(self) -> int:
        """The member that leads a live quorum which serves; 0 if there is none."""
        for sid in self.voters:
            member = self.member(sid)
            if (
                member is None
                or member.role.state != State.LEADING
                or not member.role.serving
                or not member.core.leading
            ):
                continue
            epoch = member.role.epoch
            followers = 0
            for other in self.voters:
                peer = self.member(other)
                followers += peer is not None and peer.role.serving and peer.role.epoch == epoch
            if followers > len(self.voters) // 2:
                return sid
        if len(self.voters) == 1 and (alone := self.member(1)) is not None and alone.server.serving:
            return 1
        return 0

    def converged(self, sids: tuple[int, ...]) -> bool:
        """All of these serve, under one leader, and have applied the same history, which is all of it."""
        leader = self.leader()
        if not leader:
            return False
        first = self.member(leader)
        assert first is not None
        last = first.store.last_zxid
        for sid in sids:
            member = self.member(sid)
            if member is None or not member.server.serving or member.role.epoch != first.role.epoch:
                return False
            if member.server.tree.last_zxid != last or member.store.last_zxid != last:
                return False
        return True

    def compare_trees(self, sids: tuple[int, ...]) -> None:
        """Members that applied the same history hold the same tree and the same sessions."""
        trees = [(sid, member.server.tree) for sid in sids if (member := self.member(sid)) is not None]
        first, tree = trees[0]
        for sid, other in trees[1:]:
            if other.digest != tree.digest or sorted(other.nodes) != sorted(tree.nodes):
                self.violate(f"state agreement: members {first} and {sid} differ at {tree.last_zxid:#x}")
            elif other.sessions != tree.sessions:
                self.violate(f"state agreement: members {first} and {sid} know other sessions at {tree.last_zxid:#x}")
