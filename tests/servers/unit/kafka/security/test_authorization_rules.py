"""The ACL rule of each API: what reaches the handler, and what the client is told about the rest.

The handler is a stand-in that returns a prepared response. Resources are named "ok" if the client has a permission on
them, and "no" otherwise.
"""

from collections.abc import Iterator, Sequence
from copy import deepcopy
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

import pytest

from quorate.servers.kafka.apis.authorization.rules import guard
from quorate.servers.kafka.metadata import image as configs
from quorate.servers.kafka.metadata.acls import (
    ALLOW,
    ALTER,
    ALTER_CONFIGS,
    CLUSTER,
    CLUSTER_ACTION,
    CLUSTER_NAME,
    CREATE,
    DELETE,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    GROUP,
    IDEMPOTENT_WRITE,
    LITERAL,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
    Acl,
)
from quorate.servers.kafka.metadata.image import MetadataImage, TopicImage
from quorate.servers.kafka.network.request import Request, RequestChannel
from quorate.servers.kafka.protocol import (
    Api,
    ErrorCode,
    Message,
    decode_request,
    decode_response,
    encode_request,
    read_header,
)
from quorate.servers.kafka.protocol.messages import complete_response
from quorate.servers.kafka.security.authorizer import Authorizer

pytestmark = pytest.mark.slow

NO_TOPIC, NO_GROUP = ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.GROUP_AUTHORIZATION_FAILED
NO_CLUSTER, NO_TXN = ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
IDS = {"ok": b"o" * 16, "no": b"n" * 16}
UNKNOWN_ID, NO_ID = b"?" * 16, bytes(16)
OMITTED = -(1 << 31)
OFFERED = 1 << READ | 1 << DESCRIBE
"""The authorized operations in a handler's response."""

Permission = tuple[int, int] | tuple[int, int, str]
"""An operation and a resource type. The resource is the cluster or "ok", unless a name follows."""


class Outcome(NamedTuple):
    handled: Any
    """The request as the handler received it, or None."""
    response: Message


def run(api: Api, version: int, message: Message, permissions: Sequence[Permission], **response: Any) -> Outcome:
    """Send a request through its rule to a handler that responds with ``response``."""
    image = MetadataImage("c")
    for topic, id_ in IDS.items():
        image.topics[topic] = image.topic_ids[id_] = TopicImage(topic, id_, [])
    for at, one in enumerate(permissions):
        name = one[2] if len(one) == 3 else CLUSTER_NAME if one[1] == CLUSTER else "ok"
        image.acls[bytes([at])] = Acl(one[1], name, LITERAL, "User:a", "*", one[0], ALLOW)
    connection = SimpleNamespace(
        principal="User:a",
        host="h",
        last_active_at=0,
        authorizer=Authorizer(image, frozenset(), False),
        response_ready=lambda request: None,
    )
    frame = encode_request(api, version, 1, None, message)[4:]
    header, body = read_header(frame)
    request = Request(cast("RequestChannel", connection), header, frame, body, decode_request(header, frame, body))
    handled: list[Message] = []

    def handler(request: Request) -> None:
        handled.append(deepcopy(request.message))

    guard(image)(request, handler)
    if handled:
        # Most handlers respond later, so a rule must not respond in their place.
        assert not request.responded
        request.respond(complete_response(api, version, response))
    (sent,) = request.response_parts
    assert isinstance(sent, bytes)
    assert len(handled) <= 1
    return Outcome(handled[0] if handled else None, decode_response(api, version, sent[4:])[1])


def codes(value: object) -> Iterator[int]:
    """Yield the error codes at all levels of a response."""
    if isinstance(value, list):
        for item in value:
            yield from codes(item)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield from [item] if name.endswith("error_code") and item else codes(item)


def column(rows: Sequence[Message], *names: str) -> list[Any]:
    return [row[names[0]] if len(names) == 1 else tuple(row[name] for name in names) for row in rows]


def named(*names: str, field: str = "name", **fields: object) -> list[Message]:
    return [{field: name, **fields} for name in names]


# ---- the permissions that each API needs

GROUP_OK, TXN_OK = {"group_id": "ok"}, {"transactional_id": "ok"}
PARTITIONS = {"topics": named("ok", partitions=[{"partition_index": 0}])}
INDEXES = {"topics": named("ok", partition_indexes=[0])}
EPOCHS = {"topics": named("ok", field="topic", partitions=[{"partition": 0}])}
ADDED = {"v3_and_below_transactional_id": "ok", "v3_and_below_topics": named("ok", partitions=[0])}
CODES: dict[int, int] = {TOPIC: NO_TOPIC, GROUP: NO_GROUP, CLUSTER: NO_CLUSTER, TRANSACTIONAL_ID: NO_TXN}


