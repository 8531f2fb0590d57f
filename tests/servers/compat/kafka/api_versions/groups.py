"""Cases for the APIs of consumer groups."""

from collections.abc import Callable

from tests.servers.compat.kafka.api_versions.session import UNKNOWN_ID, Session, case
from tests.servers.compat.kafka.cases.groups import PROTOCOLS

from quorate.servers.kafka.protocol import Api, Message, pack

LONG_MS = 900_000
JOIN = {
    "session_timeout_ms": LONG_MS,
    "rebalance_timeout_ms": LONG_MS,
    "protocol_type": "consumer",
    "protocols": PROTOCOLS,
}
SUBSCRIBE = {"rebalance_timeout_ms": LONG_MS, "subscribed_topic_names": ["events"], "topic_partitions": []}


def _join(session: Session, suffix: str = "", instance: str | None = None, sync: bool = True) -> Message:
    """Create a classic group with one member, and return the fields that identify the member."""
    group = {"group_id": session.name + suffix, "group_instance_id": instance}
    joined = session.call(Api.JOIN_GROUP, 5 if instance else 3, **group, **JOIN)
    member = {**group, "member_id": joined["member_id"], "generation_id": joined["generation_id"]}
    if sync:
        session.call(Api.SYNC_GROUP, 3, **member, assignments=[{"member_id": joined["member_id"], "assignment": b"a"}])
    _wait_for_state(session, session.name + suffix, "Stable" if sync else "CompletingRebalance")
    return member


def _join_consumer_group(session: Session, suffix: str = "") -> Message:
    """Create a group of the consumer protocol with one member, and return the fields that identify the member."""
    member = {"group_id": session.name + suffix, "member_id": "member"}
    joined = session.call(Api.CONSUMER_GROUP_HEARTBEAT, 1, **member, **SUBSCRIBE)
    return {**member, "member_epoch": joined["member_epoch"]}


def _offsets(session: Session, name: str = "events", partition: int = 0, metadata: str | None = "m") -> Message:
    row = {
        "partition_index": partition,
        "committed_offset": 2,
        "committed_leader_epoch": 0,
        "committed_metadata": metadata,
    }
    topic_id = UNKNOWN_ID if name == "unknown" else session.id(name)
    return {"topics": [{"name": name, "topic_id": topic_id, "partitions": [row]}]}


def _wait_for_state(session: Session, group: str, state: str) -> Message:
    """Return a classic group's description. Apache Kafka shows a new group only once its record is committed."""
    return session.poll(
        Api.DESCRIBE_GROUPS, 5, lambda response: response["groups"][0]["group_state"] == state, groups=[group]
    )


def _describe(session: Session, state: str) -> None:
    session.record(_wait_for_state(session, session.name, state))


@case(Api.FIND_COORDINATOR, 0, 6)
def find_coordinator(session: Session) -> None:
    keys = {"key": "one", "coordinator_keys": ["one", "two"]}
    session.success(**keys)
    session.success(session.ports.brokers[2], **keys, key_type=1)
    session.success(key="", coordinator_keys=[""])
    if session.version >= 1:
        session.failure(**keys, key_type=9)


@case(Api.JOIN_GROUP, 0, 9)
def join_group(session: Session) -> None:
    request = {"group_id": session.name, **JOIN, "reason": "a test"}
    member = session.outcome(**request)["member_id"]
    session.success(**request, member_id=member)
    _describe(session, "CompletingRebalance")
    session.failure(**request, member_id="stranger")
    session.failure(**{**request, "session_timeout_ms": 1})
    session.failure(**{**request, "protocol_type": "connect"})
    session.failure(**{**request, "group_id": ""})
    session.failure(**{**request, "group_id": "unknown"}, member_id="stranger")
    session.failure(session.ports.brokers[2], **request)
    session.outcome(**{**request, "group_id": _join_consumer_group(session, "-consumer")["group_id"]})
    if session.version >= 5:
        before = _join(session, "-static", "instance")
        static = {**request, "group_id": before["group_id"], "group_instance_id": "instance"}
        session.success(**static)
        session.failure(**static, member_id=before["member_id"])


