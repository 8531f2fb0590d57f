"""Keeps recovery honest when a participant's server fails over or is restored.

Such a server may lack branches that it has committed, or list them as prepared again. It then has another
*incarnation*. One register of the log has the last incarnation of each participant that reports one.

- After a change, all retained COMMIT decisions are checked again.
- A decision is deleted only after that check, and after the server's synchronous replicas have confirmed its commits.
- A prepared branch is not presumed aborted if its decision may have been deleted under an earlier incarnation.

Services with different participants may share a log, and any of them raises its horizon. So the horizon says nothing
about one participant. The register also has, for participants of every kind, how far their decisions were deleted.

A sweep neither closes nor deletes a decision that names a participant outside its own configuration. The register's
value is a JSON object with the fields of ``Server`` for each participant.

PostgreSQL assigns transaction ids again after it has lost transactions. A branch therefore records its WAL position
when it votes, and recovery trusts its id only if the server's history includes that position.
"""

import json
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.transactions.errors import describe
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.decision_log import PAGE, DecisionLog, Register
from quorate.transactions.protocol.flow import Failed, Flow, attempt, gather, invoke, now, with_timeout
from quorate.transactions.protocol.participant import Listed, Outcome, Participant, ReplicatedParticipant
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended
from quorate.transactions.protocol.timings import CHECK_TIMEOUT, SWEEP_TIMEOUT

OWNER, NAME = "quorate-servers", "incarnations"
DOUBTFUL = "may have been restored or replaced since its decision was deleted"
_MARGIN = 2 * MILLISECOND
"""More than the distance between the horizon and the deadline of the last deleted decision."""


@dataclass
class Server:
    """The recorded state of a participant's server. The times are deadlines, in seconds since the Unix epoch.

    Attributes:
        incarnation: The last incarnation that a sweep has seen.
        cursor: The id up to which the decisions are checked against it, or None if all of them are.
        forgotten: Decisions and outcomes up to this time may have been deleted.
        doubtful: The value of ``forgotten`` when the incarnation last changed.
        orphan: The deadline of the oldest orphan that is prepared there, or None.
    """

    incarnation: str = ""
    cursor: str | None = None
    forgotten: float = 0.0
    doubtful: float = 0.0
    orphan: float | None = None


class Findings:
    """The results of the checks in one sweep.

    Attributes:
        lost: The committed transactions whose branch a participant has lost, as (record, participant).
        unchecked: The number of finished decisions whose outcome a server can no longer determine, by participant.
    """

    def __init__(self) -> None:
        self.lost: list[tuple[DecisionRecord, str]] = []
        self.unchecked: dict[str, int] = {}


def _with_incarnations(participants: Iterable[Participant]) -> list[ReplicatedParticipant]:
    return [one for one in participants if isinstance(one, ReplicatedParticipant)]


def _read(log: DecisionLog) -> Flow[tuple[int, dict[str, Server]]]:
    register: Register | None = yield from invoke("sweep log: incarnations", log, log.read_register, OWNER, NAME)
    if register is None:
        return 0, {}
    try:
        return register.version, {name: Server(**fields) for name, fields in json.loads(register.value).items()}
    except (ValueError, TypeError, AttributeError) as error:
        raise RemoteProtocolError(f"the register {OWNER}/{NAME} of the decision log is invalid: {error!r}") from None


def _write(log: DecisionLog, version: int, servers: Mapping[str, Server]) -> Flow[bool]:
    value = json.dumps({name: asdict(server) for name, server in servers.items()}).encode()
    return bool(
        (yield from invoke("sweep log: note incarnations", log, log.write_register, OWNER, NAME, version, value))
    )


def _incarnation(participant: ReplicatedParticipant) -> Flow[str]:
    return str((yield from invoke(f"sweep {participant.name}: incarnation", participant, participant.incarnation)))


def recheck(participants: Iterable[Participant], log: DecisionLog, unreachable: dict[str, str]) -> Flow[Findings]:
    """Check the retained decisions at each participant whose incarnation has changed, and record the lost branches.

    The participants in ``unreachable`` are skipped, and those that fail are added to it.
    """
    findings = Findings()
    queried = [one for one in _with_incarnations(participants) if one.name not in unreachable]
    if not queried:
        return findings
    # The register is read first, so that a slow sweep cannot store an outdated incarnation.
    version, servers = yield from _read(log)
    changed = False
    results = yield from gather([_incarnation(one) for one in queried], SWEEP_TIMEOUT / SECOND)
    for participant, result in zip(queried, results, strict=True):
        if isinstance(result, Failed):
            unreachable[participant.name] = describe(result.error)
            continue
        server = servers.setdefault(participant.name, Server())
        if server.incarnation != result.value:
            server.incarnation, server.cursor, server.doubtful = result.value, "", server.forgotten
        if server.cursor is not None:
            changed = True
            checked = yield from attempt(_check_pages(participant, server, log, findings))
            if isinstance(checked, Failed):
                unreachable[participant.name] = describe(checked.error)
    if changed:
        yield from _write(log, version, servers)
    return findings


def _check_pages(participant: Participant, server: Server, log: DecisionLog, findings: Findings) -> Flow[None]:
    until = now() + CHECK_TIMEOUT / SECOND
    if not server.cursor:
        # These come first, because they may be settled at any moment, on the word of the previous incarnation.
        yield from _check(participant, (yield from invoke("sweep log: records", log, log.records)), log, findings)
    while server.cursor is not None:
        page: Sequence[DecisionRecord] = yield from invoke(
            "sweep log: finished", log, log.finished, server.cursor, PAGE
        )
        yield from _check(participant, page, log, findings)
        server.cursor = page[-1].gtid.text if len(page) == PAGE else None
        if now() > until:
            return


