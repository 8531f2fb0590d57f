"""The output of ``quorate txn``, as text tables and as JSON."""

import datetime
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from quorate.cli.output import bytes_fields, milliseconds
from quorate.common.text_table import aligned, table
from quorate.transactions.admin.operator import BranchStatus, CompletionReport, TransactionReport
from quorate.transactions.admin.survey import ForeignBranch, Survey, TransactionStatus
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.participant import Blocking
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.protocol.recovery import SweepReport

if TYPE_CHECKING:
    from quorate.transactions.participants.kafka.entries import IdEntry

NOTHING = "-"
_EVENTS_SHOWN = 20
_KEY_BYTES_SHOWN = 40


def age(seconds: float) -> str:
    """Format a duration with at most two units: ``12s``, ``3m05s``, ``2h10m``, ``3d04h``."""
    whole = max(0, int(seconds))
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02}s"
    if whole < 86400:
        return f"{whole // 3600}h{whole % 3600 // 60:02}m"
    return f"{whole // 86400}d{whole % 86400 // 3600:02}h"


def clock(seconds: float) -> str:
    """Format a Unix time in UTC, to the second."""
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%d %H:%M:%SZ")


# ---- list


def survey_text(survey: Survey, everything: bool) -> str:
    statuses = _chosen(survey, everything)
    parts = []
    if statuses:
        rows: list[tuple[str, ...]] = [("transaction", "age", "decision", "decided", "by", "prepared at", "state")]
        rows += [_row(status, survey) for status in statuses]
        parts.append(table(rows))
    else:
        parts.append("no transactions\n" if everything else "nothing is unfinished\n")
    if survey.foreign:
        foreign: list[tuple[str, ...]] = [("foreign branch", "participant", "age", "owner", "why it is left alone")]
        foreign += [
            (one.name, one.participant, NOTHING if one.age is None else age(one.age), one.owner or NOTHING, one.why)
            for one in survey.foreign
        ]
        parts.append(table(foreign))
    if survey.unreachable:
        parts.append(_unreachable(survey.unreachable))
    if survey.log_error:
        parts.append(f"the decision log cannot be read, so no decision is known: {survey.log_error}\n")
    return "\n".join(parts)


def _chosen(survey: Survey, everything: bool) -> list[TransactionStatus]:
    return [status for status in survey.transactions if everything or status.unfinished]


def _row(status: TransactionStatus, survey: Survey) -> tuple[str, ...]:
    record = status.record
    if record is None:
        decision, at, by = ("unknown" if survey.log_error or not status.known else "undecided"), NOTHING, NOTHING
    else:
        decision, at, by = record.decision.value, f"{age(survey.time - record.at)} ago", record.by
    where = ", ".join(f"{name}{' (connected)' if one.live else ''}" for name, one in sorted(status.prepared.items()))
    state = "unknown" if record is None and survey.log_error else status.state(survey.time)
    return (status.gtid.text, age(survey.time - status.gtid.began), decision, at, by, where or NOTHING, state)


def _unreachable(participants: Mapping[str, str]) -> str:
    return table([("unreachable", "why"), *sorted(participants.items())])


def survey_json(survey: Survey, everything: bool) -> dict[str, Any]:
    return {
        "transactions": [
            {
                **_times(status.gtid, survey.time),
                **_decision(status.record, bool(survey.log_error) or not status.known),
                "prepared": sorted(status.prepared),
                "state": "unknown" if status.record is None and survey.log_error else status.state(survey.time),
                "overdue": status.overdue(survey.time),
            }
            for status in _chosen(survey, everything)
        ],
        "foreign": [_foreign(one) for one in survey.foreign],
        "unreachable": survey.unreachable,
        "log_error": survey.log_error,
    }


def _foreign(one: ForeignBranch) -> dict[str, Any]:
    return {
        "participant": one.participant,
        "name": one.name,
        "age_seconds": one.age,
        "owner": one.owner or None,
        "why": one.why,
    }


def _times(gtid: Gtid, time: float) -> dict[str, Any]:
    return {
        "gtid": gtid.text,
        "began": milliseconds(gtid.began),
        "deadline": milliseconds(gtid.deadline),
        "age_seconds": round(time - gtid.began, 3),
    }


def _decision(record: DecisionRecord | None, unknown: bool = False) -> dict[str, Any]:
    if record is None:
        return {"decision": "unknown" if unknown else "undecided"}
    resolved = record.resolved
    return {
        "decision": record.decision.value,
        "decided_at": milliseconds(record.at),
        "decided_by": record.by,
        "reason": record.reason or None,
        "done": record.done,
        "heuristic": record.heuristic,
        "acknowledged": None
        if resolved is None
        else {"by": resolved.by, "at": milliseconds(resolved.at), "reason": resolved.reason},
    }


# ---- describe