@case(Api.SYNC_GROUP, 0, 5)
def sync_group(session: Session) -> None:
    member = _join(session, sync=False)
    request = {**member, "protocol_type": "consumer", "protocol_name": "range"}
    session.failure(**{**request, "generation_id": 9})
    session.failure(**{**request, "member_id": "stranger"})
    session.success(**request, assignments=[{"member_id": member["member_id"], "assignment": b"mine"}])
    session.success(**request)
    _describe(session, "Stable")
    session.outcome(**{**request, "protocol_name": "other"})
    session.outcome(**member)
    session.failure(**{**request, "group_id": "unknown"})
    session.failure(session.ports.brokers[2], **request)


@case(Api.HEARTBEAT, 0, 4)
def heartbeat(session: Session) -> None:
    member = _join(session, instance="instance")
    session.success(**member)
    for change in ({"generation_id": 9}, {"member_id": "stranger"}, {"group_id": "unknown"}, {"group_id": ""}):
        session.failure(**{**member, **change})
    session.failure(session.ports.brokers[2], **member)


@case(Api.LEAVE_GROUP, 0, 5)
def leave_group(session: Session) -> None:
    def request(group: str, member: str, instance: str | None = None) -> Message:
        row = {"member_id": member, "group_instance_id": instance, "reason": "a test"}
        return {"group_id": group, "member_id": member, "members": [row]}

    member = _join(session)["member_id"]
    session.failure(**request(session.name, "stranger"))
    session.failure(**request("unknown", member))
    session.failure(session.ports.brokers[2], **request(session.name, member))
    session.success(**request(session.name, member))
    _describe(session, "Empty")
    if session.version >= 3:
        group = _join(session, "-static", "instance")["group_id"]
        session.failure(**request(group, "stranger", "instance"))
        session.success(**request(group, "", "instance"))


@case(Api.OFFSET_COMMIT, 2, 10)
def offset_commit(session: Session) -> None:
    session.success(group_id=session.name, **_offsets(session))
    session.success(group_id=session.name, **_offsets(session, partition=1, metadata=None), retention_time_ms=LONG_MS)
    session.record(session.call(Api.OFFSET_FETCH, 7, group_id=session.name, topics=None))
    session.failure(group_id=session.name, **_offsets(session, "unknown"))
    session.failure(group_id=session.name, **_offsets(session, partition=9))
    session.failure(group_id=session.name, **_offsets(session, metadata="x" * 5000))
    session.failure(session.ports.brokers[2], group_id=session.name, **_offsets(session))
    session.failure(group_id="unknown", member_id="stranger", generation_id_or_member_epoch=1, **_offsets(session))
    classic, consumer = _join(session, "-classic"), _join_consumer_group(session, "-consumer")
    for member, epoch in ((classic, classic["generation_id"]), (consumer, consumer["member_epoch"])):
        request = {"group_id": member["group_id"], **_offsets(session)}
        session.outcome(**request, member_id=member["member_id"], generation_id_or_member_epoch=epoch)
        session.failure(**request, member_id=member["member_id"], generation_id_or_member_epoch=9)
        session.failure(**request)


