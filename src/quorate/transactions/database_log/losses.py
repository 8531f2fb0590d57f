"""Finds the commits whose decision is missing from a decision log inside a database.

An asynchronous failover or a restore loses the database's branch together with the decision, so the log itself has no
trace of either. Evidence remains in two other places: in the memory of the process that committed, and in the
*witnesses* of the other participants. A witness is a row or Kafka record that a branch writes as later proof
that the branch has committed. From this evidence, the decision is written again, with a heuristic outcome for the log's
database.

That outcome does not claim that the branch is lost. A migration that drops the log's table leaves the same evidence,
but loses no application data. Only a look at that data can tell the two cases apart.

A witness row in ``quorate_txn`` has the deadline in Unix milliseconds (``until``), the ``gtid`` and the participant
(``branch``). Kafka's witness is a record in partition 0, whose value is the gtid. Its timestamp is the deadline, but at
most 50 minutes ahead.
"""

import json
import logging
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field

from quorate.common.time_units import SECOND
from quorate.transactions.database_log.log import OWNER, REMEMBERED_MAX, DatabaseLog, OwnCommit
from quorate.transactions.errors import describe
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.decision_log import TOO_LATE
from quorate.transactions.protocol.flow import Done, Failed, Flow, gather, invoke, now, with_timeout
from quorate.transactions.protocol.incarnations import forgotten_until
from quorate.transactions.protocol.participant import Branch, Listed, Outcome, Participant
from quorate.transactions.protocol.records import RESTORED, Decision, DecisionRecord, amended, unpack
from quorate.transactions.protocol.timings import QUERY_TIMEOUT, SWEEP_TIMEOUT

log = logging.getLogger("quorate.transactions")

Evidence = tuple[Mapping[Gtid, Branch], Mapping[Gtid, Outcome]]
"""A participant's prepared branches, and the state of each branch that is prepared or has a witness."""
MISSING = "decision was missing"
_CHECKED_AGAIN = 200
"""The number of commits that each check covers again, in addition to the new ones.

A server loses its latest commits first. So older commits are checked again only if one of the latest is missing.
"""


@dataclass
class _Server:
    """The register ``server``. The times are in seconds since the Unix epoch.

    Attributes:
        created: The time at which the log was created.
        incarnation: The last incarnation (``protocol.incarnations``) of the log's server that a sweep has seen.
        noticed: The time at which a sweep first saw that incarnation.
        compared: The participants whose witnesses have all been compared with the log since then.
    """

    created: float
    incarnation: str = ""
    noticed: float = 0.0
    compared: list[str] = field(default_factory=list)


