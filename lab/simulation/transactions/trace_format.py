"""Formats a coordinator's requests to the databases, the decision log and Kafka, and the responses, for the trace."""

import re
from typing import Any, Final

from lab.simulation.kafka.trace_format import api_name
from quorate.servers.kafka.protocol import Api
from quorate.servers.kv.protocol.commands import PUT
from quorate.sql.session import SqlError, StatementResult
from quorate.transactions.protocol.flow import Done, Failed
from quorate.transactions.protocol.records import unpack

_VERB: Final = re.compile(
    r"prepare transaction|(?:commit|rollback) prepared|^(?:begin|commit|rollback)\b|XA (?!END)[A-Z]+|ONE PHASE"
)
_GTID: Final = re.compile(r"'(q\.[^'/]+)/|XA \w+ X'([0-9a-f]+)'")
_RECORD: Final = re.compile(rb"/[df]/q\.")
_PREPARES: Final = ("PREPARE TRANSACTION", "XA PREPARE")


def describe_request(point: str, request: Any) -> str:
    """Describe a request.

    Args:
        point: the name of the protocol's step, such as ``log: read``.
        request: an SQL statement, a Kafka API, the writes of a commit to the store, or None for a read of the store.
    """
    step = point.rpartition(": ")[2]
    if isinstance(request, Api):
        return api_name(request)
    if isinstance(request, str):
        verbs = " ".join(_VERB.findall(request)).upper() or step
        gtid = _GTID.search(request)
        return verbs if gtid is None else f"{verbs} {gtid[1] or bytes.fromhex(gtid[2]).decode()}"
    records = [unpack(write.value) for write in request or () if write.kind == PUT and _RECORD.search(write.key)]
    decisions = [f"{one.decision.name}{' done' if one.done else ''} {one.gtid.text}" for one in records]
    return f"write decision {', '.join(decisions)}" if decisions else step


def describe_response(request: str, result: Done[Any] | Failed) -> str:
    """Describe the response to the request with this text. The response to a prepare is a vote."""
    voting = request.startswith(_PREPARES)
    if isinstance(result, Failed):
        return f"{'vote no' if voting and isinstance(result.error, SqlError) else 'error'}: {result.error}"
    if voting and isinstance(result.value, StatementResult):
        return "vote no: ROLLBACK" if result.value.tag == "ROLLBACK" else "vote yes"
    return "response" if isinstance(result.value, dict) else "OK"