def config(kind: int, name: str = "ok") -> Message:
    return {"resources": [{"resource_type": kind, "resource_name": name}]}


NEEDS: list[tuple[Api, int, Message, list[Permission]]] = [
    (Api.METADATA, 12, {"topics": named("ok")}, [(DESCRIBE, TOPIC)]),
    (Api.DESCRIBE_TOPIC_PARTITIONS, 0, {"topics": named("ok")}, [(DESCRIBE, TOPIC)]),
    (Api.LIST_OFFSETS, 7, PARTITIONS, [(DESCRIBE, TOPIC)]),
    (Api.OFFSET_FOR_LEADER_EPOCH, 4, EPOCHS, [(DESCRIBE, TOPIC)]),
    (Api.DELETE_RECORDS, 2, PARTITIONS, [(DELETE, TOPIC)]),
    (Api.CREATE_TOPICS, 7, {"topics": named("ok")}, [(CREATE, TOPIC)]),
    (Api.DELETE_TOPICS, 5, {"topic_names": ["ok"]}, [(DELETE, TOPIC)]),
    (Api.DELETE_TOPICS, 6, {"topics": [{"topic_id": IDS["ok"]}]}, [(DELETE, TOPIC)]),
    (Api.DELETE_TOPICS, 6, {"topics": named("ok", topic_id=UNKNOWN_ID)}, [(DELETE, TOPIC)]),
    (Api.CREATE_PARTITIONS, 3, {"topics": named("ok")}, [(ALTER, TOPIC)]),
    (Api.FIND_COORDINATOR, 3, {"key": "ok"}, [(DESCRIBE, GROUP)]),
    (Api.FIND_COORDINATOR, 4, {"coordinator_keys": ["ok"], "key_type": 1}, [(DESCRIBE, TRANSACTIONAL_ID)]),
    (Api.JOIN_GROUP, 9, GROUP_OK, [(READ, GROUP)]),
    (Api.SYNC_GROUP, 5, GROUP_OK, [(READ, GROUP)]),
    (Api.HEARTBEAT, 4, GROUP_OK, [(READ, GROUP)]),
    (Api.LEAVE_GROUP, 5, GROUP_OK, [(READ, GROUP)]),
    (Api.CONSUMER_GROUP_HEARTBEAT, 1, GROUP_OK, [(READ, GROUP)]),
    (
        Api.CONSUMER_GROUP_HEARTBEAT,
        1,
        {**GROUP_OK, "subscribed_topic_names": ["ok"]},
        [(READ, GROUP), (DESCRIBE, TOPIC)],
    ),
    (Api.CONSUMER_GROUP_DESCRIBE, 1, {"group_ids": ["ok"]}, [(DESCRIBE, GROUP)]),
    (Api.OFFSET_COMMIT, 9, GROUP_OK | PARTITIONS, [(READ, GROUP), (READ, TOPIC)]),
    (Api.OFFSET_DELETE, 0, GROUP_OK | PARTITIONS, [(DELETE, GROUP), (READ, TOPIC)]),
    (Api.OFFSET_FETCH, 7, {**GROUP_OK, "topics": None}, [(DESCRIBE, GROUP)]),
    (Api.DESCRIBE_GROUPS, 5, {"groups": ["ok"]}, [(DESCRIBE, GROUP)]),
    (Api.DELETE_GROUPS, 2, {"groups_names": ["ok"]}, [(DELETE, GROUP)]),
    (Api.INIT_PRODUCER_ID, 4, TXN_OK, [(WRITE, TRANSACTIONAL_ID)]),
    (Api.INIT_PRODUCER_ID, 4, {"transactional_id": None}, [(IDEMPOTENT_WRITE, CLUSTER)]),
    (Api.ADD_PARTITIONS_TO_TXN, 3, ADDED, [(WRITE, TRANSACTIONAL_ID), (WRITE, TOPIC)]),
    (Api.ADD_PARTITIONS_TO_TXN, 4, {}, [(CLUSTER_ACTION, CLUSTER)]),
    (Api.ADD_OFFSETS_TO_TXN, 3, TXN_OK | GROUP_OK, [(WRITE, TRANSACTIONAL_ID), (READ, GROUP)]),
    (Api.END_TXN, 3, TXN_OK, [(WRITE, TRANSACTIONAL_ID)]),
    (
        Api.TXN_OFFSET_COMMIT,
        3,
        {**TXN_OK, **GROUP_OK, **PARTITIONS},
        [(WRITE, TRANSACTIONAL_ID), (READ, GROUP), (READ, TOPIC)],
    ),
    (Api.WRITE_TXN_MARKERS, 1, {"markers": [INDEXES]}, [(CLUSTER_ACTION, CLUSTER)]),
    (Api.DESCRIBE_TRANSACTIONS, 0, {"transactional_ids": ["ok"]}, [(DESCRIBE, TRANSACTIONAL_ID)]),
    (Api.DESCRIBE_PRODUCERS, 0, INDEXES, [(READ, TOPIC)]),
    (Api.DESCRIBE_CONFIGS, 4, config(configs.TOPIC), [(DESCRIBE_CONFIGS, TOPIC)]),
    (Api.DESCRIBE_CONFIGS, 4, config(configs.GROUP), [(DESCRIBE_CONFIGS, GROUP)]),
    (Api.ALTER_CONFIGS, 2, config(configs.BROKER, "1"), [(ALTER_CONFIGS, CLUSTER)]),
    (Api.INCREMENTAL_ALTER_CONFIGS, 1, config(configs.TOPIC), [(ALTER_CONFIGS, TOPIC)]),
    (Api.DESCRIBE_LOG_DIRS, 4, {}, [(DESCRIBE, CLUSTER)]),
    (Api.ALTER_REPLICA_LOG_DIRS, 2, {"dirs": [{"topics": named("ok", partitions=[0])}]}, [(ALTER, CLUSTER)]),
    (Api.ALTER_PARTITION_REASSIGNMENTS, 0, PARTITIONS, [(ALTER, CLUSTER)]),
    (Api.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, {}, [(DESCRIBE, CLUSTER)]),
    (Api.DESCRIBE_ACLS, 3, {}, [(DESCRIBE, CLUSTER)]),
    (Api.CREATE_ACLS, 3, {"creations": [{}]}, [(ALTER, CLUSTER)]),
]