def examined_text(examined: TransactionReport) -> str:
    gtid, record, time = examined.gtid, examined.record, examined.time
    left = gtid.deadline - time
    lines = [
        ("transaction", gtid.text),
        ("space", gtid.space),
        ("began", f"{clock(gtid.began)} ({age(time - gtid.began)} ago)"),
        ("deadline", f"{clock(gtid.deadline)} ({f'in {age(left)}' if left > 0 else f'{age(-left)} ago'})"),
    ]
    if examined.orphaned:
        lines.append(("decision", f"unknown: {examined.orphaned}"))
    elif record is None:
        lines.append(("decision", "undecided"))
    elif examined.forgotten:
        lines.append(("decision", "no record: any prepared branch was aborted or never decided, and is rolled back"))
    else:
        lines.append(("decision", record.decision.value))
        lines.append(("decided", f"{clock(record.at)} ({age(time - record.at)} ago)"))
        lines.append(("by", record.by))
        lines.append(("reason", record.reason or NOTHING))
        everywhere = "everywhere else" if record.heuristic else "everywhere"
        lines.append(("followed", everywhere if record.done else "not known everywhere"))
        for name, what in sorted(record.heuristic.items()):
            lines.append(("heuristic", f"{name} {what}, against the decision"))
        if record.resolved is not None:
            resolved = record.resolved
            lines.append(("acknowledged", f"{clock(resolved.at)} by {resolved.by}: {resolved.reason}"))
    parts = [aligned(lines)]
    if examined.branches:
        rows: list[tuple[str, ...]] = [("branch at", "outcome", "token", "prepared since", "owner")]
        rows += [_branch(found) for found in examined.branches]
        parts.append(table(rows))
    parts += [_blocking(found) for found in examined.branches if found.blocking is not None or found.blocking_error]
    parts += [_entry(found.participant, found.entry) for found in examined.branches if found.entry is not None]
    if examined.unreachable:
        parts.append(_unreachable(examined.unreachable))
    return "\n".join(parts)


def _branch(found: BranchStatus) -> tuple[str, ...]:
    prepared = found.prepared
    outcome = f"cannot be queried: {found.error}" if found.error else found.outcome.value if found.outcome else NOTHING
    if prepared is not None and prepared.live:
        outcome += ", and its connection is open"
    since = NOTHING if prepared is None or prepared.age is None else f"{age(prepared.age)} ago"
    token = found.branch.token if found.branch is not None else ""
    return (found.participant, outcome, token or NOTHING, since, (prepared.owner if prepared else "") or NOTHING)


def _blocking(found: BranchStatus) -> str:
    if found.blocking is None:
        return f"its locks at {found.participant} cannot be queried: {found.blocking_error}\n"
    blocking = found.blocking
    note = f" ({blocking.note})" if blocking.note else ""
    text = f"locks at {found.participant}{note}: {', '.join(blocking.locks) or 'none'}\n"
    if not blocking.waiters:
        return text + f"no session at {found.participant} waits for it\n"
    rows = [("waiting session", "for", "on", "statement")]
    rows += [
        (
            one.session,
            NOTHING if one.seconds is None else age(one.seconds),
            one.lock or NOTHING,
            one.statement or NOTHING,
        )
        for one in blocking.waiters
    ]
    return text + table(rows)


def _entry(participant: str, entry: IdEntry) -> str:
    """Describe a Kafka branch. Values are left to the JSON, because they may be large or confidential."""
    of = "" if entry.producer is None else f", transactional id {entry.producer.transactional_id}"
    text = f"Kafka transaction at {participant}: {entry.status.value}, attempt {entry.attempt}{of}\n"
    if entry.events is None:
        text += (
            "its events exceeded retain_bytes and were not kept; the token ends with topic:partition:offset of one\n"
        )
    elif entry.events:
        rows = [("event for", "partition", "key", "bytes")]
        rows += [
            (event.topic, str(event.partition), _key(event.key), str(event.size))
            for event in entry.events[:_EVENTS_SHOWN]
        ]
        text += table(rows)
        if len(entry.events) > _EVENTS_SHOWN:
            text += f"and {len(entry.events) - _EVENTS_SHOWN} more events; --json shows all\n"
    if entry.offsets:
        rows = [("offset of group", "topic", "partition", "offset")]
        rows += [(one.group.id, one.topic, str(one.partition), str(one.offset)) for one in entry.offsets]
        text += table(rows)
    return text


def _key(key: bytes | None) -> str:
    if key is None:
        return NOTHING
    return repr(key[:_KEY_BYTES_SHOWN])[1:] + ("..." if len(key) > _KEY_BYTES_SHOWN else "")


def examined_json(examined: TransactionReport) -> dict[str, Any]:
    return {
        **_times(examined.gtid, examined.time),
        "space": examined.gtid.space,
        **_decision(None if examined.forgotten else examined.record, bool(examined.orphaned)),
        "orphan_reason": examined.orphaned,
        "record_deleted": examined.forgotten,
        "branches": [_branch_json(found) for found in examined.branches],
        "unreachable": examined.unreachable,
    }


