"""Finds the commits that a decision log inside a database has lost in an asynchronous failover or a restore.

The database loses its branch together with the decision, so the log itself has no trace of either. Two others do: the
process that committed, and the witness rows of MariaDB and MySQL participants. From those the record is written again,
with a heuristic outcome for the log's database.
"""

import json
import logging
from collections.abc import Mapping

from quorate.transactions.database_log.log import OWNER, REMEMBERED_MAX, REQUEST_SECONDS, DatabaseLog
from quorate.transactions.gtid import Gtid
from quorate.transactions.participants.xa import XaParticipant
from quorate.transactions.protocol.decision_log import TOO_LATE
from quorate.transactions.protocol.flow import Flow, gather_values, invoke, now, with_timeout
from quorate.transactions.protocol.participant import Branch, Participant
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended, unpack
from quorate.transactions.protocol.recovery import REQUEST_SECONDS as SWEEP_REQUEST_SECONDS

log = logging.getLogger("quorate.transactions")

LOST = "lost with its decision"
PERHAPS_LOST = "lost with its decision, if it took part"
_CHECKED_AGAIN = 200
"""A server loses its latest commits first. So older ones are checked again only if one of this many is missing."""


class LossCheck:
    """The checks of one process. Each raises QuorateError if it could not be completed."""

    def __init__(self, decisions: DatabaseLog, space: str) -> None:
        self._log = decisions
        self._space = space
        self._name = decisions.last_resource.name
        self._seen: dict[Gtid, tuple[bytes, bool]] = {}
        """This process's commits, in their order."""
        self._unchecked = 0
        """The number of the last ones that no check has covered."""

    def forked(self) -> None:
        """Leave the parent's commits to the parent."""
        self._log.commits.clear()
        self._seen = {}

    def own_commits(self) -> Flow[list[Gtid]]:
        """Restore this process's commits that the log has lost, and return them."""
        while self._log.commits:
            try:
                gtid, packed, took_part = self._log.commits.popleft()
            except IndexError:
                # Another thread's sweep has taken the last one.
                break
            self._seen[gtid] = (packed, took_part)
            self._unchecked += 1
        if not self._seen:
            return []
        unchecked, gtids = self._unchecked, list(self._seen)
        lost = yield from self._missing(gtids[-unchecked - _CHECKED_AGAIN :])
        if lost:
            lost = yield from self._missing(gtids)
        for gtid in lost:
            if (commit := self._seen.get(gtid)) is not None:
                yield from self._restore(unpack(commit[0]), LOST if commit[1] else "")
                self._seen.pop(gtid, None)
        self._unchecked = max(0, self._unchecked - unchecked)
        horizon = yield from self._log.horizon()
        for number, gtid in enumerate(reversed(gtids)):
            if gtid.deadline < horizon or number >= REMEMBERED_MAX:
                self._seen.pop(gtid, None)
        return lost

    def _missing(self, gtids: list[Gtid]) -> Flow[list[Gtid]]:
        missing = yield from self._log.not_committed(gtids)
        if not missing:
            return []
        # This completes the commits that MariaDB lists as prepared after a crash.
        yield from with_timeout(SWEEP_REQUEST_SECONDS, self._log.last_resource.recover())
        missing = yield from self._log.not_committed(missing)
        # The horizon is read afterwards, so that it covers every record that was deleted.
        horizon = yield from self._log.horizon()
        return [gtid for gtid in missing if gtid.deadline >= horizon]

    def _restore(self, record: DecisionRecord, outcome: str) -> Flow[None]:
        """Write a COMMIT again. ``outcome`` is that of the database's own branch, or "" if it had none."""
        record = amended(record, heuristic={self._name: outcome} if outcome else {})
        stored = yield from self._log.decide(record)
        if stored.reason != TOO_LATE and stored is not record and (outcome or stored.decision is Decision.ABORT):
            # Recovery has aborted it meanwhile, or another process has restored it.
            outcome = outcome or LOST
            yield from self._log.amend([amended(stored, heuristic={self._name: outcome})])
        extra = {"gtid": record.gtid.text, "participant": self._name}
        if outcome:
            message = "%s was committed, but a failover or a restore of %s has lost it; see `quorate txn describe`"
            log.error(message, record.gtid, self._name, extra=extra)
        else:
            log.warning("%s had lost the decision of %s, which is restored", self._name, record.gtid, extra=extra)

    def witnesses(self, participants: Mapping[str, Participant], by: str) -> Flow[None]:
        """If the log is on another server than at the last check, restore the commits that only witness rows know."""
        server = yield from with_timeout(REQUEST_SECONDS, self._log.last_resource.incarnation())
        register = yield from self._log.read_register(OWNER, "server")
        # Older witness rows may belong to the log that was used before this one.
        before, since = (None, (yield from now())) if register is None else json.loads(register.value)
        if before == server:
            return
        if before is not None:
            yield from self._restore_witnessed(participants, since, by)
        value = json.dumps([server, since]).encode()
        written = yield from self._log.write_register(OWNER, "server", register.version if register else 0, value)
        if written and before is not None:
            message = (
                "%s, which holds the decision log, was restarted or replaced; if it has lost commits, see "
                '"The database of the decision log has failed over" in the runbook'
            )
            log.warning(message, self._name, extra={"participant": self._name})

    def _restore_witnessed(self, participants: Mapping[str, Participant], since: float, by: str) -> Flow[None]:
        found: dict[Gtid, list[Branch]] = {}
        horizon = yield from self._log.horizon()
        for name, participant in participants.items():
            if isinstance(participant, XaParticipant) and name != self._name:
                request = participant.committed_branches(self._space, horizon)
                committed = yield from with_timeout(SWEEP_REQUEST_SECONDS, request)
                for gtid in (yield from self._missing([gtid for gtid in committed if gtid.began >= since])):
                    stored = yield from self._log.read(gtid)
                    # A commit against an abort has a witness too, and needs no second report.
                    if stored is None or name not in stored.heuristic:
                        found.setdefault(gtid, []).append(Branch(gtid, name))
        if not found:
            return
        lists = yield from gather_values(
            [
                with_timeout(SWEEP_REQUEST_SECONDS, invoke(f"sweep {name}: recover", one, one.recover))
                for name, one in participants.items()
            ]
        )
        for branch in [prepared.branch for listed in lists for prepared in listed]:
            if branch is not None and branch.gtid in found:
                found[branch.gtid].append(branch)
        for gtid, branches in found.items():
            record = DecisionRecord(gtid, Decision.COMMIT, branches, (yield from now()), by, "restored from a witness")
            yield from self._restore(record, PERHAPS_LOST)
