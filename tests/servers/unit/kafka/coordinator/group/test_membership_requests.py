"""Tests for the validation of the groups' requests, and for classic members of a consumer group."""

from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, error
from tests.servers.unit.kafka.coordinator.group.group_calls import (
    GroupBench,
    assigned,
    beat,
    commit,
    delete_groups,
    heartbeat,
    join,
    leave,
    protocol,
    sync,
)

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC
from quorate.servers.kafka.protocol import Api, ErrorCode

pytestmark = pytest.mark.slow


def describe(*names: str, version: int = 6, **more: Any) -> Call:
    return Call(Api.DESCRIBE_GROUPS, version, {"groups": list(names), **more})


def describe_consumers(*names: str, version: int = 1, **more: Any) -> Call:
    return Call(Api.CONSUMER_GROUP_DESCRIBE, version, {"group_ids": list(names), **more})


def check(bench: GroupBench, cases: dict[ErrorCode, list[Call]]) -> None:
    for code, calls in cases.items():
        assert [bench.error(call) for call in calls] == [code] * len(calls)


def test_invalid_classic_request_creates_no_group() -> None:
    bench = GroupBench()
    long = "x" * 250
    cases = {
        ErrorCode.INVALID_GROUP_ID: [
            *(join(group_id="", session_timeout_ms=1), sync("a", 1, group_id="")),
            *(heartbeat("a", 1, group_id=""), leave("a", group="")),
        ],
        ErrorCode.INVALID_REQUEST: [
            join(protocol_type=long),
            join(version=5, group_instance_id=long),
            join(protocols=[protocol(long)]),
        ],
        ErrorCode.UNKNOWN_MEMBER_ID: [join("a"), sync("a", 1), heartbeat("a", 1), leave("a"), leave("a", version=2)],
        ErrorCode.INCONSISTENT_GROUP_PROTOCOL: [sync("a", 1, protocol_type=None), sync("a", 1, protocol_name=None)],
    }
    check(bench, cases)
    assert bench.groups() == {}
    assert [bench.ask(join("a", version=version))["protocol_name"] for version in (6, 7)] == ["", None]
    assert bench.ask(leave("a"))["error_code"] == 0, "each member has its own error"
    assert bench.ask(leave("a", group=""))["members"] == []


@pytest.mark.parametrize(("version", "waits"), [(0, True), (1, False)])
def test_rebalance_timeout_of_the_first_version_is_the_session_timeout(version: int, waits: bool) -> None:
    bench = GroupBench()
    bench.stable(version=version, rebalance_timeout_ms=500)
    reply = bench.begin(join(rebalance_timeout_ms=500))
    bench.advance(0.6)
    assert (reply() is None) == waits


def test_only_heartbeats_succeed_while_the_coordinator_loads() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    calls = [join(), sync("a", 1), leave("a"), beat("a"), describe("g"), describe_consumers("g"), delete_groups("g")]
    with bench.stalled():
        bench.begin(commit())
        bench.reload()
        check(bench, {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS: [*calls, Call(Api.LIST_GROUPS, 5, {})]})
        assert bench.error(heartbeat("a", 1)) == 0
    bench.resign()
    check(bench, {ErrorCode.NOT_COORDINATOR: [*calls, heartbeat("a", 1)]})


def test_each_kind_of_group_is_described_by_its_own_request() -> None:
    bench = GroupBench()
    bench.stable(group_id="classic")
    bench.ask(beat("a", subscribed_topic_regex="x"))
    for request, names in ((describe, ("classic", "g", "none")), (describe_consumers, ("g", "classic", "none"))):
        rows = bench.ask(request(*names, include_authorized_operations=True))["groups"]
        missing = (ErrorCode.GROUP_ID_NOT_FOUND, False)
        assert [(row["error_code"], row["authorized_operations"] > 0) for row in rows] == [(0, True), missing, missing]
        assert [row["error_message"].endswith("not found.") for row in rows[1:]] == [False, True]
        assert bench.ask(request(names[0]))["groups"][0]["authorized_operations"] < 0
    (row,) = bench.ask(describe("none", version=5))["groups"]
    assert (row["error_code"], row["group_state"]) == (0, "Dead")
    assert bench.error(describe_consumers("")) == ErrorCode.INVALID_GROUP_ID
    (member,) = bench.consumers()["members"]
    assert (member["client_id"], member["subscribed_topic_regex"], assigned(member)) == ("test", "x", [0, 1])
    (row,) = bench.ask(Call(Api.LIST_GROUPS, 5, {"types_filter": ["Consumer"]}))["groups"]
    assert (row["group_id"], row["protocol_type"]) == ("g", "consumer")
    assert bench.ask(delete_groups())["results"] == []


