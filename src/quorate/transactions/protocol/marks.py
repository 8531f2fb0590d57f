"""Notices that a database or the decision log has gone back in time, however old the backup is.

Decisions are deleted after a minute, so they cannot show what last night's backup lacks. Instead, each sweep writes a
*mark*, the current time, into each database. The log *issues* the mark before that write, and *confirms* it afterwards.
So a database's mark always lies between the confirmed and the issued one. An earlier mark shows that the database has
lost commits, and a later one that the log has. Backups of one moment agree, and are not reported.

The participant's register ``mark`` is a JSON list of the name of the series, the confirmed mark and the issued one.

The report is a record without branches and with a heuristic outcome. So it is listed, counted and acknowledged like the
report of one lost branch.
"""

import json
import zlib
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.transactions import gtid as gtids
from quorate.transactions.protocol.decision_log import TOO_LATE, DecisionLog, Register
from quorate.transactions.protocol.flow import Flow, invoke, now
from quorate.transactions.protocol.participant import MarkedParticipant
from quorate.transactions.protocol.records import Decision, DecisionRecord

REGISTER = "mark"
WENT_BACK = "this record stands for all transactions that a restore or a failover has lost"


class Expected(NamedTuple):
    """The value of a participant's register. The marks are in Unix milliseconds.

    ``series`` names the marks in the database, so that those of other spaces and logs are left alone.
    """

    series: str
    confirmed: int = 0
    issued: int = 0


def advance(participant: MarkedParticipant, log: DecisionLog, space: str, by: str) -> Flow[DecisionRecord | None]:
    """Compare the participant's mark with the log, and write the next one. Return the report of a loss, or None."""
    name = participant.name
    version, stored = yield from _read(log, name)
    series, confirmed, issued = stored or Expected(f"{space}/{zlib.crc32(f'{by} {now()}'.encode()):08x}")
    marks: Sequence[int] = yield from invoke(f"sweep {name}: marks", participant, participant.marks, series)
    mark = max(marks, default=0)
    if confirmed <= mark <= issued:
        new = max(round(now() * 1000), issued + 1)
        if (yield from _write(log, name, version, Expected(series, confirmed, new))):
            yield from invoke(f"sweep {name}: mark", participant, participant.mark, series, new, marks)
            yield from _write(log, name, version + 1, Expected(series, new, new))
        return None
    if (yield from _read(log, name)) != (version, stored):
        # Another sweep has moved the mark since the register was read.
        return None
    if mark < confirmed:
        report = _report(space, by, name, _went_back(confirmed, mark))
    elif log.last_resource is None:
        report = _report(space, by, name, f"has a decision log that {_went_back(mark, confirmed)}")
    else:
        report = _report(space, by, log.last_resource.name, _went_back(mark, confirmed))
    record: DecisionRecord = yield from invoke("sweep log: report a restore", log, log.decide, report, None)
    if record.reason == TOO_LATE:
        raise QuorateError("a restore cannot be recorded, because this host's clock is behind the decision log")
    yield from _write(log, name, version, Expected(series, mark, max(mark, issued)))
    return record


def _read(log: DecisionLog, name: str) -> Flow[tuple[int, Expected | None]]:
    register: Register | None = yield from invoke("sweep log: mark", log, log.read_register, name, REGISTER)
    return (0, None) if register is None else (register.version, Expected(*json.loads(register.value)))


def _write(log: DecisionLog, name: str, version: int, expected: Expected) -> Flow[bool]:
    arguments = (name, REGISTER, version, json.dumps(expected).encode())
    return bool((yield from invoke("sweep log: note the mark", log, log.write_register, *arguments)))


def _went_back(newer: int, older: int) -> str:
    start, end = (f"{datetime.fromtimestamp(mark // 1000, UTC):%Y-%m-%d %H:%M:%SZ}" for mark in (newer, older))
    return f"went back from {start} to {end if older else 'before its first sweep'}"


def _report(space: str, by: str, name: str, what: str) -> DecisionRecord:
    # The log refuses an id whose deadline is before its horizon, so take the latest one.
    gtid = gtids.new(space, now(), gtids.TIMEOUT_MAX / SECOND, zlib.crc32(f"{name} {what}".encode()))
    return DecisionRecord(gtid, Decision.COMMIT, [], now(), by, WENT_BACK, done=True, heuristic={name: what})