@pytest.mark.parametrize(
    ("api", "version", "message", "permissions"), NEEDS, ids=[f"{api.name}-{version}" for api, version, *_ in NEEDS]
)
def test_a_request_reaches_its_handler_only_with_all_its_permissions(
    api: Api, version: int, message: Message, permissions: list[Permission]
) -> None:
    handled, response = run(api, version, message, permissions)
    assert (handled is not None, list(codes(response))) == (True, [])
    for missing in permissions:
        handled, response = run(api, version, message, [one for one in permissions if one != missing])
        assert set(codes(response)) == {CODES[missing[1]]}
        assert handled is None or (api is Api.METADATA and handled["topics"] == [])


@pytest.mark.parametrize(
    ("api", "version", "message", "permissions"),
    [
        (Api.API_VERSIONS, 0, {}, []),
        (Api.OFFSET_FOR_LEADER_EPOCH, 4, EPOCHS, [(CLUSTER_ACTION, CLUSTER)]),
        (Api.INIT_PRODUCER_ID, 4, {"transactional_id": None}, [(WRITE, TOPIC)]),
        (Api.CREATE_TOPICS, 7, {"topics": named("new")}, [(CREATE, CLUSTER)]),
        (Api.DELETE_TOPICS, 6, {"topics": [{"topic_id": UNKNOWN_ID}]}, [(DELETE, CLUSTER)]),
        # The handler reports these errors.
        (Api.DELETE_TOPICS, 6, {"topics": [{}]}, []),
        (Api.DESCRIBE_CONFIGS, 4, config(99), []),
        (Api.LIST_OFFSETS, 7, {"topics": []}, []),
        (Api.OFFSET_COMMIT, 10, {**GROUP_OK, "topics": [{"topic_id": UNKNOWN_ID}]}, [(READ, GROUP)]),
    ],
)
def test_other_ways_to_reach_the_handler(
    api: Api, version: int, message: Message, permissions: list[Permission]
) -> None:
    handled, response = run(api, version, message, permissions)
    assert (handled is not None, list(codes(response))) == (True, [])


# ---- denied parts


