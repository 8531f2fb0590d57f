"""Requests that change the cluster: clients may send them to any broker, which passes them on to the leading controller."""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.kafka.metadata.interfaces import Controllers
from quorate.kafka.network.request import Handler, Request
from quorate.kafka.protocol import Api, KafkaError, Message

_SAFE_DOWNGRADE: Final = 2
_TIMEOUT: Final = 30_000 * MILLISECOND
"""For requests that have no timeout of their own."""

Failure = Callable[[Message, Message], Message]
"""The answer to a request that could not be carried out at all: takes the request, and ``error_code`` and ``error_message``."""


def _whole(request: Message, error: Message) -> Message:
    return error


def _code(request: Message, error: Message) -> Message:
    return {"error_code": error["error_code"]}


def _elected(request: Message, error: Message) -> Message:
    results = [
        {
            "topic": row["topic"],
            "partition_result": [{"partition_id": partition, **error} for partition in row["partitions"]],
        }
        for row in request["topic_partitions"] or ()
    ]
    return {"error_code": error["error_code"], "replica_election_results": results}


def _each(answers: str, items: str, *names: str) -> Failure:
    """The answer says it of each of the request's ``items``, which it names as the request did."""

    def failure(request: Message, error: Message) -> Message:
        return {answers: [{**{name: item[name] for name in names}, **error} for item in request[items]]}

    return failure


def _deleted(request: Message, error: Message) -> Message:
    return {"responses": [{**topic, **error} for topic in request["topics"]]}


def _scram(request: Message, error: Message) -> Message:
    users = dict.fromkeys(row["name"] for row in (*request["deletions"], *request["upsertions"]))
    return {"results": [{"user": user, **error} for user in users]}


_FORWARDED: Final[dict[Api, Failure]] = {
    Api.CREATE_TOPICS: _each("topics", "topics", "name"),
    Api.DELETE_TOPICS: _deleted,
    Api.CREATE_PARTITIONS: _each("results", "topics", "name"),
    Api.ELECT_LEADERS: _elected,
    Api.ALTER_PARTITION_REASSIGNMENTS: _whole,
    Api.LIST_PARTITION_REASSIGNMENTS: _whole,
    Api.UPDATE_FEATURES: _whole,
    Api.DESCRIBE_QUORUM: _whole,
    Api.ADD_RAFT_VOTER: _whole,
    Api.REMOVE_RAFT_VOTER: _whole,
    Api.UNREGISTER_BROKER: _whole,
    Api.ALTER_CLIENT_QUOTAS: _each("entries", "entries", "entity"),
    Api.ALTER_USER_SCRAM_CREDENTIALS: _scram,
}
"""Without those whose handlers look at the request before they pass it on."""


_RESOURCES: Final = _each("responses", "resources", "resource_type", "resource_name")
FAILURES: Final[dict[Api, Failure]] = {
    **_FORWARDED,
    Api.DESCRIBE_ACLS: _whole,
    Api.CREATE_ACLS: _each("results", "creations"),
    Api.DELETE_ACLS: _each("filter_results", "filters"),
    Api.ALTER_CONFIGS: _RESOURCES,
    Api.INCREMENTAL_ALTER_CONFIGS: _RESOURCES,
}


def failure(api: Api, request: Message, error: KafkaError) -> Message:
    """The answer to a request that a controller could not carry out at all."""
    return FAILURES.get(api, _code)(request, {"error_code": error.code, "error_message": error.message})


def modernize(api: Api, message: Message) -> None:
    """Say in the newest version's fields what older ones said in theirs: so the controllers are asked."""
    if api is Api.DELETE_TOPICS and message["topic_names"]:
        message["topics"] = [{"name": name} for name in message["topic_names"]]
        message["topic_names"] = []
    elif api is Api.UPDATE_FEATURES:
        for row in message["feature_updates"]:
            if row["allow_downgrade"]:
                row["allow_downgrade"], row["upgrade_type"] = False, _SAFE_DOWNGRADE


class Forwarding:
    def __init__(self, controllers: Controllers) -> None:
        self._controllers = controllers

    def handlers(self) -> dict[Api, Handler]:
        return dict.fromkeys(_FORWARDED, self.forward)

    def forward(self, request: Request) -> None:
        api, message = request.header.api, request.message
        modernize(api, message)

        def answered(answer: Message | KafkaError) -> None:
            if isinstance(answer, KafkaError):
                answer = failure(api, message, answer)
            request.answer(answer)

        timeout = message.get("timeout_ms", 0) * MILLISECOND
        self._controllers.request(api, message, answered, timeout if timeout > 0 else _TIMEOUT)
