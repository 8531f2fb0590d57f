"""A coordinator's recovery sweeps: when they run, how long they keep decisions, and what they log."""

import logging
import math
import time
from collections.abc import Callable, Mapping

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.transactions import gtid as gtids
from quorate.transactions.admin.survey import why_foreign
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.database_log.losses import LossCheck
from quorate.transactions.metrics import Metrics
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import (
    Done,
    Flow,
    gather,
    invoke,
)
from quorate.transactions.protocol.participant import Participant
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.protocol.retention import longest_keep
from quorate.transactions.protocol.sweep_claims import claim_sweep
from quorate.transactions.protocol.timings import AHEAD_MAX, GRACE, QUERY_TIMEOUT

log = logging.getLogger("quorate.transactions")


class Sweeper:
    """Runs ``protocol.recovery`` for an engine.

    Attributes:
        running: For each running sweep, the transactions that this process has ended since the sweep began.
    """

    def __init__(
        self,
        decisions: DecisionLog,
        participants: Mapping[str, Participant],
        metrics: Metrics,
        space: str,
        by: str,
        *,
        every: float | None,
        keep: float,
    ) -> None:
        self.every = every
        self.keep = keep
        self.running: dict[object, set[str]] = {}
        self._log = decisions
        self._participants = participants
        self._metrics = metrics
        self._space = space
        self._by = by
        self._losses = LossCheck(decisions, space) if isinstance(decisions, DatabaseLog) else None

    def forked(self, by: str) -> None:
        self._by, self.running = by, {}
        if self._losses is not None:
            self._losses.forked()

    def check_own_commits(self) -> Flow[None]:
        """Restore the commits of this process that the log's database has lost."""
        if self._losses is not None:
            yield from self._losses.own_commits()

    def sweep(self, now: Callable[[], float] = time.time) -> Flow[SweepReport | None]:
        """Run a recovery sweep, or return None if these participants were swept recently. Raises QuorateError."""
        if self.every is not None:
            claimed = yield from claim_sweep(self._log, self._participants, self._by, now(), self.every)
            if not claimed:
                yield from longest_keep(self._log, self.keep)
                yield from self.check_own_commits()
                return None
        return (yield from self.sweep_now())

    def sweep_now(self) -> Flow[SweepReport]:
        began, key = time.time(), object()
        released = self.running[key] = set()
        try:
            uncompared = yield from self._restore_lost_commits()
            keep = math.inf if uncompared else (yield from longest_keep(self._log, self.keep))
            report = yield from sweep(
                self._participants, self._log, self._space, self._by, keep=keep, released=released, clock=self._clock
            )
        except QuorateError:
            self._metrics.sweep_failed()
            raise
        finally:
            self.running.pop(key, None)
        for name, why in uncompared.items():
            report.unreachable.setdefault(name, f"its commits cannot be compared with the decision log: {why}")
        # Databases on the same server list each other's branches too.
        report.foreign = [
            (participant, name)
            for participant, name in report.foreign
            if why_foreign(name, self._participants, self._space) is not None
        ]
        self._metrics.swept(report, self._participants, (yield from self._measure(report)))
        lost = _log_rechecked(report)
        entries = [
            *[(_recovery_level(of, began), "recovery committed %s at %s", of, at) for of, at in report.committed],
            *[(_recovery_level(of, began), "recovery rolled %s back at %s", of, at) for of, at in report.aborted],
            *[
                (logging.ERROR, f"%s was {what} at %s, against its decision", of, at)
                for of, at, what in report.heuristic
                if (of, at) not in lost
            ],
            *[
                (logging.ERROR, "%s is decided, but it is unknown whether %s has applied the decision", of, at)
                for of, at in report.undetermined
            ],
            *[
                (logging.INFO, "%s is decided, and a later sweep will ask %s again for its outcome", of, at)
                for of, at in sorted(set(report.unknown) - set(report.undetermined))
            ],
        ]
        for level, message, gtid, participant in entries:
            log.log(level, message, gtid, participant, extra={"gtid": gtid, "participant": participant})
        for orphan, why in report.orphaned.items():
            message = "recovery leaves %s prepared: %s; bring back its log, or see `quorate txn resolve --force`"
            log.error(message, orphan, why, extra={"gtid": orphan.text})
        for why in report.unreadable:
            log.error("the decision log holds an invalid record: %s", why)
        for participant, why in report.unreachable.items():
            log.warning("recovery cannot reach %s: %s", participant, why, extra={"participant": participant})
        return report

    def _restore_lost_commits(self) -> Flow[dict[str, str]]:
        """Look for commits that the log's database has lost.

        Return the error of each participant that could not be checked.
        """
        if self._losses is None:
            return {}
        yield from self._losses.own_commits()
        return (yield from self._losses.witnesses(self._participants, self._by))

    def _clock(self) -> Flow[float]:
        """Return the earliest time that any responding database reports, plus ``GRACE``.

        Return 0 if no database responds, or this host's time if no participant is a database.
        """
        began = time.time()
        databases = [one for one in self._participants.values() if isinstance(one, DatabaseParticipant)]
        if not databases:
            return began
        results = yield from gather([one.clock() for one in databases], QUERY_TIMEOUT / SECOND)
        clocks: dict[str, float] = {
            one.name: result.value for one, result in zip(databases, results, strict=True) if isinstance(result, Done)
        }
        for name, there in clocks.items():
            if began - there > AHEAD_MAX / SECOND:
                message = "this host's clock is ahead of that of %s by %d s, so finished decisions are kept longer"
                log.warning(message, name, began - there, extra={"participant": name})
        return min(clocks.values()) + GRACE / SECOND if clocks else 0.0

    def _measure(self, report: SweepReport) -> Flow[dict[str, Mapping[str, float]]]:
        """Return the gauges of the reachable participants."""
        listing = {name for _, name, _ in report.in_doubt}
        names = [name for name in self._participants if name not in report.unreachable or name in listing]
        results = yield from gather(
            [
                invoke(f"sweep {name}: measure", self._participants[name], self._participants[name].measure)
                for name in names
            ],
            QUERY_TIMEOUT / SECOND,
        )
        return {name: result.value for name, result in zip(names, results, strict=True) if isinstance(result, Done)}


