"""A minimal user-defined participant that keeps its state in memory and records its calls."""

from quorate.transactions import Branch, Outcome, Participant, Prepared, UnknownBranchError, Vote, VotedNoError


class FakeParticipant(Participant):
    """A participant whose ``prepare`` returns ``vote``, or raises it if it is an exception."""

    def __init__(self, name: str, vote: Vote | Exception = Vote.YES) -> None:
        self.name = name
        self.vote = vote
        self.calls: list[str] = []
        self.prepared: dict[str, Branch] = {}
        self.outcomes: dict[str, Outcome] = {}
        self.foreign: list[str] = []
        self.lists = 0

    def prepare(self, branch: Branch) -> Vote:
        self.calls.append("prepare")
        if isinstance(self.vote, Exception):
            raise self.vote
        if self.vote is Vote.YES:
            self.prepared[branch.gtid.text] = branch
        return self.vote

    def commit(self, branch: Branch) -> None:
        self._end(branch, Outcome.COMMITTED)

    def rollback(self, branch: Branch) -> None:
        self._end(branch, Outcome.ABORTED)

    def _end(self, branch: Branch, outcome: Outcome) -> None:
        self.calls.append(outcome.value)
        if self.prepared.pop(branch.gtid.text, None) is None:
            raise UnknownBranchError("there is no such branch")
        self.outcomes[branch.gtid.text] = outcome

    def recover(self) -> list[Prepared]:
        self.lists += 1
        found = [Prepared(f"{branch.gtid.text}/{self.name}", branch, 1.0) for branch in self.prepared.values()]
        return [*found, *[Prepared(name, None) for name in self.foreign]]

    def fence(self, branch: Branch) -> None:
        self.calls.append("fence")

    def outcome(self, branch: Branch) -> Outcome:
        if branch.gtid.text in self.prepared:
            return Outcome.PREPARED
        return self.outcomes.get(branch.gtid.text, Outcome.ABORTED)

    def measure(self) -> dict[str, float]:
        return {"prepared_slots_used": float(len(self.prepared)), "prepared_slots_max": 5.0}


NO = VotedNoError("out of stock")