def test_denied_items_are_withheld_from_the_handler_and_follow_its_results() -> None:
    message = {"groups_names": ["no", "ok"]}
    handled, response = run(Api.DELETE_GROUPS, 2, message, [(DELETE, GROUP)], results=[GROUP_OK])
    assert handled["groups_names"] == ["ok"]
    assert column(response["results"], "group_id", "error_code") == [("ok", 0), ("no", NO_GROUP)]


def test_a_topic_that_is_given_by_its_id_is_authorized_by_its_name() -> None:
    topics = [{"topic_id": id_, "partitions": [{"partition_index": 0}]} for id_ in IDS.values()]
    handled, response = run(Api.OFFSET_COMMIT, 10, {**GROUP_OK, "topics": topics}, [(READ, GROUP), (READ, TOPIC)])
    assert (column(handled["topics"], "topic_id"), column(response["topics"], "topic_id")) == ([IDS["ok"]], [IDS["no"]])


def test_one_denied_topic_keeps_all_partitions_out_of_a_transaction() -> None:
    message = {**ADDED, "v3_and_below_topics": named("ok", "no", partitions=[0])}
    handled, response = run(Api.ADD_PARTITIONS_TO_TXN, 3, message, [(WRITE, TRANSACTIONAL_ID), (WRITE, TOPIC)])
    assert (handled, list(codes(response))) == (None, [ErrorCode.OPERATION_NOT_ATTEMPTED, NO_TOPIC])
    assert run(Api.ADD_PARTITIONS_TO_TXN, 3, {**ADDED, "v3_and_below_topics": []}, []).handled is None


def test_old_versions_of_delete_topics_are_split_too() -> None:
    handled, response = run(Api.DELETE_TOPICS, 5, {"topic_names": ["ok", "no"]}, [(DELETE, TOPIC)])
    assert (handled["topic_names"], handled["topics"]) == ([], [{"name": "ok", "topic_id": NO_ID}])
    assert column(response["responses"], "name", "error_code") == [("no", NO_TOPIC)]


def test_a_topic_id_that_the_broker_does_not_know_is_not_deleted() -> None:
    handled, response = run(Api.DELETE_TOPICS, 6, {"topics": [{"topic_id": UNKNOWN_ID}]}, [(DELETE, TOPIC, "*")])
    assert (handled, list(codes(response))) == (None, [ErrorCode.UNKNOWN_TOPIC_ID])


@pytest.mark.parametrize(("version", "protocol"), [(6, ""), (7, None)])
def test_a_denied_join_has_no_protocol(version: int, protocol: str | None) -> None:
    response = run(Api.JOIN_GROUP, version, GROUP_OK, []).response
    assert (response["error_code"], response["protocol_name"]) == (NO_GROUP, protocol)


@pytest.mark.parametrize(("kind", "text"), [(configs.BROKER, None), (configs.TOPIC, "Topic authorization failed.")])
def test_a_denied_change_of_a_brokers_config_has_no_message(kind: int, text: str | None) -> None:
    assert column(run(Api.ALTER_CONFIGS, 2, config(kind), []).response["responses"], "error_message") == [text]


# ---- OffsetFetch

ASKED = named("no", "ok", partition_indexes=[0])
SEES_OFFSETS: list[Permission] = [(DESCRIBE, GROUP), (DESCRIBE, TOPIC)]


def offsets(*topics: str) -> list[Message]:
    return named(*topics, partitions=[{"partition_index": 0, "committed_offset": 7}])


def committed(topics: Sequence[Message]) -> list[tuple[str, int, int]]:
    return [(one["name"], *column(one["partitions"], "committed_offset", "error_code")[0]) for one in topics]


def test_offsets_of_a_hidden_topic_are_denied_if_it_is_named_and_omitted_otherwise() -> None:
    handled, response = run(Api.OFFSET_FETCH, 7, {**GROUP_OK, "topics": ASKED}, SEES_OFFSETS, topics=offsets("ok"))
    assert column(handled["topics"], "name") == ["ok"]
    assert committed(response["topics"]) == [("ok", 7, 0), ("no", -1, NO_TOPIC)]
    handled, response = run(Api.OFFSET_FETCH, 7, {**GROUP_OK, "topics": None}, SEES_OFFSETS, topics=offsets("no", "ok"))
    assert (handled["topics"], committed(response["topics"])) == (None, [("ok", 7, 0)])


def test_the_first_version_reports_a_denied_group_for_each_partition() -> None:
    handled, response = run(Api.OFFSET_FETCH, 1, {**GROUP_OK, **INDEXES}, [(DESCRIBE, TOPIC)])
    assert (handled, committed(response["topics"])) == (None, [("ok", -1, NO_GROUP)])


