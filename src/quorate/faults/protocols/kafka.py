"""Kafka's requests, as rules see them."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final, NamedTuple

from quorate.errors import UsageError
from quorate.faults.adapter import Adapter, Protocol
from quorate.faults.request import SUCCESS, Request, RequestOutcome
from quorate.servers.kafka.client.network_client import SASL_CORRELATION_ID
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    Message,
    RequestHeader,
    decode_request,
    decode_response,
    encode_response,
    read_header,
)
from quorate.servers.kafka.protocol.error_response import error_response
from quorate.servers.kafka.protocol.messages import encode_request, schemas_of
from quorate.servers.kafka.protocol.schema import Field, schema

OPERATIONS: Final = {api: api.name.title().replace("_", "") for api in Api}
ERRORS: Final = [code.name for code in ErrorCode if code]
SELECTORS: Final = ("topic", "partition", "group", "client")
RETRIABLE: Final = {
    **dict.fromkeys(("Produce", "Fetch", "ListOffsets", "DeleteRecords"), "NOT_LEADER_OR_FOLLOWER"),
    **dict.fromkeys(("OffsetCommit", "OffsetFetch", "TxnOffsetCommit", "JoinGroup"), "COORDINATOR_LOAD_IN_PROGRESS"),
    **dict.fromkeys(("SyncGroup", "Heartbeat", "ConsumerGroupHeartbeat"), "NOT_COORDINATOR"),
    **dict.fromkeys(("AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"), "CONCURRENT_TRANSACTIONS"),
    "InitProducerId": "COORDINATOR_LOAD_IN_PROGRESS",  # A producer without transactions can get this one too.
    "FindCoordinator": "COORDINATOR_NOT_AVAILABLE",
}
PERMANENT: Final = {
    # Do not use an authorization error for Produce. After one, librdkafka's next call raises an exception, so the
    # application would notice the failure even if it ignores delivery reports.
    "Produce": "MESSAGE_TOO_LARGE",
    **dict.fromkeys(("OffsetCommit", "TxnOffsetCommit"), "OFFSET_METADATA_TOO_LARGE"),
    **dict.fromkeys(("AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"), "PRODUCER_FENCED"),
    **dict.fromkeys(("Fetch", "ListOffsets", "CreateTopics", "DeleteTopics"), "TOPIC_AUTHORIZATION_FAILED"),
    **dict.fromkeys(("OffsetFetch", "JoinGroup", "ConsumerGroupHeartbeat"), "GROUP_AUTHORIZATION_FAILED"),
}
EXPIRABLE: Final = ("OffsetCommit", "TxnOffsetCommit", "Heartbeat", "SyncGroup", "ConsumerGroupHeartbeat")

_BROKER: Final = re.compile(r"broker-\d+-(fetcher|txn)-")
"""The prefix of the client ids with which brokers connect to each other."""
_WRITES: Final = re.compile(r"Produce|InitProducerId|EndTxn|.*Commit|.*Delete.*|(Add|Create|(Incremental)?Alter).*")
_SELECTOR_OF: Final = {
    **dict.fromkeys(("topic", "topics", "topic_id", "topic_name", "topic_names", "subscribed_topic_names"), "topic"),
    **dict.fromkeys(("partition", "partitions", "partition_index", "partition_indexes", "index"), "partition"),
    **dict.fromkeys(("group_id", "groups", "group_ids", "groups_names", "key", "coordinator_keys"), "group"),
}
_OWN_CORRELATION_ID: Final = -2
_WRITE_APIS: Final = frozenset(api for api, name in OPERATIONS.items() if _WRITES.fullmatch(name))
_PREPARATIONS: Final = (Api.INIT_PRODUCER_ID, Api.ADD_PARTITIONS_TO_TXN, Api.ADD_OFFSETS_TO_TXN)
"""The writes that no other client sees."""
_ERROR_NAMES: Final = {code.value: code.name for code in ErrorCode}


def _selector(field: str, parent: str) -> str:
    """Return the selector for ``field``, or "" if it has none. ``parent`` is the name of the enclosing field."""
    return "topic" if field == "name" and "topic" in parent else _SELECTOR_OF.get(field, "")


class _Step(NamedTuple):
    """A field to visit in a message. It either has a ``meaning``, or is a structure with such fields ``within`` it."""

    name: str
    is_array: bool
    meaning: str
    within: Sequence[_Step]


def _steps(fields: Sequence[Field], parent: str, meaning_of: Callable[[str, str], str]) -> list[_Step]:
    """Return the few fields of a schema that must be visited in each message."""
    found = []
    for field in fields:
        within = _steps(field.fields, field.name, meaning_of)
        meaning = "" if field.fields else meaning_of(field.name, parent)
        if (meaning or within) and field.name != "forgotten_topics_data":
            found.append(_Step(field.name, field.array, meaning, within))
    return found


@cache
def _name_fields(api: Api) -> list[_Step]:
    """Return the request fields that selectors can match. The ``meaning`` of each is the selector's name."""
    return _steps(schemas_of(api)[0].fields, "", _selector)


