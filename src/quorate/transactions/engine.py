"""The participants of a coordinator and their start-up checks, for both the asyncio and the blocking coordinator.

``lifecycle`` takes one transaction through its states, and ``sweeper`` runs recovery. In all three modules, methods
that must wait are flows (``protocol.flow``), which each coordinator runs with its own executor.
"""

import logging
import os
import secrets
import socket
import time
import weakref
from collections.abc import Iterable
from typing import Any, cast

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.sql.drivers import is_async, session_for
from quorate.sql.session import Session
from quorate.transactions import gtid as gtids
from quorate.transactions.connections.lease import Lendable
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.errors import (
    ConfigurationError,
    describe,
)
from quorate.transactions.metrics import Metrics
from quorate.transactions.participants.database import DatabaseParticipant, check_idle
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.commit import (
    EnlistedBranch,
)
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.enrollments import EnrollmentLostError, Enrollments
from quorate.transactions.protocol.flow import (
    Done,
    Failed,
    Flow,
    attempt,
    gather,
    invoke,
)
from quorate.transactions.protocol.participant import LogBackedParticipant, Participant
from quorate.transactions.protocol.retention import longest_keep
from quorate.transactions.protocol.timings import QUERY_TIMEOUT, RETENTION
from quorate.transactions.sweeper import Sweeper

log = logging.getLogger("quorate.transactions")

CHECK_TIMEOUT = 5 * SECOND
"""The time limit for checking the servers when a coordinator starts."""
_Database = DatabaseParticipant[Any]