# ---- the consumer protocol


def test_invalid_consumer_heartbeat_creates_no_group() -> None:
    bench = GroupBench()
    bench.stable(group_id="classic")
    cases = {
        ErrorCode.INVALID_REQUEST: [
            *(beat("a", group_id=" "), beat("a", instance_id=" "), beat("a", rack_id=" ")),
            *(beat(""), beat("", 1, version=0), beat("a", -2), beat("a", -3)),
            *(beat("a", rebalance_timeout_ms=-1), beat("a", subscribed_topic_names=None)),
            beat("a", topic_partitions=None),
            beat("a", topic_partitions=[{"topic_id": bytes(16), "partitions": [0]}]),
        ],
        ErrorCode.UNSUPPORTED_ASSIGNOR: [beat("a", server_assignor="bogus")],
        ErrorCode.INVALID_REGULAR_EXPRESSION: [beat("a", subscribed_topic_regex="(")],
        ErrorCode.GROUP_ID_NOT_FOUND: [beat("a", 1), beat("a", -2, instance_id="i"), beat("a", -1, group_id="classic")],
        ErrorCode.UNKNOWN_MEMBER_ID: [beat("a", 1, group_id="classic")],
    }
    check(bench, cases)
    assert bench.groups() == {"classic": "classic Stable"}
    messages = [bench.ask(beat("a", epoch))["error_message"] for epoch in (-1, 1)]
    assert messages == ["Group g not found.", "Consumer group g not found."]
    assert len(bench.ask(beat("", version=0, server_assignor="range"))["member_id"]) > 20
    assert bench.error(beat("b", subscribed_topic_names=None, subscribed_topic_regex="t")) == 0


@pytest.mark.parametrize("setting", [False, True])
def test_consumer_protocol_needs_its_feature_and_its_setting(setting: bool) -> None:
    values: dict[str, Any] = {} if setting else {"group_coordinator_rebalance_protocols": "classic"}
    bench = GroupBench(**values)
    if setting:
        del bench.image.features["group.version"]
    check(bench, {ErrorCode.UNSUPPORTED_VERSION: [beat("a"), describe_consumers("g")]})


def test_assignment_is_sent_if_it_has_changed_or_the_member_asks_for_everything() -> None:
    bench = GroupBench()
    assert assigned(bench.ask(beat("a"))) == [0, 1]
    written = len(bench.stored(OFFSETS_TOPIC))
    owned = [{"topic_id": bench.image.topics["t"].id, "partitions": [0, 1]}]
    full: dict[str, Any] = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["t"], "topic_partitions": owned}
    assert assigned(bench.ask(beat("a", 2, **full))) == [0, 1]
    for omitted in full:
        fields: dict[str, Any] = {name: value for name, value in full.items() if name != omitted}
        assert bench.ask(beat("a", 2, **fields))["assignment"] is None
    assert len(bench.stored(OFFSETS_TOPIC)) == written
    assert bench.error(beat("a", 3)) == ErrorCode.FENCED_MEMBER_EPOCH
    assert assigned(bench.ask(beat("b"))) == []
    assert len(assigned(bench.ask(beat("a", 2)))) == 1


# ---- classic members of a consumer group


@pytest.mark.parametrize("reloaded", [False, True])
def test_classic_member_keeps_its_partitions_in_an_upgrade_until_it_revokes_them(reloaded: bool) -> None:
    bench = GroupBench()
    classic = bench.stable()
    assert assigned(bench.ask(beat("a"))) == []
    if reloaded:
        bench.reload()
    assert bench.error(heartbeat(classic, 1)) == bench.error(sync(classic, 1)) == ErrorCode.REBALANCE_IN_PROGRESS
    for _ in range(2):
        assert bench.ask(join(classic, protocols=[protocol("range", 0, 1)]))["generation_id"] == 1
    (kept,) = assigned(bench.ask(sync(classic, 1)))
    assert bench.error(heartbeat(classic, 1)) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.ask(beat("a", 2))["assignment"] is None
    assert bench.ask(join(classic, protocols=[protocol("range", kept)]))["generation_id"] == 2
    assert bench.error(heartbeat(classic, 2)) == 0
    assert assigned(bench.ask(beat("a", 2))) == [1 - kept]