class LossCheck:
    """One process's checks for lost decisions. Each check raises QuorateError if it could not be completed."""

    def __init__(self, decisions: DatabaseLog, space: str) -> None:
        self._log = decisions
        self._space = space
        self._name = decisions.last_resource.name
        self._seen: dict[Gtid, OwnCommit] = {}
        """This process's commits, in their order."""
        self._unchecked = 0
        """The number of commits at the end of ``_seen`` that have not been checked yet."""

    def forked(self) -> None:
        """Forget the inherited commits in a forked child, because the parent checks them."""
        self._log.commits.clear()
        self._seen = {}

    def own_commits(self) -> Flow[list[Gtid]]:
        """Restore this process's commits that the log has lost, and return them."""
        while self._log.commits:
            try:
                latest = self._log.commits.popleft()
            except IndexError:
                # Another thread's sweep has emptied the queue.
                break
            self._seen[latest.gtid] = latest
            self._unchecked += 1
        if not self._seen:
            return []
        unchecked = self._unchecked
        branches = {gtid: commit.participants for gtid, commit in self._seen.copy().items()}
        lost = yield from self._missing(dict(list(branches.items())[-unchecked - _CHECKED_AGAIN :]))
        if lost:
            lost = yield from self._missing(branches)
        for gtid in lost:
            if (commit := self._seen.get(gtid)) is not None:
                yield from self._restore(unpack(commit.packed), commit.took_part)
                self._seen.pop(gtid, None)
        self._unchecked = max(0, self._unchecked - unchecked)
        forgotten = yield from self._forgotten(branches)
        for number, gtid in enumerate(reversed(branches)):
            if gtid in forgotten or number >= REMEMBERED_MAX:
                self._seen.pop(gtid, None)
        return lost

    def _missing(self, branches: Mapping[Gtid, Sequence[str]]) -> Flow[list[Gtid]]:
        """Return the commits whose decision is lost. ``branches`` has the known participants of each."""
        missing = yield from self._log.not_committed(list(branches))
        if not missing:
            return []
        # This completes the commits that MariaDB lists as prepared after a crash.
        yield from with_timeout(SWEEP_TIMEOUT / SECOND, self._log.last_resource.recover())
        missing = yield from self._log.not_committed(missing)
        # Look up the deletions last, so that the result covers every record that was deleted.
        forgotten = yield from self._forgotten(branches)
        return [gtid for gtid in missing if gtid not in forgotten]

    def _forgotten(self, branches: Mapping[Gtid, Sequence[str]]) -> Flow[set[Gtid]]:
        """Return the commits whose decision a sweep may have deleted."""
        horizon = yield from self._log.horizon()
        old = [gtid for gtid in branches if gtid.deadline < horizon]
        until = (yield from forgotten_until(self._log)) if old else {}
        return {
            gtid
            for gtid in old
            if gtid.deadline <= max((until.get(name, 0.0) for name in branches[gtid]), default=horizon)
        }

    def _restore(self, record: DecisionRecord, took_part: bool) -> Flow[None]:
        """Write a COMMIT again. ``took_part`` is false if the log's database is known to have had no branch."""
        heuristic = {self._name: MISSING}
        record = amended(record, heuristic=heuristic if took_part else {})
        stored = yield from self._log.restore(record)
        if stored.reason != TOO_LATE and stored is not record and (took_part or stored.decision is Decision.ABORT):
            # Recovery has aborted the transaction meanwhile, or another process has restored it.
            took_part = True
            yield from self._log.amend([amended(stored, heuristic=heuristic)])
        extra = {"gtid": record.gtid.text, "participant": self._name}
        if took_part:
            message = (
                "%s was committed, but its decision was missing from %s; its changes there are lost only after a "
                'failover or a restore, so check them before you repair anything; see "A decision was missing" in the '
                "runbook"
            )
            log.error(message, record.gtid, self._name, extra=extra)
        else:
            log.warning("%s had lost the decision of %s, which is restored", self._name, record.gtid, extra=extra)

    def witnesses(self, participants: Mapping[str, Participant], by: str) -> Flow[dict[str, str]]:
        """After the log's server has changed, restore the commits that only the participants' witnesses know.

        Return the error of each participant that could not be queried. If there is any such error, the caller must not
        delete decisions.
        """
        incarnation = yield from with_timeout(QUERY_TIMEOUT / SECOND, self._log.last_resource.incarnation())
        register = yield from self._log.read_register(OWNER, "server")
        time = now()
        server = _Server(time) if register is None else _Server(**json.loads(register.value))
        before = server.incarnation
        if before != incarnation:
            server = _Server(server.created, incarnation, time)
        others = {name: one for name, one in participants.items() if name != self._name}
        if before == incarnation and others.keys() <= set(server.compared):
            return {}
        until = yield from forgotten_until(self._log)
        results = yield from gather(
            [self._evidence(one, max(server.created, until.get(name, 0.0))) for name, one in others.items()],
            SWEEP_TIMEOUT / SECOND,
        )
        named = dict(zip(others, results, strict=True))
        if failed := {name: describe(one.error) for name, one in named.items() if isinstance(one, Failed)}:
            return failed
        evidence = {name: one.value for name, one in named.items() if isinstance(one, Done)}
        yield from self._restore_witnessed(evidence, server.created, by)
        # Do not mark a participant as compared while it has a prepared branch that began before a sweep noticed the
        # server's change. That branch's coordinator may still commit it under a lost decision, and then die.
        server.compared += [
            name
            for name, (_, outcomes) in evidence.items()
            if name not in server.compared
            and not any(gtid.began < server.noticed for gtid, one in outcomes.items() if one is Outcome.PREPARED)
        ]
        value = json.dumps(asdict(server)).encode()
        written = yield from self._log.write_register(OWNER, "server", register.version if register else 0, value)
        if written and before not in ("", incarnation):
            message = (
                "%s, which holds the decision log, was restarted or replaced; recovery lists any missing decisions"
            )
            log.warning(message, self._name, extra={"participant": self._name})
        return {}

    def _evidence(self, participant: Participant, since: float) -> Flow[Evidence]:
        # List the prepared branches before the witnesses, so that a branch that commits in between is in at least one
        # of the lists.
        name = participant.name
        listed: Listed = yield from invoke(f"sweep {name}: recover", participant, participant.recover)
        witnessed = yield from invoke(
            f"sweep {name}: witnesses", participant, participant.witnesses, self._space, since
        )
        prepared = {
            one.branch.gtid: one.branch for one in listed if one.branch and one.branch.gtid.space == self._space
        }
        return prepared, {**dict.fromkeys(prepared, Outcome.PREPARED), **witnessed}

    def _restore_witnessed(self, evidence: Mapping[str, Evidence], created: float, by: str) -> Flow[None]:
        committed: dict[Gtid, list[str]] = {}
        for name, (_, outcomes) in evidence.items():
            for gtid, outcome in outcomes.items():
                # Allow for rounding, because an id has its start time in whole milliseconds.
                if outcome is Outcome.COMMITTED and gtid.began > created - 0.001:
                    committed.setdefault(gtid, []).append(name)
        for gtid in (yield from self._missing(committed)):
            stored = yield from self._log.read(gtid)
            # Skip an ABORT record if it already reports either the missing decision or all the committed branches.
            if stored is not None and (self._name in stored.heuristic or stored.heuristic.keys() >= {*committed[gtid]}):
                continue
            branches = [
                prepared.get(gtid, Branch(gtid, name))
                for name, (prepared, _) in evidence.items()
                if gtid in prepared or name in committed[gtid]
            ]
            record = DecisionRecord(gtid, Decision.COMMIT, branches, now(), by, RESTORED)
            yield from self._restore(record, True)
