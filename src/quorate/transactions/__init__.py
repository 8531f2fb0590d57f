"""Atomic commit across independent databases: two-phase commit with a replicated decision log.

In X/Open XA terms, the coordinator is the transaction manager, a participant is a resource manager, and a branch is one
participant's part of a global transaction.

``Coordinator``, ``Transaction``
    The API for asyncio. ``sync`` has the same classes for blocking code.
``databases``
    PostgreSQL, MariaDB and MySQL. ``participants`` has their protocols, and ``connections`` connects to them.
``database_log``
    The decision log inside one of those databases.
``kafka``
    Kafka's events and consumer offsets. ``participants.kafka`` has the protocol.
``participants.kv``
    Quorate's key-value store.
``protocol.participant``
    The interface for your own participants. The repository's ``lab.checkers.conformance`` tests one.
``sqlalchemy``, ``django``, ``fastapi``
    The framework integrations. ``statements`` refuses work beside a block, and ``savepoints`` handles inner blocks.
``protocol.commit``, ``protocol.recovery``
    The protocol. It is written as *flows* (``protocol.flow``): generators that leave their I/O to the ``executors``.
``protocol.decision_log``, ``kv_log``
    The interface of the decision log, and the replicated log in the key-value store.
``admin``
    The operations behind ``quorate txn``.
"""

from importlib import import_module
from typing import TYPE_CHECKING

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
from quorate.transactions.protocol.participant import (
    Branch,
    Outcome,
    Participant,
    Prepared,
    ReplicatedParticipant,
    Vote,
)

if TYPE_CHECKING:
    from quorate.transactions.aio import Coordinator, Transaction
    from quorate.transactions.databases import MariaDB, MySQL, Postgres
    from quorate.transactions.kafka import Kafka
    from quorate.transactions.participants.kv import Kv
    from quorate.transactions.statements import outside
else:
    _MODULES = {
        **dict.fromkeys(("Coordinator", "Transaction"), "aio"),
        **dict.fromkeys(("MariaDB", "MySQL", "Postgres"), "databases"),
        "Kafka": "kafka",
        "Kv": "participants.kv",
        "outside": "statements",
    }

    def __getattr__(name: str) -> object:
        """Import the code that does I/O on first use, so that the protocol also runs in a browser."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)


__all__ = [
    "AbortedError",
    "Branch",
    "ConfigurationError",
    "ConnectionBrokenError",
    "Coordinator",
    "HeuristicOutcomeError",
    "InDoubtError",
    "Kafka",
    "Kv",
    "MariaDB",
    "MySQL",
    "NotYetAppliedError",
    "Outcome",
    "Participant",
    "ParticipantError",
    "Postgres",
    "Prepared",
    "ReplicatedParticipant",
    "Transaction",
    "TransactionError",
    "UnknownBranchError",
    "Vote",
    "VotedNoError",
    "outside",
]