def test_a_groups_error_replaces_those_of_its_topics() -> None:
    error = ErrorCode.NOT_COORDINATOR
    response = run(Api.OFFSET_FETCH, 7, {**GROUP_OK, "topics": ASKED}, SEES_OFFSETS, error_code=error).response
    assert list(codes(response)) == [error]


def test_offsets_of_several_groups_keep_the_order_of_the_request() -> None:
    message = {"groups": named("no", "ok", "hidden", "also", field="group_id", topics=None)}
    found = [{"group_id": "ok", "topics": offsets("ok", "no")}, {"group_id": "also", "topics": offsets("no")}]
    handled, response = run(Api.OFFSET_FETCH, 9, message, [*SEES_OFFSETS, (READ, GROUP, "also")], groups=found)
    assert column(handled["groups"], "group_id") == ["ok", "also"]
    assert [(one["group_id"], one["error_code"], committed(one["topics"])) for one in response["groups"]] == [
        ("no", NO_GROUP, []),
        ("ok", 0, [("ok", 7, 0)]),
        ("hidden", NO_GROUP, []),
        ("also", 0, []),
    ]
    handled, response = run(Api.OFFSET_FETCH, 9, message, [])
    assert (handled, list(codes(response))) == (None, [NO_GROUP] * 4)


# ---- Metadata and DescribeTopicPartitions


@pytest.mark.parametrize(("version", "topics"), [(12, None), (0, [])])
def test_a_request_for_all_topics_omits_the_hidden_ones(version: int, topics: list[Message] | None) -> None:
    handled, response = run(Api.METADATA, version, {"topics": topics}, [(DESCRIBE, TOPIC)], topics=named("no", "ok"))
    assert (handled["topics"], column(response["topics"], "name")) == (topics, ["ok"])


@pytest.mark.parametrize(("version", "topics"), [(0, ["no"]), (1, [])])
def test_a_request_without_allowed_topics_gets_no_other_topics(version: int, topics: list[str]) -> None:
    response = run(Api.METADATA, version, {"topics": named(*topics)}, [(DESCRIBE, TOPIC)], topics=named("ok")).response
    assert column(response["topics"], "name") == topics


def test_metadata_reveals_neither_the_name_nor_the_id_of_a_hidden_topic() -> None:
    unknown = {"name": None, "topic_id": UNKNOWN_ID}
    topics = [{"name": "no", "topic_id": IDS["no"]}, {"name": None, "topic_id": IDS["no"]}, unknown]
    handled, response = run(Api.METADATA, 12, {"topics": topics}, [], topics=[unknown])
    assert handled["topics"] == [unknown]
    assert column(response["topics"], "name", "topic_id", "error_code") == [
        (None, UNKNOWN_ID, 0),
        ("no", NO_ID, NO_TOPIC),
        (None, IDS["no"], NO_TOPIC),
    ]


@pytest.mark.parametrize(
    ("creates", "permissions", "allowed"),
    [(True, [], False), (False, [], True), (True, [(CREATE, TOPIC, "new")], True), (True, [(CREATE, CLUSTER)], True)],
)
def test_metadata_creates_a_topic_only_for_a_client_that_may(
    creates: bool, permissions: list[Permission], allowed: bool
) -> None:
    message = {"topics": named("new"), "allow_auto_topic_creation": creates}
    handled, response = run(Api.METADATA, 12, message, [(DESCRIBE, TOPIC, "new"), *permissions])
    assert (bool(handled["topics"]), list(codes(response))) == (allowed, [] if allowed else [NO_TOPIC])


@pytest.mark.parametrize(
    ("first", "visible", "topics", "keeps_cursor"),
    [("", "ok", ["ok"], False), ("no", "ok", ["ok"], False), ("ok", "*", ["ok"], True), ("ok", "no", None, False)],
)
def test_a_page_of_all_topics_starts_at_the_first_visible_one(
    first: str, visible: str, topics: list[str] | None, keeps_cursor: bool
) -> None:
    cursor = {"topic_name": first, "partition_index": 3} if first else None
    handled = run(Api.DESCRIBE_TOPIC_PARTITIONS, 0, {"cursor": cursor}, [(DESCRIBE, TOPIC, visible)]).handled
    found = handled and (column(handled["topics"], "name"), handled["cursor"])
    assert found == (topics and (topics, cursor if keeps_cursor else None))


# ---- filtered responses