@cache
def _error_fields(api: Api) -> list[_Step]:
    return _steps(schemas_of(api)[1].fields, "", lambda name, _: "error" if name.endswith("error_code") else "")


def selectors_of(operation: str) -> list[str]:
    """Return the selectors for which an operation's requests have a field. Raises UsageError."""

    def within(fields: Sequence[Field], parent: str) -> set[str]:
        own = {_selector(field.name, parent) for field in fields if not field.fields}
        return own.union(*(within(field.fields, field.name) for field in fields))

    try:
        found = within(schema(f"{operation}Request").fields, "")
    except KeyError:
        raise UsageError(f"the rule could never fire, because Quorate does not decode {operation} requests") from None
    return [selector for selector in SELECTORS if selector in found or selector == "client"]


@dataclass(slots=True, kw_only=True)
class KafkaRequest(Request):
    """A request, with what is needed to read its response or to make one."""

    header: RequestHeader
    fields: Message
    frame: bytes
    body_offset: int


class KafkaAdapter(Adapter[KafkaRequest]):
    """One connection to a broker.

    Args:
        topics: The names of topic ids. The adapters of a process share it, and fill it from Metadata responses.
        broker_topic: Looks up a topic id in the broker's metadata, if the broker runs in this process. A client may
            have learned its topic ids from another broker.
    """

    service = "kafka"

    def __init__(self, topics: dict[object, str], broker_topic: Callable[[bytes], str | None] | None = None) -> None:
        self._topics, self._broker_topic = topics, broker_topic
        self._committed: list[Message] = []
        """The offsets of the last commit. An idle Java consumer commits the same ones again and again."""

    def parse(self, message: bytes) -> KafkaRequest | None:
        frame = message[4:]
        header, body = read_header(frame)
        client = header.client_id or ""
        if _BROKER.match(client):
            self.opaque = True
            return None
        fields = decode_request(header, frame, body)
        names: dict[str, list[str]] = {}
        partitions: list[tuple[str, str]] = []
        self._collect(fields, _name_fields(header.api), "", names, partitions)
        names["partition"] = [partition for _, partition in partitions]
        for selector, found in names.items():
            if len(found) > 1:
                names[selector] = list(dict.fromkeys(found))
        operation = OPERATIONS[header.api]
        return KafkaRequest(
            operation,
            names,
            message[8:12],
            write=header.api in _WRITE_APIS,
            client=client,
            # Quorate's own clients log in with this client id and correlation id.
            own=header.client_id == "" and header.correlation_id == SASL_CORRELATION_ID,
            has_response=fields.get("acks") != 0,
            partitions=partitions,
            sessions=_memberships(fields, fields),
            blocking=operation == "Fetch",
            header=header,
            fields=fields,
            frame=frame,
            body_offset=body,
        )

    def _collect(
        self,
        fields: Message,
        steps: Sequence[_Step],
        topic: str,
        names: dict[str, list[str]],
        pairs: list[tuple[str, str]],
    ) -> None:
        """Add the names and partitions in a structure that belongs to ``topic``."""
        for field, is_array, selector, within in steps:
            if (value := fields[field]) is None:
                continue
            for item in value if is_array else (value,):
                if within:
                    self._collect(item, within, topic, names, pairs)
                elif selector == "partition":
                    if isinstance(item, int):
                        pairs.append((topic, str(item)))
                else:
                    name = self.topic_of(item) if field == "topic_id" else item
                    if name and isinstance(name, str):
                        names.setdefault(selector, []).append(name)
                        topic = name if selector == "topic" else topic

    def topic_of(self, topic_id: Any) -> str:
        name = self._broker_topic(topic_id) if self._broker_topic else None
        return name or self._topics.get(topic_id, "")

    def outcome(self, request: KafkaRequest, response: bytes) -> RequestOutcome:
        header, operation = request.header, request.operation
        fields = decode_response(header.api, header.version, response[4:])[1]
        if operation == "Metadata" and header.version >= 10 and self._broker_topic is None:
            self._topics.update((row["topic_id"], row["name"]) for row in fields["topics"] if not row["error_code"])
        if operation in ("JoinGroup", "ConsumerGroupHeartbeat"):
            request.sessions = _memberships(request.fields, fields)
        if code := _first_error(fields, _error_fields(header.api)):
            return RequestOutcome(_ERROR_NAMES.get(code, str(code)))
        if operation == "Fetch":
            found = any(row["records"] for topic in fields["responses"] for row in topic["partitions"])
            return RequestOutcome(shape="records" if found else "empty")
        if operation == "OffsetCommit":
            earlier, self._committed = self._committed, request.fields["topics"]
            return RequestOutcome(effect=self._committed != earlier)
        return SUCCESS[request.write and header.api not in _PREPARATIONS]

    def no_op(self, request: KafkaRequest) -> bytes:
        header = request.header
        return encode_request(Api.API_VERSIONS, 0, header.correlation_id, header.client_id, {})

    def end_session(self, session: str, request: KafkaRequest) -> tuple[bytes, bytes]:
        """Return a LeaveGroup request. Since Kafka 4.0, it also removes a member that uses the KIP-848 protocol."""
        group, _, member = session.rpartition("\0")
        fields = {"group_id": group, "member_id": member}
        message = encode_request(Api.LEAVE_GROUP, 1, _OWN_CORRELATION_ID, request.client, fields)
        return message, message[8:12]

    def error(self, request: KafkaRequest, name: str, response: bytes) -> bytes | None:
        header, fields = request.header, request.fields
        if header.api is Api.FETCH and "FETCH_SESSION" not in name:
            failed = _fetch_error(fields, ErrorCode[name]) if fields["topics"] else None
        else:
            failed = error_response(header, request.frame, request.body_offset, ErrorCode[name])
        return None if failed is None else encode_response(header, failed)

    def can_fail(self, request: KafkaRequest, name: str) -> bool:
        # A broker reports an error for acks=0 by closing the connection.
        return not request.has_response or self.error(request, name, b"") is not None


