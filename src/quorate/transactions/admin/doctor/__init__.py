"""``quorate txn doctor``: checks how the participants are set up, and says which guarantees hold there.

The command changes no data. However, it creates Quorate's own tables if they are missing, as a coordinator does when it
starts.
"""

from collections.abc import Mapping

from quorate.common.time_units import SECOND
from quorate.transactions.admin.doctor import postgres, xa
from quorate.transactions.admin.doctor.report import CRASH, ERROR, FAILOVER, OK, Checkup, Diagnosis
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.errors import describe
from quorate.transactions.kv_log import KvLog
from quorate.transactions.participants.kv import Kv
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres import PostgresParticipant
from quorate.transactions.participants.xa import XaParticipant
from quorate.transactions.protocol import enrollments
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Failed, Flow, gather, invoke
from quorate.transactions.protocol.participant import LogBackedParticipant, Participant

DOCTOR_TIMEOUT = 30 * SECOND
LOG = "decision log"


def diagnose(participants: Mapping[str, Participant], log: DecisionLog, timeout: float) -> Flow[Diagnosis]:
    """Check all participants and the log concurrently.

    ``timeout`` is the time limit of transactions, in seconds. If a check raises an error, that is reported as a
    finding.
    """
    checkups = [Checkup(name) for name in (*participants, LOG)]
    holder = log.last_resource.name if isinstance(log, DatabaseLog) else None
    flows = [_examine(one, participants[one.name], timeout, one.name != holder) for one in checkups[:-1]]
    results = yield from gather([*flows, _examine_log(checkups[-1], log)], DOCTOR_TIMEOUT / SECOND)
    for checkup, result in zip(checkups, results, strict=True):
        if isinstance(result, Failed):
            checkup.add("setup", ERROR, describe(result.error).removeprefix(f"{checkup.name}: "))
        elif checkup is checkups[-1] and holder is not None:
            for one in checkups[list(participants).index(holder)].guarantees:
                checkup.promise(one.fault, one.holds, f"the decisions are as safe as the other rows of {holder}")
    return Diagnosis(checkups)


def _examine(checkup: Checkup, participant: Participant, timeout: float, prepares: bool) -> Flow[None]:
    point = f"doctor {participant.name}: check"
    if isinstance(participant, (PostgresParticipant, XaParticipant)):
        own = Pool(participant.name, participant.connect)
        try:
            if isinstance(participant, PostgresParticipant):
                yield from postgres.examine(checkup, participant, own, timeout, prepares)
            else:
                yield from xa.examine(checkup, participant, own, timeout)
        finally:
            own.close()
    elif isinstance(participant, LogBackedParticipant):
        yield from invoke(point, participant, participant.check_server)
        checkup.add("setup", OK, "the brokers serve transactions, and allow this space's transactional ids")
        message = (
            "events are written with acks=all, so this depends on the replication factor and min.insync.replicas of "
            "their topics and of __transaction_state"
        )
        checkup.promise(FAILOVER, None, message)
    else:
        yield from invoke(point, participant, participant.recover)
        checkup.add("setup", OK, "it lists its prepared branches")
        if isinstance(participant, Kv):
            _promise_majority(checkup, "committed branch")


def _examine_log(checkup: Checkup, log: DecisionLog) -> Flow[None]:
    yield from invoke("doctor log: read", log, log.read_register, enrollments.OWNER, "00")
    checkup.add("setup", OK, "it can be read")
    if isinstance(log, KvLog):
        _promise_majority(checkup, "decision")


def _promise_majority(checkup: Checkup, what: str) -> None:
    checkup.promise(CRASH, True, f"no {what} is lost")
    checkup.promise(FAILOVER, True, f"no {what} is lost, if a majority of the members keeps its disks")
