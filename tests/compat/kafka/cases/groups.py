"""Consumer groups: members, offsets, administration."""

from typing import Any

from tests.compat.kafka.cases.harness import Case, Place, codes

METADATA = b"\0\0\0\0\0\1\0\6events\xff\xff\xff\xff"
"""A subscription to ``events``."""
PROTOCOLS = [{"name": "range", "metadata": METADATA}]


def joined(group: str, version: int = 5, member: str = "", **fields: Any) -> Any:
    """What the coordinator answers to one who wants in."""
    request: dict[str, Any] = {
        "group_id": group,
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 10_000,
        "member_id": member,
        "protocol_type": "consumer",
        "protocols": PROTOCOLS,
        **fields,
    }
    return lambda place: _coordinated(place, group, "JoinGroup", version, **request)


def _coordinated(place: Place, group: str, api: str, version: int, **fields: Any) -> Any:
    """Asked of the group's coordinator, as soon as it has loaded the group."""
    while True:
        found = place.request("FindCoordinator", 2, key=group, key_type=0)
        if not found["error_code"]:
            answer = place.request(api, version, found["node_id"], **fields)
            if not {14, 15, 16} & set(codes(answer)):
                return answer


def in_group(api: str, version: int, group: str, **fields: Any) -> Any:
    """A request of one group whose field is ``group_id``."""
    return lambda place: _coordinated(place, group, api, version, group_id=group, **fields)


def _committed(
    place: Place, group: str, offset: int, topic: str = "events", generation: int = -1, member: str = ""
) -> Any:
    partitions = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": "m"}]
    topics = [{"name": topic, "partitions": partitions}]
    who = {"generation_id_or_member_epoch": generation, "member_id": member}
    return _coordinated(place, group, "OffsetCommit", 8, group_id=group, topics=topics, **who)


def _offsets(place: Place, group: str) -> Any:
    return _coordinated(place, group, "OffsetFetch", 7, group_id=group, topics=None, require_stable=False)


def _commits(place: Place) -> Any:
    """From outside of any group: a simple consumer's."""
    answers = [_committed(place, "alone", 2), _committed(place, "alone", -5), _committed(place, "alone", 1 << 40)]
    return (*answers, _committed(place, "alone", 3), _offsets(place, "alone"))


def _life(place: Place) -> Any:
    """One member from its first request to the end of its group."""
    group = "living"
    answers = [joined(group)(place)]
    member = answers[0]["member_id"]
    answers.append(joined(group, member=member)(place))
    generation = answers[-1]["generation_id"]
    me = {"generation_id": generation, "member_id": member}
    assignment = [{"member_id": member, "assignment": b"whatever"}]
    answers.append(in_group("SyncGroup", 3, group, assignments=assignment, **me)(place))
    answers.append(in_group("Heartbeat", 3, group, **me)(place))
    answers.append(in_group("Heartbeat", 3, group, **{**me, "generation_id": 9})(place))
    answers.append(in_group("Heartbeat", 3, group, **{**me, "member_id": "stranger"})(place))
    answers.append(_committed(place, group, 1, generation=generation, member=member))
    answers.append(_committed(place, group, 1))
    answers.append(_committed(place, group, 1, generation=9, member=member))
    answers.append(joined(group, protocols=[{"name": "other", "metadata": b""}])(place))
    answers.append(joined(group, protocol_type="connect")(place))
    answers.append(_coordinated(place, group, "DeleteGroups", 2, groups_names=[group]))
    partitions = [{"name": "events", "partitions": [{"partition_index": 0}]}]
    answers.append(in_group("OffsetDelete", 0, group, topics=partitions)(place))
    answers.append(in_group("LeaveGroup", 3, group, members=[{"member_id": member}, {"member_id": "stranger"}])(place))
    answers.append(_coordinated(place, group, "DescribeGroups", 5, groups=[group]))
    answers.append(in_group("OffsetDelete", 0, group, topics=partitions)(place))
    answers.append(_offsets(place, group))
    answers.append(_coordinated(place, group, "DeleteGroups", 2, groups_names=[group]))
    return tuple(answers)


CASES = [
    Case("coordinator of what is neither group nor transaction", (42,), lambda place: place.request("FindCoordinator", 3, key="x", key_type=9)),
    Case("join: the member needs an id", (79,), joined("joining")),
    Case("join: a session too short", (26,), joined("joining", session_timeout_ms=5)),
    Case("join: a session too long", (26,), joined("joining", session_timeout_ms=1 << 30)),
    Case("join: unknown member", (25,), joined("joining", member="stranger")),
    Case("join: no group id", (24,), lambda place: place.request("JoinGroup", 5, group_id="", session_timeout_ms=10_000, rebalance_timeout_ms=10_000, member_id="", protocol_type="consumer", protocols=PROTOCOLS)),
    Case("join: no protocols", (23,), joined("joining", protocols=[])),
    Case("sync: unknown group", (25,), in_group("SyncGroup", 3, "nobody", generation_id=1, member_id="x", assignments=[])),
    Case("heartbeat: unknown group", (25,), in_group("Heartbeat", 3, "nobody", generation_id=1, member_id="x")),
    Case("leave: unknown group", (25,), in_group("LeaveGroup", 3, "nobody", members=[{"member_id": "x"}])),
    Case("describe: unknown group", (), lambda place: _coordinated(place, "nobody", "DescribeGroups", 5, groups=["nobody"])),
    Case("describe: unknown group, newest version", (69,), lambda place: _coordinated(place, "nobody", "DescribeGroups", 6, groups=["nobody"])),
    Case("delete: unknown group", (69,), lambda place: _coordinated(place, "nobody", "DeleteGroups", 2, groups_names=["nobody"])),
    Case("offsets: unknown group", (), lambda place: _offsets(place, "nobody")),
    Case("offsets: delete of an unknown group", (69,), in_group("OffsetDelete", 0, "nobody", topics=[])),
    Case("commit: unknown topic", (3,), lambda place: _committed(place, "alone", 1, topic="nope")),
    Case("commit: a generation of an unknown group", (22,), lambda place: _committed(place, "nobody", 1, generation=3, member="x")),
    Case("commit: alone", (), _commits),
    Case("a member's life", (79, 22, 25, 25, 22, 23, 23, 68, 86, 25), _life),
    Case("groups of a state", (), lambda place: place.request("ListGroups", 5, states_filter=["Dead"], types_filter=[])),
    Case("a producer's id with a timeout that is too long", (50,), lambda place: place.request("InitProducerId", 4, transactional_id="t", transaction_timeout_ms=1 << 30)),
]  # fmt: skip