def _memberships(request: Message, fields: Message) -> list[str]:
    """Return the session name for the request's group and the member in ``fields``, if that member has joined."""
    named = request.get("group_id") and fields.get("member_id") and fields.get("member_epoch", 1) > 0
    return [f"{request['group_id']}\0{fields['member_id']}"] if named else []


def _first_error(fields: Message, steps: Sequence[_Step]) -> int:
    for field, is_array, _, within in steps:
        if not (value := fields[field]):
            continue
        if not within:
            return int(value)
        for item in value if is_array else ():
            if code := _first_error(item, within):
                return code
    return 0


def _fetch_error(request: Message, code: ErrorCode) -> Message:
    """Return a Fetch response with the error in each partition.

    Consumers would interpret a top-level error as a problem with the fetch session.
    """
    failed = {"error_code": code, "high_watermark": -1, "records": b""}
    responses = [
        {
            "topic": topic["topic"],
            "topic_id": topic["topic_id"],
            "partitions": [{"partition_index": row["partition"], **failed} for row in topic["partitions"]],
        }
        for topic in request["topics"]
    ]
    return {"session_id": request["session_id"], "responses": responses}


PROTOCOL: Final = Protocol(
    adapters=lambda: partial(KafkaAdapter, {}),
    operations=OPERATIONS.values(),
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=selectors_of,
    retriable=RETRIABLE,
    permanent=PERMANENT,
    refusals=PERMANENT,
    expirable=EXPIRABLE,
)
