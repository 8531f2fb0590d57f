"""Requests for consumer groups: membership, offsets and administration."""

from typing import Any

from tests.servers.compat.kafka.cases.harness import Case, Harness, codes

METADATA = b"\0\0\0\0\0\1\0\6events\xff\xff\xff\xff"
"""A subscription to ``events``."""
PROTOCOLS = [{"name": "range", "metadata": METADATA}]


def join_group(group: str, version: int = 5, member: str = "", **fields: Any) -> Any:
    """Return a JoinGroup request to the group's coordinator."""
    request: dict[str, Any] = {
        "group_id": group,
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 10_000,
        "member_id": member,
        "protocol_type": "consumer",
        "protocols": PROTOCOLS,
        **fields,
    }
    return lambda harness: _coordinator_request(harness, group, "JoinGroup", version, **request)


def _coordinator_request(harness: Harness, group: str, api: str, version: int, **fields: Any) -> Any:
    """Send a request to the group's coordinator, and retry until it has loaded the group."""
    while True:
        found = harness.request("FindCoordinator", 2, key=group, key_type=0)
        if not found["error_code"]:
            response = harness.request(api, version, found["node_id"], **fields)
            if not {14, 15, 16} & set(codes(response)):
                return response


def in_group(api: str, version: int, group: str, **fields: Any) -> Any:
    """Return a request that names its group in the field ``group_id``."""
    return lambda harness: _coordinator_request(harness, group, api, version, group_id=group, **fields)


def _commit(
    harness: Harness, group: str, offset: int, topic: str = "events", generation: int = -1, member: str = ""
) -> Any:
    partitions = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": "m"}]
    topics = [{"name": topic, "partitions": partitions}]
    identity = {"generation_id_or_member_epoch": generation, "member_id": member}
    return _coordinator_request(harness, group, "OffsetCommit", 8, group_id=group, topics=topics, **identity)


def _offsets(harness: Harness, group: str) -> Any:
    return _coordinator_request(harness, group, "OffsetFetch", 7, group_id=group, topics=None, require_stable=False)


def _commits(harness: Harness) -> Any:
    """Commit offsets without group membership, as a simple consumer does."""
    responses = [_commit(harness, "alone", 2), _commit(harness, "alone", -5), _commit(harness, "alone", 1 << 40)]
    return (*responses, _commit(harness, "alone", 3), _offsets(harness, "alone"))


def _member_lifecycle(harness: Harness) -> Any:
    """Follow one member from its first request to the deletion of its group."""
    group = "living"
    responses = [join_group(group)(harness)]
    member = responses[0]["member_id"]
    responses.append(join_group(group, member=member)(harness))
    generation = responses[-1]["generation_id"]
    me = {"generation_id": generation, "member_id": member}
    assignment = [{"member_id": member, "assignment": b"whatever"}]
    responses.append(in_group("SyncGroup", 3, group, assignments=assignment, **me)(harness))
    responses.append(in_group("Heartbeat", 3, group, **me)(harness))
    responses.append(in_group("Heartbeat", 3, group, **{**me, "generation_id": 9})(harness))
    responses.append(in_group("Heartbeat", 3, group, **{**me, "member_id": "stranger"})(harness))
    responses.append(_commit(harness, group, 1, generation=generation, member=member))
    responses.append(_commit(harness, group, 1))
    responses.append(_commit(harness, group, 1, generation=9, member=member))
    responses.append(join_group(group, protocols=[{"name": "other", "metadata": b""}])(harness))
    responses.append(join_group(group, protocol_type="connect")(harness))
    responses.append(_coordinator_request(harness, group, "DeleteGroups", 2, groups_names=[group]))
    partitions = [{"name": "events", "partitions": [{"partition_index": 0}]}]
    responses.append(in_group("OffsetDelete", 0, group, topics=partitions)(harness))
    responses.append(
        in_group("LeaveGroup", 3, group, members=[{"member_id": member}, {"member_id": "stranger"}])(harness)
    )
    responses.append(_coordinator_request(harness, group, "DescribeGroups", 5, groups=[group]))
    responses.append(in_group("OffsetDelete", 0, group, topics=partitions)(harness))
    responses.append(_offsets(harness, group))
    responses.append(_coordinator_request(harness, group, "DeleteGroups", 2, groups_names=[group]))
    return tuple(responses)


CASES = [
    Case("a new cluster has no producer ids or coordinators", (14, 15, 3), lambda harness: harness.first_responses),
    Case(
        "find coordinator: unknown key type",
        (42,),
        lambda harness: harness.request("FindCoordinator", 3, key="x", key_type=9),
    ),
    Case("join: the member needs an id", (79,), join_group("joining")),
    Case("join: a session too short", (26,), join_group("joining", session_timeout_ms=5)),
    Case("join: a session too long", (26,), join_group("joining", session_timeout_ms=1 << 30)),
    Case("join: unknown member", (25,), join_group("joining", member="stranger")),
    Case(
        "join: no group id",
        (24,),
        lambda harness: harness.request(
            "JoinGroup",
            5,
            group_id="",
            session_timeout_ms=10_000,
            rebalance_timeout_ms=10_000,
            member_id="",
            protocol_type="consumer",
            protocols=PROTOCOLS,
        ),
    ),
    Case("join: no protocols", (23,), join_group("joining", protocols=[])),
    Case(
        "sync: unknown group", (25,), in_group("SyncGroup", 3, "nobody", generation_id=1, member_id="x", assignments=[])
    ),
    Case("heartbeat: unknown group", (25,), in_group("Heartbeat", 3, "nobody", generation_id=1, member_id="x")),
    Case("leave: unknown group", (25,), in_group("LeaveGroup", 3, "nobody", members=[{"member_id": "x"}])),
    Case(
        "describe: unknown group",
        (),
        lambda harness: _coordinator_request(harness, "nobody", "DescribeGroups", 5, groups=["nobody"]),
    ),
    Case(
        "describe: unknown group, newest version",
        (69,),
        lambda harness: _coordinator_request(harness, "nobody", "DescribeGroups", 6, groups=["nobody"]),
    ),
    Case(
        "delete: unknown group",
        (69,),
        lambda harness: _coordinator_request(harness, "nobody", "DeleteGroups", 2, groups_names=["nobody"]),
    ),
    Case("offsets: unknown group", (), lambda harness: _offsets(harness, "nobody")),
    Case("offsets: delete of an unknown group", (69,), in_group("OffsetDelete", 0, "nobody", topics=[])),
    Case("commit: unknown topic", (3,), lambda harness: _commit(harness, "alone", 1, topic="nope")),
    Case(
        "commit: a generation of an unknown group",
        (22,),
        lambda harness: _commit(harness, "nobody", 1, generation=3, member="x"),
    ),
    Case("commit: without membership", (), _commits),
    Case("member lifecycle", (79, 22, 25, 25, 22, 23, 23, 68, 86, 25), _member_lifecycle),
    Case(
        "list groups by state",
        (),
        lambda harness: harness.request("ListGroups", 5, states_filter=["Dead"], types_filter=[]),
    ),
    Case(
        "init producer id: timeout too long",
        (50,),
        lambda harness: harness.request("InitProducerId", 4, transactional_id="t", transaction_timeout_ms=1 << 30),
    ),
]