@pytest.mark.parametrize(
    ("api", "version", "message", "rows", "key", "field"),
    [
        (Api.METADATA, 9, {"topics": named("ok")}, "topics", "name", "topic_authorized_operations"),
        (Api.DESCRIBE_TOPIC_PARTITIONS, 0, {}, "topics", "name", "topic_authorized_operations"),
        (Api.DESCRIBE_GROUPS, 5, {"groups": ["ok"]}, "groups", "group_id", "authorized_operations"),
        (Api.CONSUMER_GROUP_DESCRIBE, 1, {"group_ids": ["ok"]}, "groups", "group_id", "authorized_operations"),
    ],
)
def test_authorized_operations_are_those_of_the_client_if_it_asked_for_them(
    api: Api, version: int, message: Message, rows: str, key: str, field: str
) -> None:
    permissions: list[Permission] = [(op, kind) for op in (DESCRIBE, DESCRIBE_CONFIGS) for kind in (TOPIC, GROUP)]
    found = [{key: "ok", field: OFFERED}, {key: "ok", field: OMITTED}]
    response = run(api, version, message, permissions, **{rows: found}).response
    assert column(response[rows], field) == [1 << DESCRIBE, OMITTED]


@pytest.mark.parametrize(("api", "version"), [(Api.METADATA, 9), (Api.DESCRIBE_CLUSTER, 1)])
def test_authorized_operations_on_the_cluster_are_those_of_the_client(api: Api, version: int) -> None:
    response = run(api, version, {}, [(DESCRIBE, CLUSTER)], cluster_authorized_operations=OFFERED).response
    assert response["cluster_authorized_operations"] == 1 << DESCRIBE


def test_a_created_topics_configs_need_describe_configs() -> None:
    rows = [*named("ok", "no", configs=named("retention.ms")), *named("exists", error_code=36)]
    permissions: list[Permission] = [(CREATE, CLUSTER), (DESCRIBE_CONFIGS, TOPIC)]
    response = run(Api.CREATE_TOPICS, 7, {"topics": named("ok", "no", "exists")}, permissions, topics=rows).response
    found = [(len(one["configs"]), one["topic_config_error_code"]) for one in response["topics"]]
    assert found == [(1, 0), (0, NO_TOPIC), (0, 0)]


@pytest.mark.parametrize(("permission", "groups"), [((DESCRIBE, GROUP), ["ok"]), ((DESCRIBE, CLUSTER), ["ok", "no"])])
def test_all_groups_are_listed_only_with_describe_on_the_cluster(permission: Permission, groups: list[str]) -> None:
    response = run(Api.LIST_GROUPS, 4, {}, [permission], groups=named("ok", "no", field="group_id")).response
    assert column(response["groups"], "group_id") == groups


def test_describe_on_the_cluster_lists_no_further_transactions() -> None:
    permissions: list[Permission] = [(DESCRIBE, CLUSTER), (DESCRIBE, TRANSACTIONAL_ID)]
    rows = named("ok", "no", field="transactional_id")
    response = run(Api.LIST_TRANSACTIONS, 0, {}, permissions, transaction_states=rows).response
    assert column(response["transaction_states"], "transactional_id") == ["ok"]


def test_a_transactions_hidden_topics_are_omitted() -> None:
    permissions: list[Permission] = [(DESCRIBE, TRANSACTIONAL_ID), (DESCRIBE, TOPIC)]
    message, rows = {"transactional_ids": ["ok"]}, [{**TXN_OK, "topics": named("ok", "no", field="topic")}]
    response = run(Api.DESCRIBE_TRANSACTIONS, 0, message, permissions, transaction_states=rows).response
    assert column(response["transaction_states"][0]["topics"], "topic") == ["ok"]


@pytest.mark.parametrize("field", ["assignment", "target_assignment"])
@pytest.mark.parametrize(("topic", "expected"), [("ok", ("ok", 0, 1)), ("no", ("ok", NO_TOPIC, 0))])
def test_a_group_with_a_hidden_topic_shows_no_members(field: str, topic: str, expected: tuple[str, int, int]) -> None:
    rows = [{**GROUP_OK, "members": [{field: {"topic_partitions": named(topic, field="topic_name")}}]}]
    (group,) = run(Api.CONSUMER_GROUP_DESCRIBE, 1, {"group_ids": ["ok"]}, SEES_OFFSETS, groups=rows).response["groups"]
    assert (group["group_id"], group["error_code"], len(group["members"])) == expected
