"""The servers that the playground's coordinator uses: two banks and a decision log, whose disks are in memory."""

from collections.abc import Sequence
from typing import Final

from quorate.transactions.errors import UnknownBranchError, VotedNoError
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.participant import Branch, Outcome, Prepared, Vote
from quorate.transactions.protocol.records import DecisionRecord, merged

_OPENING_BALANCE: Final = 200


class BankServer:
    """One account, which each committed transaction changes by ``amount``. See ``Participant`` for the methods.

    Attributes:
        active: The transactions that have changed the account, but only in memory.
        branches: The state of each branch that is on the disk.
    """

    def __init__(self, name: str, amount: int) -> None:
        self.name = name
        self.amount = amount
        self.active: set[Gtid] = set()
        self.branches: dict[Gtid, Outcome] = {}

    @property
    def balance(self) -> int:
        return _OPENING_BALANCE + self.amount * list(self.branches.values()).count(Outcome.COMMITTED)

    @property
    def in_doubt(self) -> list[Gtid]:
        return [gtid for gtid, state in self.branches.items() if state is Outcome.PREPARED]

    def prepare(self, gtid: Gtid) -> Vote:
        if gtid in self.active:
            self.active.remove(gtid)
            self.branches[gtid] = Outcome.ABORTED if self.in_doubt else Outcome.PREPARED
        if gtid not in self.in_doubt:
            raise VotedNoError("the change is lost, or the account is locked")
        return Vote.YES

    def commit(self, gtid: Gtid) -> None:
        if gtid not in self.in_doubt:
            raise UnknownBranchError("there is no such prepared branch")
        self.branches[gtid] = Outcome.COMMITTED

    def rollback(self, gtid: Gtid) -> None:
        if self.branches.get(gtid) is Outcome.COMMITTED:
            raise UnknownBranchError("the branch is committed")
        self.active.discard(gtid)
        self.branches[gtid] = Outcome.ABORTED

    def recover(self) -> list[Prepared]:
        return [Prepared(gtid.text, Branch(gtid, self.name)) for gtid in self.in_doubt]

    def outcome(self, gtid: Gtid) -> Outcome:
        return Outcome.UNKNOWN if gtid in self.active else self.branches.get(gtid, Outcome.ABORTED)


class Decisions:
    """The records of a decision log that forgets none. See ``DecisionLog`` for the methods."""

    def __init__(self) -> None:
        self.stored: dict[Gtid, DecisionRecord] = {}

    def decide(self, record: DecisionRecord) -> DecisionRecord:
        return self.stored.setdefault(record.gtid, record)

    def read(self, gtid: Gtid) -> DecisionRecord | None:
        return self.stored.get(gtid)

    def records(self) -> list[DecisionRecord]:
        return [record for record in self.stored.values() if not record.settled]

    def amend(self, records: Sequence[DecisionRecord]) -> None:
        self.stored |= {one.gtid: merged(self.stored[one.gtid], one) for one in records if one.gtid in self.stored}