def test_classic_request_to_a_consumer_group_is_validated() -> None:
    bench = GroupBench(group_consumer_max_size=2)
    bench.ask(beat("a"))
    required = bench.ask(join(version=4))
    assert error(required) == ErrorCode.MEMBER_ID_REQUIRED
    member = required["member_id"]
    assert member.startswith("test-")
    generation = bench.ask(join(member, version=4))["generation_id"]
    cases = {
        ErrorCode.INCONSISTENT_GROUP_PROTOCOL: [
            *(join(protocol_type="connect"), join(protocols=[protocol("other")])),
            join(protocols=[{"name": "range", "metadata": b"?"}]),
            *(sync(member, generation, protocol_type="connect"), sync(member, generation, protocol_name="other")),
        ],
        ErrorCode.GROUP_MAX_SIZE_REACHED: [join(), beat("b")],
        ErrorCode.ILLEGAL_GENERATION: [heartbeat(member, 1), sync(member, 1), commit(member=member, generation=1)],
        ErrorCode.UNKNOWN_MEMBER_ID: [
            *(heartbeat("a", 2), heartbeat("b", 2), sync("a", 2), leave("b"), leave(""), leave("", "i")),
            heartbeat(member, generation, group_instance_id="i"),
            join(member, version=5, group_instance_id="i"),
        ],
    }
    check(bench, cases)
    assert bench.consumers()["group_epoch"] == generation
    assert bench.error(leave(member, version=2)) == 0
    assert [row["member_id"] for row in bench.consumers()["members"]] == ["a"]
    assert bench.error(leave("a")) == 0, "this is how an administrator removes a member of the new protocol"
    assert bench.consumers()["members"] == []


def test_static_classic_member_replaces_and_fences_its_predecessor() -> None:
    bench = GroupBench()
    bench.ask(beat("a", subscribed_topic_names=[]))
    old, new = (bench.ask(join(version=5, group_instance_id="i")) for _ in range(2))
    assert new["member_id"].startswith("i-")
    generation = new["generation_id"]
    assert (old["generation_id"], bench.consumers()["group_epoch"]) == (generation, generation)
    for member, code in ((old["member_id"], ErrorCode.FENCED_INSTANCE_ID), (new["member_id"], ErrorCode.NONE)):
        calls = [heartbeat(member, generation, group_instance_id="i"), join(member, version=5, group_instance_id="i")]
        check(bench, {code: calls})
    assert bench.error(leave(old["member_id"], "i")) == ErrorCode.FENCED_INSTANCE_ID
    assert assigned(bench.ask(sync(new["member_id"], generation))) == [0, 1]
    assert bench.error(leave("", "i")) == 0
    assert [row["member_id"] for row in bench.consumers()["members"]] == ["a"]


def test_without_safeguards_an_upgrade_fails_a_join_that_waits() -> None:
    bench = GroupBench(quorate_safeguards=False)
    bench.stable()
    reply = bench.begin(join())
    bench.ask(beat("a"))
    assert error(reply()) == ErrorCode.REBALANCE_IN_PROGRESS


def test_without_safeguards_a_consumer_does_not_find_a_group_that_is_now_classic() -> None:
    bench = GroupBench(quorate_safeguards=False)
    bench.stable()
    assert bench.error(beat("a", 2)) == ErrorCode.GROUP_ID_NOT_FOUND


def test_join_that_waits_during_an_upgrade_is_answered_by_the_consumer_group() -> None:
    bench = GroupBench()
    bench.stable()
    reply = bench.begin(join())
    bench.ask(beat("a"))
    bench.advance(0.01)
    assert error(reply()) == 0
    members = [row["member_id"] for row in bench.consumers()["members"]]
    assert len(members) == 3
    assert (reply() or {})["member_id"] in members


@pytest.mark.parametrize(
    ("values", "member"),
    [
        ({"group_consumer_migration_policy": "downgrade"}, {}),
        ({"group_consumer_max_size": 1}, {}),
        ({}, {"protocol_type": "connect"}),
        ({}, {"protocols": [{"name": "range", "metadata": b"?"}]}),
    ],
)
def test_group_that_cannot_be_upgraded_stays_classic(values: dict[str, Any], member: dict[str, Any]) -> None:
    bench = GroupBench(**values)
    bench.stable(**member)
    bench.begin(join(**member))
    assert bench.error(beat("a")) == ErrorCode.GROUP_ID_NOT_FOUND
    assert bench.groups() == {"g": "classic PreparingRebalance"}
    bench.ask(commit(group_id="empty"))
    assert bench.error(beat("a", group_id="empty")) == 0


def test_members_must_rejoin_if_their_upgrade_cannot_be_stored() -> None:
    bench = GroupBench()
    classic = bench.stable()
    with bench.refusing(OFFSETS_TOPIC):
        assert bench.error(beat("a")) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert bench.error(heartbeat(classic, 1)) == ErrorCode.UNKNOWN_MEMBER_ID