def commit_with_older_epochs(session: Session, commit: Callable[..., object]) -> None:
    """Commit with each epoch while partitions move between members (KIP-1251). ``commit`` takes the fields."""
    group, topic_id = {"group_id": session.name}, session.id("events")
    epochs: dict[str, int] = {}

    def heartbeat(member: str, **fields: object) -> None:
        request = {**group, "member_id": member, "member_epoch": epochs.get(member, 0), **fields}
        epochs[member] = session.call(Api.CONSUMER_GROUP_HEARTBEAT, 1, **request)["member_epoch"]

    def commit_all(member: str, *partition_sets: list[int]) -> None:
        """Record one line, with the error codes for each epoch and set of partitions."""
        found = {}
        for epoch in range(-1, max(epochs.values()) + 2):
            for numbers in partition_sets or ([0], [1], [0, 1]):
                rows = [{"partition_index": number, "committed_offset": 2} for number in numbers]
                topics = [{"name": "events", "topic_id": topic_id, "partitions": rows}]
                commit(**group, member_id=member, generation_id_or_member_epoch=epoch, topics=topics)
                (topic,) = session.responses.pop()["topics"]
                found[f"{epoch}: {numbers}"] = [row["error_code"] for row in topic["partitions"]]
        session.record(found)

    # The range assignor orders static members by instance id, so the first one keeps partition 0.
    events = {**SUBSCRIBE, "server_assignor": "range"}
    heartbeat("a", **events, instance_id="a")
    heartbeat("other", **{**events, "subscribed_topic_names": ["unknown"]})
    heartbeat("a")
    commit_all("a")
    heartbeat("b", **events, instance_id="b")
    heartbeat("a")
    commit_all("a")  # It must revoke partition 1.
    heartbeat("a", topic_partitions=[{"topic_id": topic_id, "partitions": [0]}])
    heartbeat("b")
    commit_all("a")
    commit_all("b")
    heartbeat("b", member_epoch=-1)
    heartbeat("a")
    commit_all("a")  # It has partition 1 again.
    heartbeat("a", **events, member_epoch=0)
    commit_all("a")
    heartbeat("a", instance_id="a", member_epoch=-2)
    commit_all("a")
    heartbeat("restarted", **events, instance_id="a")
    commit_all("restarted")
    commit_all("a", [0])

    def join(member: str) -> str:
        metadata = pack("ConsumerProtocolSubscription", 1, {"topics": ["events"], "user_data": None})
        request = {**group, **JOIN, "protocols": [{"name": "range", "metadata": metadata}], "member_id": member}
        joined = session.call(Api.JOIN_GROUP, 3, **request)
        epochs["classic"] = joined["generation_id"]
        return str(joined["member_id"])

    heartbeat("restarted", member_epoch=-1)
    classic = join("")
    heartbeat("another", **{**events, "subscribed_topic_names": ["unknown"]})
    commit_all(join(classic))


@case(Api.OFFSET_COMMIT, 9, 10)
def offset_commit_with_older_epochs(session: Session) -> None:
    commit_with_older_epochs(session, session.outcome)


@case(Api.OFFSET_FETCH, 1, 10)
def offset_fetch(session: Session) -> None:
    def request(group: str, name: str | None, **member: object) -> Message:
        topic_id = session.id(name) if name == "events" else UNKNOWN_ID
        topics = name and [{"name": name, "topic_id": topic_id, "partition_indexes": [0, 1]}]
        old = name and [{"name": name, "partition_indexes": [0, 1]}]
        return {"group_id": group, "topics": old, "groups": [{"group_id": group, "topics": topics, **member}]}

    session.call(Api.OFFSET_COMMIT, 8, group_id=session.name, **_offsets(session))
    session.success(**request(session.name, "events"), require_stable=True)
    session.success(**request("unknown", "events"))
    session.outcome(**request(session.name, "unknown"))
    session.failure(session.ports.brokers[2], **request(session.name, "events"))
    if session.version >= 2:
        session.success(**request(session.name, None))
    member = _join_consumer_group(session, "-consumer")
    for member_id, epoch in (("member", member["member_epoch"]), ("member", 9), ("stranger", 1)):
        session.outcome(**request(member["group_id"], "events", member_id=member_id, member_epoch=epoch))


@case(Api.OFFSET_DELETE, 0, 0)
def offset_delete(session: Session) -> None:
    def request(group: str, name: str = "events") -> Message:
        return {"group_id": group, "topics": [{"name": name, "partitions": [{"partition_index": 0}]}]}

    session.call(Api.OFFSET_COMMIT, 8, group_id=session.name, **_offsets(session))
    session.failure(**request(session.name, "unknown"))
    session.success(**request(session.name))
    session.record(session.call(Api.OFFSET_FETCH, 7, group_id=session.name, topics=None))
    session.failure(**request("unknown"))
    session.failure(**request(_join(session, "-classic")["group_id"]))
    session.failure(**request(_join_consumer_group(session, "-consumer")["group_id"]))