def _check(
    participant: Participant, records: Sequence[DecisionRecord], log: DecisionLog, findings: Findings
) -> Flow[None]:
    name = participant.name
    missing: list[DecisionRecord] = []
    for record in records:
        branch = record.branch(name)
        if branch is None or record.decision is not Decision.COMMIT or name in record.heuristic:
            continue
        request = invoke(f"sweep {name}: outcome", participant, participant.outcome, branch)
        outcome = yield from with_timeout(SWEEP_TIMEOUT / SECOND, request)
        if outcome is Outcome.ABORTED:
            missing.append(record)
        elif outcome is Outcome.UNKNOWN and record.done:
            findings.unchecked[name] = findings.unchecked.get(name, 0) + 1
    if not missing:
        return
    # A participant also reports an abort for a commit that it has tidied, perhaps during this check.
    _, servers = yield from _read(log)
    forgotten = servers.get(name, Server()).forgotten
    lost = [amended(one, heuristic={name: Outcome.ABORTED.value}) for one in missing if one.gtid.deadline > forgotten]
    if lost:
        yield from invoke("sweep log: amend", log, log.amend, lost)
        findings.lost += [(record, name) for record in lost]


def deletable(
    participants: Mapping[str, Participant],
    log: DecisionLog,
    records: Sequence[DecisionRecord],
    foreign: Container[Gtid],
    unreachable: dict[str, str],
) -> Flow[list[DecisionRecord]]:
    """Return those of the old ``records`` that no ``participants`` need again, and note that they will be deleted.

    ``foreign`` has the prepared transactions of other logs. A participant that fails is added to ``unreachable``.
    """
    queried = _with_incarnations(participants.values())
    if not records or any(one.name in unreachable for one in queried):
        return []
    version, servers = yield from _read(log)
    if any(one.name not in servers or servers[one.name].cursor is not None for one in queried):
        return []
    found = list(records)
    results = yield from gather([_confirmed(one) for one in queried], SWEEP_TIMEOUT / SECOND)
    for participant, result in zip(queried, results, strict=True):
        if isinstance(result, Failed):
            unreachable[participant.name] = f"its commits are not confirmed by its replica: {describe(result.error)}"
            return []
        prepared, incarnation = result.value
        if incarnation != servers[participant.name].incarnation:
            return []
        space = records[0].gtid.space
        deadlines = [gtid.deadline for gtid in prepared if gtid.space == space and gtid not in foreign]
        if deadlines:
            before = min(deadlines) - _MARGIN / SECOND
            found = [record for record in found if record.gtid.deadline < before]
    if not found:
        return []
    deadlines_by_name = dict.fromkeys(participants, max(record.gtid.deadline for record in found))
    for record in found:
        for name in record.participants - participants.keys():
            deadlines_by_name[name] = max(deadlines_by_name.get(name, 0.0), record.gtid.deadline)
    for name, deadline in sorted(deadlines_by_name.items()):
        server = servers.setdefault(name, Server())
        server.forgotten = max(server.forgotten, deadline)
    return found if (yield from _write(log, version, servers)) else []


def _confirmed(participant: ReplicatedParticipant) -> Flow[tuple[list[Gtid], str]]:
    """Return the prepared transactions and the incarnation. All other branches have ended on the replicas too."""
    listed: Listed = yield from invoke(f"sweep {participant.name}: recover", participant, participant.recover)
    yield from invoke(f"sweep {participant.name}: confirm", participant, participant.confirm)
    return [one.branch.gtid for one in listed if one.branch is not None], (yield from _incarnation(participant))


def forgotten_until(log: DecisionLog) -> Flow[dict[str, float]]:
    """Return the deadline up to which the decisions that name a participant may have been deleted, by participant."""
    _, servers = yield from _read(log)
    return {name: server.forgotten for name, server in servers.items()}


def share_orphans(log: DecisionLog, oldest: Mapping[str, float | None]) -> Flow[list[float]]:
    """Store the deadline of the oldest orphan at each of these participants, and return those of all participants."""
    while True:
        version, servers = yield from _read(log)
        changed = [name for name, deadline in oldest.items() if servers.get(name, Server()).orphan != deadline]
        for name in changed:
            servers.setdefault(name, Server()).orphan = oldest[name]
        if not changed or (yield from _write(log, version, servers)):
            return [server.orphan for server in servers.values() if server.orphan is not None]


def may_have_forgotten(participant: Participant, log: DecisionLog, gtid: Gtid) -> Flow[bool]:
    """Return True if a finished decision is better evidence than the participant, which deletes old outcomes."""
    if not isinstance(participant, ReplicatedParticipant):
        return True
    _, servers = yield from _read(log)
    return gtid.deadline <= servers.get(participant.name, Server()).forgotten


def why_doubtful(participant: Participant, log: DecisionLog, gtid: Gtid) -> Flow[str | None]:
    """Return the reason why a prepared branch below the horizon may belong to a deleted COMMIT, or None."""
    if not isinstance(participant, ReplicatedParticipant):
        return None
    _, servers = yield from _read(log)
    server = servers.get(participant.name, Server())
    same = server.incarnation == (yield from _incarnation(participant))
    if gtid.deadline > (server.doubtful if same else server.forgotten):
        return None
    return f"{participant.name} {DOUBTFUL}"
