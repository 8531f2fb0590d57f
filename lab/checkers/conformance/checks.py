"""The helpers that the rules use.

They call a participant through an executor, so that plain methods, coroutine functions and flows look alike.
"""

import asyncio
import secrets
import time
from collections.abc import Callable, Sequence
from typing import Any
from unittest import SkipTest

from lab.checkers.conformance.harness import Harness
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.transactions import gtid as gtids
from quorate.transactions.errors import UnknownBranchError
from quorate.transactions.executors.aio import AsyncExecutor
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.protocol.commit import EnlistedBranch, finish_once
from quorate.transactions.protocol.flow import Done, Failed, Flow, gather, invoke
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, Prepared, Vote
from quorate.transactions.protocol.records import Decision

NAME = "tested"
SPACE = "conformance"
TIMEOUT = 1 * MINUTE
_SHORT_TIMEOUT = 50 * MILLISECOND


class BrokenRuleError(AssertionError):
    """A participant violates a rule.

    Args:
        rule: The rule's name, which is also an attribute.
        found: The participant's actual behaviour, for the message.
        why: The reason for the rule, for the message.
    """

    def __init__(self, rule: str, found: str, why: str) -> None:
        self.rule = rule
        super().__init__(f"{rule}: {found}\n\nThe rule: {why}")


class CheckFailedError(Exception):
    """A failed check inside a rule. It is reported as ``BrokenRuleError``."""


class Check:
    """The context of one rule. With ``asynchronous``, calls run on an event loop."""

    def __init__(self, harness: Harness, asynchronous: bool) -> None:
        self.harness = harness
        harness.asynchronous = asynchronous
        self._loop = asyncio.Runner() if asynchronous else None

    def run(self, flow: Flow[Any]) -> Any:
        if self._loop is not None:
            return self._loop.run(AsyncExecutor().run(flow))
        return BlockingExecutor().run(flow)

    def close(self) -> None:
        try:
            self.do("close")
        finally:
            if self._loop is not None:
                self._loop.close()

    def do(self, method: str, *arguments: Any) -> Any:
        """Call a method of the harness."""
        return self.run(invoke(f"harness: {method}", self.harness, getattr(self.harness, method), *arguments))

    # ---- For the rules

    def participant(self, name: str = NAME) -> ParticipantProbe:
        return ParticipantProbe(self, self.do("participant", name))

    def branch(self, name: str = NAME, space: str = SPACE, timeout: float = TIMEOUT / SECOND) -> Branch:
        return Branch(gtids.new(space, time.time(), timeout, secrets.randbits(gtids.RANDOM_BITS)), name)

    def seen(self, key: str) -> int:
        return int(self.do("seen", key))

    def restart(self) -> None:
        self.do("restart")

    def expect(self, holds: bool, found: str) -> None:
        if not holds:
            raise CheckFailedError(found)

    def expect_seen(self, key: str, times: int, when: str) -> None:
        found = self.seen(key)
        self.expect(found == times, f"{when}, the work is seen {found} times, expected {times}")

    def eventually(self, holds: Callable[[], bool], found: str) -> None:
        until = time.monotonic() + self.harness.timeout
        while not holds():
            if time.monotonic() > until:
                raise CheckFailedError(f"{found} (within {self.harness.timeout:g} s)")
            time.sleep(0.02)

    def gather(self, flows: Sequence[Flow[Any]]) -> list[Any]:
        found: list[Any] = []
        for result in self.run(gather(flows)):
            if isinstance(result, Failed):
                raise result.error
            assert isinstance(result, Done)
            found.append(result.value)
        return found


class ParticipantProbe:
    """Calls a participant (``it``) in the way a coordinator does."""

    def __init__(self, check: Check, participant: Participant) -> None:
        self.check = check
        self.it = participant

    def has(self, method: str) -> bool:
        """Return True if the participant overrides this optional method."""
        return getattr(type(self.it), method, None) is not getattr(Participant, method)

    def needs(self, method: str) -> None:
        if not self.has(method):
            raise SkipTest(f"the participant has no {method}")

    def flow(self, method: str, *arguments: Any) -> Flow[Any]:
        return invoke(f"{self.it.name}: {method}", self.it, getattr(self.it, method), *arguments)

    def call(self, method: str, *arguments: Any) -> Any:
        return self.check.run(self.flow(method, *arguments))

    def error_of(self, method: str, *arguments: Any) -> Exception | None:
        """Call a method, and return its exception, or None if it succeeds."""
        try:
            self.call(method, *arguments)
        except Exception as error:
            return error
        return None

    def work(self, branch: Branch, key: str) -> None:
        self.check.do("work", self.it, branch, key)

    def prepared(self, branch: Branch, key: str) -> Branch:
        """Do work and expect a yes vote. Return the branch as another process would read it from the decision."""
        self.work(branch, key)
        vote = self.call("prepare", branch)
        self.check.expect(vote is Vote.YES, f"prepare gave {vote!r} where work was done, expected {Vote.YES}")
        return kept(branch)

    def overdue(self, key: str, space: str = SPACE, timeout: float = _SHORT_TIMEOUT / SECOND) -> Branch:
        """Return a prepared branch whose deadline has passed.

        A participant may give up preparing at the deadline, so a slow one gets another branch with more time.
        """
        branch = self.check.branch(space=space, timeout=timeout)
        try:
            prepared = self.prepared(branch, key)
        except Exception:
            if timeout >= self.check.harness.timeout:
                raise
            self.rollback(branch)
            return self.overdue(key, space, 4 * timeout)
        time.sleep(max(0, branch.gtid.deadline - time.time()))
        return prepared

    def commit(self, branch: Branch) -> Outcome:
        return self.finish(Decision.COMMIT, branch)

    def rollback(self, branch: Branch) -> Outcome:
        return self.finish(Decision.ABORT, branch)

    def finish(self, decision: Decision, branch: Branch) -> Outcome:
        """Apply a decision as a coordinator does: after UnknownBranchError, the result is the branch's outcome."""
        found: Outcome = self.check.run(finish_once(decision, EnlistedBranch(branch, self.it)))
        return found

    def recovered(self, branch: Branch) -> Outcome:
        """Fence and commit the branch, as recovery does."""
        self.call("fence", branch)
        return self.commit(branch)

    def outcome(self, branch: Branch) -> Outcome:
        found = self.call("outcome", branch)
        self.check.expect(isinstance(found, Outcome), f"outcome gave {found!r}, expected an Outcome")
        assert isinstance(found, Outcome)
        return found

    def listed(self, branch: Branch) -> Prepared | None:
        """Return the branch's entry in the result of ``recover``, or None."""
        found = [
            prepared
            for prepared in self.call("recover")
            if prepared.branch is not None
            and prepared.branch.gtid == branch.gtid
            and prepared.branch.participant == branch.participant
        ]
        self.check.expect(len(found) < 2, f"recover lists a branch {len(found)} times")
        return found[0] if found else None

    def let_go(self, branch: Branch) -> None:
        self.it.let_go(branch)


def kept(branch: Branch) -> Branch:
    """Return a copy of the branch with only the fields that a decision record stores."""
    return Branch(branch.gtid, branch.participant, branch.token)


def unknown(error: Exception | None) -> bool:
    return isinstance(error, UnknownBranchError)