@case(Api.DESCRIBE_GROUPS, 0, 6)
def describe_groups(session: Session) -> None:
    groups = [_join(session, instance="instance")["group_id"], _join(session, "-joined", sync=False)["group_id"]]
    session.success(groups=groups)
    session.success(groups=groups, include_authorized_operations=True)
    others = ["unknown", "", _join_consumer_group(session, "-consumer")["group_id"]]
    session.outcome(groups=others, include_authorized_operations=True)
    session.failure(session.ports.brokers[2], groups=groups)


@case(Api.LIST_GROUPS, 0, 5)
def list_groups(session: Session) -> None:
    _join(session, "-classic")
    _join_consumer_group(session, "-consumer")
    session.call(Api.OFFSET_COMMIT, 8, group_id=f"{session.name}-simple", **_offsets(session))
    for filters in ({}, {"states_filter": ["stable"]}, {"types_filter": ["Consumer"]}, {"states_filter": ["unheard"]}):
        response = session.success(**filters)
        response["groups"] = [row for row in response["groups"] if row["group_id"].startswith(session.name)]


@case(Api.DELETE_GROUPS, 0, 3)
def delete_groups(session: Session) -> None:
    session.call(Api.OFFSET_COMMIT, 8, group_id=session.name, **_offsets(session))
    session.failure(session.ports.brokers[2], groups_names=[session.name])
    session.success(groups_names=[session.name])
    _describe(session, "Dead")
    live = [_join(session, "-classic")["group_id"], _join_consumer_group(session, "-consumer")["group_id"]]
    session.failure(groups_names=[session.name, "", *live])


@case(Api.CONSUMER_GROUP_HEARTBEAT, 0, 1)
def consumer_group_heartbeat(session: Session) -> None:
    group = {"group_id": session.name}
    joined = session.success(**group, member_id="member" if session.version else "", **SUBSCRIBE)
    member, epoch = {**group, "member_id": joined["member_id"]}, joined["member_epoch"]
    session.id("events")
    session.success(**member, member_epoch=epoch, topic_partitions=joined["assignment"]["topic_partitions"])
    session.success(**member, member_epoch=epoch)
    session.failure(**member, member_epoch=9)
    session.failure(**group, member_id="stranger", member_epoch=1)
    session.failure(**group, member_id="other", **SUBSCRIBE, server_assignor="unheard")
    session.failure(**group, member_id="other")
    session.failure(group_id="unknown", member_id="stranger", member_epoch=1)
    session.failure(session.ports.brokers[2], **member, member_epoch=epoch)
    session.success(**member, member_epoch=-1)
    static = {"group_id": f"{session.name}-static", "instance_id": "instance"}
    session.success(**static, member_id="first", **SUBSCRIBE)
    session.failure(**static, member_id="second", **SUBSCRIBE)
    session.success(**static, member_id="first", member_epoch=-2)
    session.success(**static, member_id="second", **SUBSCRIBE)
    if session.version >= 1:
        # The message quotes the regular expression library.
        session.failure(**group, member_id="other", **SUBSCRIBE, subscribed_topic_regex="(").pop("error_message")
        session.failure(**group, member_id="", **SUBSCRIBE)


@case(Api.SHARE_GROUP_HEARTBEAT, 1, 1, compared=False)
def share_group_heartbeat(session: Session) -> None:
    session.failure(group_id=session.name, member_id="member", subscribed_topic_names=["events"])


@case(Api.CONSUMER_GROUP_DESCRIBE, 0, 1)
def consumer_group_describe(session: Session) -> None:
    session.id("events")
    member = _join_consumer_group(session)
    session.success(group_ids=[session.name], include_authorized_operations=True)
    session.call(Api.CONSUMER_GROUP_HEARTBEAT, 1, **{**member, "member_epoch": -1})
    session.success(group_ids=[session.name])
    session.failure(group_ids=["unknown", "", _join(session, "-classic")["group_id"]])
    session.failure(session.ports.brokers[2], group_ids=[session.name])
