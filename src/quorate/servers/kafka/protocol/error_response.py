"""The error response to a whole request, for any API (Kafka's ``AbstractRequest.getErrorResponse``).

Many responses have no top-level error code. They repeat the request's topics, partitions or groups with a code for
each. Both messages have the same nesting, so the response is derived from their schemas. Requests that go to the
controller have explicit builders, which also pass on the error message.
"""

from collections.abc import Callable
from typing import Any, Final

from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message, RequestHeader, decode_request
from quorate.servers.kafka.protocol.messages import schemas_of
from quorate.servers.kafka.protocol.schema import ZERO_UUID, Field

_ALIASES: Final = {"partition_index": "partition", "topic_name": "name"}
"""Response fields that have another name in some requests."""

ErrorBuilder = Callable[[Message, Message], Message]
"""A function that builds an error response from the request and a dict with ``error_code`` and ``error_message``."""


def _top_level(request: Message, error: Message) -> Message:
    return error


def _code_only(request: Message, error: Message) -> Message:
    return {"error_code": error["error_code"]}


def _elect_leaders(request: Message, error: Message) -> Message:
    results = [
        {
            "topic": row["topic"],
            "partition_result": [{"partition_id": partition, **error} for partition in row["partitions"]],
        }
        for row in request["topic_partitions"] or ()
    ]
    return {"error_code": error["error_code"], "replica_election_results": results}


def _per_item(results: str, items: str, *names: str) -> ErrorBuilder:
    """Return a builder that adds one row to ``results`` for each of the request's ``items``, copying ``names``."""

    def build(request: Message, error: Message) -> Message:
        return {results: [{**{name: item[name] for name in names}, **error} for item in request[items]]}

    return build


def _delete_topics(request: Message, error: Message) -> Message:
    return {"responses": [{**topic, **error} for topic in request["topics"]]}


def _scram(request: Message, error: Message) -> Message:
    users = dict.fromkeys(row["name"] for row in (*request["deletions"], *request["upsertions"]))
    return {"results": [{"user": user, **error} for user in users]}


FORWARDED: Final[dict[Api, ErrorBuilder]] = {
    Api.CREATE_TOPICS: _per_item("topics", "topics", "name"),
    Api.DELETE_TOPICS: _delete_topics,
    Api.CREATE_PARTITIONS: _per_item("results", "topics", "name"),
    Api.ELECT_LEADERS: _elect_leaders,
    Api.ALTER_PARTITION_REASSIGNMENTS: _top_level,
    Api.LIST_PARTITION_REASSIGNMENTS: _top_level,
    Api.UPDATE_FEATURES: _top_level,
    Api.DESCRIBE_QUORUM: _top_level,
    Api.ADD_RAFT_VOTER: _top_level,
    Api.REMOVE_RAFT_VOTER: _top_level,
    Api.UNREGISTER_BROKER: _top_level,
    Api.ALTER_CLIENT_QUOTAS: _per_item("entries", "entries", "entity"),
    Api.ALTER_USER_SCRAM_CREDENTIALS: _scram,
}
"""The APIs that a broker forwards to the controller without inspecting the request, with their error builders."""


_RESOURCES: Final = _per_item("responses", "resources", "resource_type", "resource_name")
_ERROR_BUILDERS: Final[dict[Api, ErrorBuilder]] = {
    **FORWARDED,
    Api.DESCRIBE_ACLS: _top_level,
    Api.CREATE_ACLS: _per_item("results", "creations"),
    Api.DELETE_ACLS: _per_item("filter_results", "filters"),
    Api.ALTER_CONFIGS: _RESOURCES,
    Api.INCREMENTAL_ALTER_CONFIGS: _RESOURCES,
}


def controller_error_response(api: Api, request: Message, error: KafkaError) -> Message:
    """Return the response to a controller request that failed as a whole."""
    return _ERROR_BUILDERS.get(api, _code_only)(request, {"error_code": error.code, "error_message": error.message})


def upgrade_request(api: Api, message: Message) -> None:
    """Convert the fields of older request versions to the newest version, which is used to call the controller."""
    if api is Api.DELETE_TOPICS and message["topic_names"]:
        message["topics"] = [{"name": name, "topic_id": ZERO_UUID} for name in message["topic_names"]]
        message["topic_names"] = []
    elif api is Api.UPDATE_FEATURES:
        for row in message["feature_updates"]:
            row["allow_downgrade"] = False  # Kafka ignores this field of version 0.


def error_response(header: RequestHeader, frame: bytes, body: int, code: ErrorCode) -> Message | None:
    """Return a response with ``code`` for every item of the request in ``frame``.

    Return None if the response has no field for an error, or if the client expects no response.
    """
    api = header.api
    request = decode_request(header, frame, body)
    if api is Api.PRODUCE and request["acks"] == 0:
        return None
    if api in _ERROR_BUILDERS:
        upgrade_request(api, request)
        return controller_error_response(api, request, KafkaError(code))
    request_fields, response_fields = (schema.fields for schema in schemas_of(api))
    if api is Api.ALTER_REPLICA_LOG_DIRS:
        # The request groups its topics by directory, but the response does not.
        request = {"topics": [topic for folder in request["dirs"] for topic in folder["topics"]]}
        request_fields = request_fields[0].fields
    return _mirrored(request, request_fields, response_fields, header.version, code, top=True)


def _mirrored(
    item: Any,
    request_fields: list[Field],
    response_fields: list[Field],
    version: int,
    code: ErrorCode,
    top: bool = False,
) -> Message | None:
    """Return the response row for ``item``, which is a structure with ``request_fields``, a name or a number."""
    response_fields = [field for field in response_fields if field.within(version) and field.tag < 0]
    error = next((field.name for field in response_fields if field.name.endswith("error_code")), None)
    names = [] if top else [field.name for field in response_fields if not field.array and field.name != error]
    row: Message = {}
    if not isinstance(item, dict):
        row[names[0]] = item
    else:
        for name in names:
            if (value := item.get(name, item.get(_ALIASES.get(name)))) is not None:
                row[name] = value
    if error is not None:
        return {**row, error: code}
    source = next((field for field in request_fields if field.array and field.within(version)), None)
    targets = [field for field in response_fields if field.array and field.fields]
    if source is None or not targets:
        return None
    target = next((field for field in targets if field.name == source.name), targets[0])
    rows = [_mirrored(each, source.fields, target.fields, version, code) for each in item[source.name] or ()]
    found = [each for each in rows if each is not None]
    return {**row, target.name: found} if found else None