def _log_rechecked(report: SweepReport) -> set[tuple[str, str]]:
    """Log the findings after a failover, and return the lost branches as (gtid, participant)."""
    for record, name in report.rechecked.lost:
        log.error(
            "%s was rolled back at %s, against its decision, or lost in a failover or a restore; %s committed it at "
            "%s; repair the data, then run `quorate txn resolve --acknowledge`; its branches are %s",
            record.gtid,
            name,
            record.by,
            time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime(record.at)),
            ", ".join(f"{branch.participant} {branch.token}".strip() for branch in record.branches),
            extra={"gtid": record.gtid.text, "participant": name},
        )
    for record in report.restores:
        for name, what in record.heuristic.items():
            message = (
                "%s %s, so the transactions of that time may be split; repair the data, then run "
                "`quorate txn resolve %s --acknowledge`"
            )
            log.error(message, name, what, record.gtid, extra={"gtid": record.gtid.text, "participant": name})
    for name, count in report.rechecked.unchecked.items():
        message = "%s has restarted or was replaced, and cannot show whether it still has %d finished transactions"
        log.warning(message, name, count, extra={"participant": name})
    return {(record.gtid.text, name) for record, name in report.rechecked.lost}


def _recovery_level(text: str, sweep_began: float) -> int:
    """Return the log level for a recovered branch.

    Before the deadline the level is only INFO, because the sweep may simply have been faster than a healthy
    coordinator.
    """
    gtid = gtids.parse(text)
    return logging.INFO if gtid is not None and sweep_began < gtid.deadline else logging.WARNING