def _branch_json(found: BranchStatus) -> dict[str, Any]:
    prepared = found.prepared
    return {
        "participant": found.participant,
        "outcome": None if found.outcome is None else found.outcome.value,
        "token": (found.branch.token if found.branch is not None else "") or None,
        "prepared_seconds": None if prepared is None else prepared.age,
        "connected": prepared is not None and prepared.live,
        "owner": None if prepared is None else prepared.owner or None,
        "error": found.error,
        "blocking": None if found.blocking is None else _blocking_json(found.blocking),
        "blocking_error": found.blocking_error,
        "kafka": None if found.entry is None else _entry_json(found.entry),
    }


def _entry_json(entry: IdEntry) -> dict[str, Any]:
    events = [
        {
            "topic": event.topic,
            "partition": event.partition,
            "timestamp": event.timestamp_ms,
            **bytes_fields("key", event.key),
            **bytes_fields("value", event.value),
            "headers": [{"name": name, **bytes_fields("value", value)} for name, value in event.headers],
        }
        for event in entry.events or ()
    ]
    return {
        "status": entry.status.value,
        "attempt": entry.attempt,
        "transactional_id": None if entry.producer is None else entry.producer.transactional_id,
        "producer_id": None if entry.producer is None else entry.producer.producer_id,
        "events": None if entry.events is None else events,
        "offsets": [
            {"group": one.group.id, "topic": one.topic, "partition": one.partition, "offset": one.offset}
            for one in entry.offsets
        ],
    }


def _blocking_json(blocking: Blocking) -> dict[str, Any]:
    return {
        "locks": blocking.locks,
        "note": blocking.note or None,
        "waiters": [
            {"session": one.session, "seconds": one.seconds, "lock": one.lock, "statement": one.statement}
            for one in blocking.waiters
        ],
    }


# ---- resolve


def carried_text(carried: CompletionReport) -> str:
    record = carried.record
    text = f"transaction {record.gtid} is decided: {record.decision.value}, by {record.by}\n"
    rows = [("participant", "its branch")]
    rows += [(name, outcome.value) for name, outcome in sorted(carried.ended.items())]
    rows += [(name, f"still unresolved: {why}") for name, why in sorted(carried.waiting.items())]
    if len(rows) == 1:
        return text + "no participant has a prepared branch\n"
    return text + table(rows)


def carried_json(carried: CompletionReport) -> dict[str, Any]:
    return {
        "gtid": carried.record.gtid.text,
        **_decision(carried.record),
        "ended": {name: outcome.value for name, outcome in carried.ended.items()},
        "waiting": carried.waiting,
        "against": carried.against(),
    }


def acknowledged_json(record: DecisionRecord) -> dict[str, Any]:
    return {"gtid": record.gtid.text, **_decision(record)}


# ---- sweep


def report_rows(report: SweepReport) -> list[tuple[str, str, str]]:
    """Return (event, transaction, participant) for everything that the sweep did or found."""
    return [
        *[("committed", gtid, name) for gtid, name in report.committed],
        *[("rolled back", gtid, name) for gtid, name in report.aborted],
        *[(f"prepared for {age(old)}", gtid, name) for gtid, name, old in report.in_doubt],
        *[(f"{what} against its decision", gtid, name) for gtid, name, what in heuristics(report)],
        *[("decided, but its outcome here is unknown", gtid, name) for gtid, name in report.unknown],
        *[("foreign, left alone", what, name) for name, what in report.foreign],
    ]


def heuristics(report: SweepReport) -> list[tuple[str, str, str]]:
    """Return the heuristic outcomes without duplicates. Most newly found ones are also in the log."""
    return list(dict.fromkeys([*report.heuristic, *report.unresolved]))


def report_text(report: SweepReport) -> str:
    rows = report_rows(report)
    parts = [table([("what", "transaction", "participant"), *rows])] if rows else ["nothing to do\n"]
    if report.orphaned:
        parts.append(table([("left prepared", "why"), *[(gtid.text, why) for gtid, why in report.orphaned.items()]]))
    if report.unreachable:
        parts.append(_unreachable(report.unreachable))
    if report.forgotten:
        parts.append(f"{report.forgotten} finished decisions were forgotten\n")
    return "\n".join(parts)


def report_json(report: SweepReport) -> dict[str, Any]:
    def pairs(found: list[tuple[str, str]]) -> list[dict[str, str]]:
        return [{"gtid": gtid, "participant": name} for gtid, name in found]

    return {
        "committed": pairs(report.committed),
        "rolled_back": pairs(report.aborted),
        "in_doubt": [
            {"gtid": g, "participant": name, "age_seconds": round(old, 3)} for g, name, old in report.in_doubt
        ],
        "heuristics": [{"gtid": gtid, "participant": name, "outcome": what} for gtid, name, what in heuristics(report)],
        "orphaned": [{"gtid": gtid.text, "why": why} for gtid, why in report.orphaned.items()],
        "unknown": pairs(report.unknown),
        "foreign": [{"participant": name, "name": what} for name, what in report.foreign],
        "unreachable": report.unreachable,
        "forgotten": report.forgotten,
    }