def test_group_is_downgraded_when_its_last_new_member_leaves() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.ask(beat("a", subscribed_topic_names=[]))
    first = bench.ask(join(protocols=[protocol("own"), protocol("range"), protocol("next")]))["member_id"]
    second = bench.ask(join(protocols=[protocol("range"), protocol("next")]))
    member, generation = second["member_id"], second["generation_id"]
    with bench.stalled():
        calls = (beat("a", -1), heartbeat(member, generation), sync(member, generation))
        replies = [bench.begin(call) for call in calls]
    assert [error(reply()) for reply in replies] == [0] + [ErrorCode.REBALANCE_IN_PROGRESS] * 2
    assert bench.error(heartbeat(member, generation)) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.begin(join(member, protocols=[protocol("next")]))() is None, "all protocols of the members count"
    bench.reload()
    (row,) = bench.ask(describe("g"))["groups"]
    assert (row["group_state"], row["protocol_data"]) == ("Stable", "range")
    owned = {each["member_id"]: assigned({"assignment": each["member_assignment"]}) for each in row["members"]}
    assert owned == {first: [0, 1], member: []}


def test_member_of_an_earlier_epoch_that_waits_during_a_downgrade_is_asked_to_rejoin() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.ask(beat("a", subscribed_topic_names=[]))
    first, _ = (bench.ask(join()) for _ in range(2))
    member, generation = first["member_id"], first["generation_id"]
    with bench.stalled():
        calls = (beat("a", -1), heartbeat(member, generation), sync(member, generation))
        replies = [bench.begin(call) for call in calls]
    assert [error(reply()) for reply in replies] == [0] + [ErrorCode.REBALANCE_IN_PROGRESS] * 2


def test_member_that_syncs_with_its_own_protocol_after_a_downgrade_is_asked_to_rejoin() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.ask(beat("a", subscribed_topic_names=[]))
    bench.ask(join())
    joined = bench.ask(join(protocols=[protocol("own"), protocol("range")]))
    member, generation = joined["member_id"], joined["generation_id"]
    assert joined["protocol_name"] == "own"
    bench.ask(beat("a", -1))
    assert bench.error(sync(member, generation, protocol_name="own")) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.error(sync(member, generation, protocol_name="other")) == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_join_and_leave_that_wait_during_a_downgrade_apply_to_the_classic_group() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.ask(beat("a", subscribed_topic_names=[]))
    staying, leaving = (bench.ask(join())["member_id"] for _ in range(2))
    with bench.stalled():
        replies = [bench.begin(call) for call in (beat("a", -1), join(staying), leave(leaving))]
    assert [error(reply()) for reply in replies] == [0, 0, 0]
    (row,) = bench.ask(describe("g"))["groups"]
    assert [member["member_id"] for member in row["members"]] == [staying]


@pytest.mark.parametrize(("policy", "kind"), [("upgrade", "consumer"), ("bidirectional", "classic")])
def test_silent_classic_member_expires_whether_or_not_its_group_is_downgraded(policy: str, kind: str) -> None:
    bench = GroupBench(group_consumer_migration_policy=policy, group_min_session_timeout_ms=1000)
    bench.stable(session_timeout_ms=1000)
    bench.ask(beat("a"))
    bench.ask(beat("a", -1))
    bench.advance(0.8)
    assert bench.groups()["g"] in (f"{kind} Assigning", f"{kind} PreparingRebalance")
    bench.advance(0.3)
    assert bench.groups() == {"g": f"{kind} Empty"}


def test_partitions_of_a_classic_member_that_never_rejoins_go_to_the_others() -> None:
    bench = GroupBench()
    classic = bench.stable(rebalance_timeout_ms=500)
    bench.ask(beat("a"))
    for _ in range(3):
        assert bench.error(heartbeat(classic, 1)) == ErrorCode.REBALANCE_IN_PROGRESS
        bench.advance(0.2)
    assert assigned(bench.ask(beat("a", 2))) == [0, 1]


def test_upgrade_keeps_the_assignment_as_the_target() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.stable()
    with bench.stalled():
        bench.begin(beat("a"))
        (member,) = bench.consumers()["members"]
    assert member["target_assignment"] == member["assignment"]
    assert assigned(member) == [0, 1]


def test_groups_are_listed_by_state() -> None:
    bench = GroupBench()
    bench.ask(commit(group_id="empty"))
    bench.ask(beat("a"))
    rows = bench.ask(Call(Api.LIST_GROUPS, 5, {"states_filter": [" stable"]}))["groups"]
    assert [row["group_id"] for row in rows] == ["g"]


def test_heartbeat_that_changes_nothing_does_not_wait_for_the_replicas() -> None:
    bench = GroupBench(OFFSETS_TOPIC)
    bench.ask(beat("a"))
    with bench.stalled():
        assert error(bench.begin(beat("a", 2))()) == 0