class Engine:
    """A coordinator's participants, connection pools, decision log and metrics."""

    def __init__(
        self,
        decisions: DecisionLog,
        participants: Iterable[Participant],
        *,
        space: str,
        timeout: float,
        sweep_every: float | None,
        keep: float,
        asynchronous: bool,
        metrics: Metrics,
    ) -> None:
        self.log = decisions
        self.asynchronous = asynchronous
        self.space = gtids.check_space(space)
        self.timeout = timeout
        self.participants: dict[str, Participant] = {}
        self.pools: dict[str, Pool] = {}
        """The connection pools, by participant, for transactions that bring no connection."""
        self.metrics = metrics
        self._identities: dict[str, str] = {}
        """The identity that each participant's server last reported."""
        self._identified: weakref.WeakKeyDictionary[Any, Participant] = weakref.WeakKeyDictionary()
        """The participant of each connection that has been identified."""
        self._set_identity()
        self.sweeper = Sweeper(decisions, self.participants, metrics, space, self.by, every=sweep_every, keep=keep)
        if isinstance(decisions, DatabaseLog):
            self.register(decisions.last_resource)
        for participant in participants:
            self.register(participant)

    def _set_identity(self) -> None:
        self.pid = os.getpid()
        self.by = f"{socket.gethostname()}:{self.pid}:{secrets.token_hex(3)}"
        self.enrollments = Enrollments(self.log, lambda: secrets.randbits(gtids.ENROLLMENT_BITS), _log_lost_enrollment)

    def forked(self) -> None:
        """Reset the engine in a forked child. Participants and logs register for the fork themselves."""
        self._set_identity()
        self.sweeper.forked(self.by)
        self.metrics.forked()
        for pool in self.pools.values():
            pool.forked()

    def register(self, participant: object) -> None:
        if not isinstance(participant, Participant):
            raise UsageError(f"{participant!r} is not a participant: its class is not derived from Participant")
        name = gtids.check_name(participant.name)
        if self.participants.get(name, participant) is not participant:
            raise UsageError(f"there are two participants named {name!r}")
        participant.open(self.asynchronous)
        if isinstance(participant, LogBackedParticipant):
            participant.use_log(self.log, self.space)
        if isinstance(self.log, DatabaseLog) and participant is not self.log.last_resource:
            participant.keep_witnesses()
        self.participants[name] = participant
        if isinstance(participant, DatabaseParticipant) and participant.max_open and name not in self.pools:
            capacity = participant.max_open
            connect = participant.aconnect if self.asynchronous else participant.connect
            self.pools[name] = Pool(name, connect, capacity, f"max_open = {capacity}", resets=True)

    def new_gtid(self, timeout: float | None) -> gtids.Gtid:
        seconds = self.timeout if timeout is None else timeout
        began = time.time()
        return gtids.new(
            self.space, began, seconds, secrets.randbits(gtids.RANDOM_BITS), self.enrollments.current(began)
        )

    def check_kind(self, what: str, asynchronous: bool) -> None:
        """Raise UsageError unless the coordinator and ``what`` are both asynchronous or both blocking."""
        if asynchronous != self.asynchronous:
            raise UsageError(
                f"an asynchronous {what} needs quorate.transactions.Coordinator, but this one is for blocking code"
                if asynchronous
                else f"a blocking {what} needs quorate.transactions.sync.Coordinator, but this one is for asyncio"
            )

    def find(self, what: Any, resource: Any) -> tuple[Participant | None, Session | None]:
        """Return the participant of ``what``, and its session if it is a connection.

        The participant is None if the servers must be queried to find it (``identify``). Raises UsageError.
        """
        if isinstance(what, str):
            return self.named(what), None
        for participant in self.participants.values():
            if what is participant:
                return what, None
        if isinstance(what, Participant):
            raise _unregistered_error(what)
        session = session_for(what)
        if isinstance(session.connection, Lendable) and session.connection.lease:
            session.connection.lease.check()
        if not self.asynchronous:
            # Only the blocking coordinator needs this check. The asyncio one accepts a blocking connection, because its
            # own statements never block the event loop.
            self.check_kind("connection", is_async(session.connection))
        kind = session.kind
        if resource is not None:
            participant = self.named(resource) if isinstance(resource, str) else resource
            if all(participant is not own for own in self.participants.values()):
                raise _unregistered_error(participant)
            if isinstance(participant, DatabaseParticipant) and participant.kind != kind:
                raise UsageError(f"the connection is to {kind}, and {participant.name!r} is {participant.kind}")
            return participant, session
        fitting = self._of_kind(kind)
        if not fitting:
            raise UsageError(f"the connection is to {kind}, and the coordinator has no participant of that kind")
        # If there is only one candidate, its setup check verifies the connection's server before use.
        return (fitting[0] if len(fitting) == 1 else self._identified.get(session.connection)), session

    @property
    def databases(self) -> list[_Database]:
        return [one for one in self.participants.values() if isinstance(one, DatabaseParticipant)]

    def _of_kind(self, kind: str) -> list[_Database]:
        return [one for one in self.databases if one.kind == kind]

    def identify(self, session: Session) -> Flow[Participant]:
        """Return the participant whose database the session is connected to. Raises UsageError.

        The servers are queried for their identity, because a server has many addresses, and an address may lead to
        another server after a failover.
        """
        check_idle(session, session.kind)
        candidates = self._of_kind(session.kind)
        identity: str = yield from candidates[0].identity(session)
        fitting = [one for one in candidates if self._identities.get(one.name) == identity]
        unreachable: dict[str, str] = {}
        if not fitting:
            found = yield from gather([one.identity() for one in candidates], QUERY_TIMEOUT / SECOND)
            for one, result in zip(candidates, found, strict=True):
                if isinstance(result, Done):
                    self._identities[one.name] = result.value
                else:
                    unreachable[one.name] = describe(result.error)
            fitting = [
                one for one in candidates if one.name not in unreachable and self._identities[one.name] == identity
            ]
        if len(fitting) != 1:
            how = (
                "several of the coordinator's participants are"
                if fitting
                else "none of the coordinator's participants is"
            )
            but = "".join(f"; {name} cannot be queried ({why})" for name, why in sorted(unreachable.items()))
            raise UsageError(
                f"{how} the {session.kind} database of this connection{but}; name the participant: "
                "enlist(connection, resource=…), "
                f"one of {', '.join(sorted(one.name for one in fitting or candidates))}"
            )
        self._identified[session.connection] = fitting[0]
        return fitting[0]

    def named(self, name: str) -> Participant:
        try:
            return self.participants[name]
        except KeyError:
            known = ", ".join(sorted(self.participants)) or "none"
            raise UsageError(f"there is no participant {name!r}; the coordinator has {known}") from None

    def check(self) -> Flow[None]:
        """Check that all databases and brokers can take part. Raises ConfigurationError.

        An unreachable one is logged, and checked on first use.
        """
        servers: list[_Database | LogBackedParticipant] = [*self.databases, *self._log_backed]
        results = yield from gather([self._check_server(one) for one in servers], CHECK_TIMEOUT / SECOND)
        for participant, result in zip(servers, results, strict=True):
            name = participant.name
            if isinstance(participant, DatabaseParticipant):
                log_warnings(participant)
            if isinstance(result, Failed):
                if isinstance(result.error, ConfigurationError):
                    raise result.error
                log.warning("%s cannot be checked now: %s", name, result.error, extra={"participant": name})
        if self.sweeper.keep > RETENTION / SECOND:
            # Sweeps do this too, but this coordinator may leave them to others.
            noted = yield from attempt(longest_keep(self.log, self.sweeper.keep), CHECK_TIMEOUT / SECOND)
            if isinstance(noted, Failed):
                log.warning("keep cannot be recorded in the decision log now: %s", noted.error)

    def _check_server(self, participant: _Database | LogBackedParticipant) -> Flow[None]:
        yield from invoke(f"{participant.name}: check the server", participant, participant.check_server)
        yield from self.check_log_in(participant)

    def check_log_in(self, participant: Participant) -> Flow[None]:
        """Check the decision log and create its tables, if it is in this participant. Raises ConfigurationError."""
        if isinstance(self.log, DatabaseLog) and participant is self.log.last_resource:
            yield from self.log.last_resource.check_durability()
            yield from self.log.check()

    @property
    def _log_backed(self) -> list[LogBackedParticipant]:
        return [one for one in self.participants.values() if isinstance(one, LogBackedParticipant)]

    def release(self) -> Flow[None]:
        """Free what the participants hold in the decision log. If that fails, a later sweep does it."""
        yield from attempt(self.sweeper.check_own_commits(), CHECK_TIMEOUT / SECOND)
        yield from gather(
            [invoke(f"{one.name}: release", one, one.release) for one in self._log_backed], CHECK_TIMEOUT / SECOND
        )


def database_of(enlisted: EnlistedBranch) -> _Database:
    """Return the participant of a branch that was begun on a session."""
    return cast(_Database, enlisted.participant)


def log_warnings(database: _Database) -> None:
    """Log a database's pending warnings about its server, each only once."""
    while database.warnings:
        log.warning("%s", database.warnings.pop(), extra={"participant": database.name})


def _unregistered_error(participant: object) -> UsageError:
    name = getattr(participant, "name", participant)
    return UsageError(
        f"the participant {name!r} is not one of the coordinator's: recovery would not find its branches; give it to "
        "the Coordinator"
    )


def _log_lost_enrollment(error: EnrollmentLostError) -> None:
    log.error("%s; `quorate txn list` shows the transactions that it can no longer decide", error)
