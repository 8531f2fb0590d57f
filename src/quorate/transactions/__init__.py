"""Atomic commit over databases that know nothing of one another: two-phase commit whose decisions are replicated.

``Coordinator``, ``Transaction``
    for programs with an event loop; ``sync`` has the same for those without;
``databases``
    PostgreSQL and MariaDB; ``sql`` how each takes part, ``drivers`` their connections;
``participants.kv``
    our own store, of several shards, or of a cluster of its own;
``protocol.participant``
    the interface, for systems of your own; ``conformance`` the kit that tests one;
``zope``
    a bridge to Zope's ``transaction``;
``protocol.commit``, ``protocol.recovery``
    the protocol, as flows (``protocol.flow``) that ``executors`` carry out;
``protocol.decision_log``, ``logs``
    where decisions lie.
"""

from quorate.transactions.aio import Coordinator, Transaction
from quorate.transactions.databases import MariaDB, Postgres
from quorate.transactions.errors import (
    AbortedError,
    ConfigurationError,
    ConnectionBrokenError,
    HeuristicOutcomeError,
    InDoubtError,
    NotYetAppliedError,
    ParticipantError,
    TransactionError,
    UnknownBranchError,
    VotedNoError,
)
from quorate.transactions.participants.kv import Kv
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, Prepared, Vote

# Earlier names of the exceptions, kept for compatibility.
Aborted = AbortedError
ConnectionBroken = ConnectionBrokenError
HeuristicOutcome = HeuristicOutcomeError
InDoubt = InDoubtError
NotYetApplied = NotYetAppliedError
UnknownBranch = UnknownBranchError
VotedNo = VotedNoError

__all__ = [
    "Aborted",
    "AbortedError",
    "Branch",
    "ConfigurationError",
    "ConnectionBroken",
    "ConnectionBrokenError",
    "Coordinator",
    "HeuristicOutcome",
    "HeuristicOutcomeError",
    "InDoubt",
    "InDoubtError",
    "Kv",
    "MariaDB",
    "NotYetApplied",
    "NotYetAppliedError",
    "Outcome",
    "Participant",
    "ParticipantError",
    "Postgres",
    "Prepared",
    "Transaction",
    "TransactionError",
    "UnknownBranch",
    "UnknownBranchError",
    "Vote",
    "VotedNo",
    "VotedNoError",
]
