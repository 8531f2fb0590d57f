"""Tests for the classic group protocol: generations, responses and member expiry. The error codes are Kafka's."""

import pytest
from tests.servers.unit.kafka.coordinator.group.group_bench import Bench, subscription

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.protocol import ErrorCode, KafkaError


def test_first_rebalance_waits_for_the_initial_delay() -> None:
    bench = Bench()
    first = bench.join_new("first")
    bench.wait(2_900)
    second = bench.join_new("second")
    assert not bench.responses
    bench.wait(2_900)
    third = bench.join_new("third")
    bench.wait(2_900)
    assert not bench.responses, "each new member must extend the initial delay"
    bench.wait(200 + 3_000)
    responses = bench.responses
    assert {response["generation_id"] for response in responses.values()} == {1}
    assert {response["leader"] for response in responses.values()} == {first}
    assert [each["member_id"] for each in responses["first"]["members"]] == [first, second, third]
    assert responses["second"]["members"] == []
    assert responses["second"]["protocol_name"] == "range"


def test_initial_delay_is_capped_by_the_rebalance_timeout() -> None:
    bench = Bench()
    bench.join_new("0", rebalance=10_000)
    for count in range(1, 12):
        bench.wait(1_000)
        bench.join_new(str(count), rebalance=10_000)
    assert bench.responses["0"]["generation_id"] == 1


def test_zero_initial_delay_completes_the_join_at_once() -> None:
    bench = Bench(initial_rebalance_delay=0)
    member = bench.join_new("join")
    bench.wait(0)
    assert bench.responses["join"]["member_id"] == member


def test_old_clients_join_without_member_id_required() -> None:
    bench = Bench()
    bench.join("join", version=3)
    bench.wait(3_000)
    assert bench.responses["join"]["generation_id"] == 1


def test_assignments_are_sent_after_they_are_stored() -> None:
    bench = Bench(hold=True)
    ids = {name: bench.join_new(name) for name in "ab"}
    bench.wait(6_000)
    assert bench.sync("sync b", ids["b"], 1) is None
    assert bench.sync("sync a", ids["a"], 1, {ids["a"]: b"A", ids["b"]: b"B"}) is None
    assert bench.group.state == "CompletingRebalance"
    bench.commit()
    assert bench.responses["sync a"] == {"protocol_type": "consumer", "protocol_name": "range", "assignment": b"A"}
    assert bench.responses["sync b"]["assignment"] == b"B"
    assert bench.group.state == "Stable"
    assert [each["assignment"] for each in bench.records[-1]["members"]] == [b"A", b"B"]


def test_failure_to_store_assignments_starts_a_rebalance() -> None:
    bench = Bench(hold=True)
    ids = {name: bench.join_new(name) for name in "ab"}
    bench.wait(6_000)
    bench.sync("sync a", ids["a"], 1)
    bench.sync("sync b", ids["b"], 1)
    bench.fail(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert bench.responses["sync a"]["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.responses["sync b"]["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS


def test_new_member_starts_a_rebalance() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.NONE
    bench.join_new("c")
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.sync("late", ids["a"], 1) == {"error_code": ErrorCode.REBALANCE_IN_PROGRESS}
    bench.join("a", ids["a"])
    assert not {"a", "b", "c"} & bench.responses.keys()
    bench.join("b", ids["b"])
    assert {bench.responses[name]["generation_id"] for name in "abc"} == {2}


def test_member_that_does_not_rejoin_is_removed() -> None:
    bench = Bench()
    ids = bench.stable("a", "b", rebalance=20_000, session=100_000)
    bench.join_new("c", rebalance=20_000)
    bench.join("a", ids["a"], rebalance=20_000)
    bench.wait(19_999)
    assert "a" not in bench.responses
    bench.wait(1)
    assert [each["member_id"] for each in bench.responses["a"]["members"]][:1] == [ids["a"]]
    assert len(bench.responses["a"]["members"]) == 2
    assert bench.heartbeat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_new_leader_is_chosen_if_the_leader_does_not_rejoin() -> None:
    bench = Bench()
    ids = bench.stable("a", "b", rebalance=20_000, session=100_000)
    bench.join_new("c", rebalance=20_000)
    bench.join("b", ids["b"], rebalance=20_000)
    bench.wait(20_000)
    assert bench.responses["b"]["leader"] == ids["b"]
    assert bench.responses["c"]["leader"] == ids["b"]


def test_member_expires_after_its_session_timeout() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    for _ in range(3):
        bench.wait(9_000)
        assert bench.heartbeat(ids["a"], 1) in (ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS)
    assert bench.heartbeat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID
    bench.join("a", ids["a"])
    assert bench.responses["a"]["generation_id"] == 2


def test_offset_commit_renews_the_session() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    for _ in range(5):
        bench.wait(9_000)
        assert bench.check_commit(member, 1) == ErrorCode.NONE
    assert bench.heartbeat(member, 1) == ErrorCode.NONE


def test_member_that_never_syncs_is_removed() -> None:
    bench = Bench()
    ids = {name: bench.join_new(name, rebalance=10_000, session=100_000) for name in "ab"}
    bench.wait(6_000)
    bench.responses.clear()
    bench.sync("a", ids["a"], 1)
    assert "assignment" in bench.responses["a"]
    bench.wait(10_000)
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.heartbeat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_group_is_empty_after_the_last_member_leaves() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    assert bench.leave((ids["a"], None), ("nobody", None)) == [ErrorCode.NONE, ErrorCode.UNKNOWN_MEMBER_ID]
    assert bench.heartbeat(ids["b"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.leave((ids["b"], None))
    assert bench.group.state == "Empty"
    assert bench.records[-1]["members"] == []
    assert bench.records[-1]["protocol_type"] == "consumer"
    assert bench.group.generation == 2
    assert bench.join("late", ids["b"]) == {"error_code": ErrorCode.UNKNOWN_MEMBER_ID, "member_id": ids["b"]}


def test_pending_member_leaves_without_a_rebalance() -> None:
    bench = Bench()
    ids = bench.stable("a")
    response = bench.join("b")
    assert response is not None
    assert bench.leave((response["member_id"], None)) == [ErrorCode.NONE]
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.NONE


def test_rebalance_waits_for_pending_members_until_they_expire() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    bench.join("c", session=6_000)
    bench.join("a", ids["a"])
    bench.join("b", ids["b"])
    assert "a" not in bench.responses
    bench.wait(6_000)
    assert bench.responses["a"]["generation_id"] == 2


def test_most_preferred_common_protocol_is_chosen() -> None:
    bench = Bench()
    meta = subscription("t")
    bench.join_new("a", protocols={"range": meta, "sticky": meta})
    bench.join_new("b", protocols={"sticky": meta, "range": meta, "mine": meta})
    bench.join_new("c", protocols={"mine": meta, "sticky": meta, "range": meta})
    assert bench.join("d", protocols={"mine": meta}) == {
        "error_code": ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
        "member_id": "",
    }
    bench.wait(6_000)
    assert bench.responses["a"]["protocol_name"] == "sticky"


@pytest.mark.parametrize(
    ("protocol_type", "protocols"), [("connect", None), ("consumer", {}), ("consumer", {"other": b""})]
)
def test_member_with_inconsistent_protocol_is_rejected(protocol_type: str, protocols: dict[str, bytes] | None) -> None:
    bench = Bench()
    bench.stable("a")
    response = bench.join("b", protocol_type=protocol_type, protocols=protocols)
    assert response is not None
    assert response["error_code"] == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_cooperative_members_rejoin_with_their_owned_partitions() -> None:
    """Members revoke partitions by starting a second rebalance. The coordinator only sees new metadata."""
    bench = Bench()
    first = bench.join_new("a", protocols={"cooperative-sticky": b"owns 0-3"})
    bench.wait(3_000)
    bench.sync("sync a", first, 1, {first: b"0-3"}, protocol="cooperative-sticky")
    bench.responses.clear()
    second = bench.join_new("b", protocols={"cooperative-sticky": b""})
    bench.join("a", first, protocols={"cooperative-sticky": b"owns 0-3"})
    assert bench.responses["a"]["members"][1]["member_id"] == second
    bench.sync("sync b", second, 2, protocol="cooperative-sticky")
    bench.sync("sync a", first, 2, {first: b"0-1", second: b""}, protocol="cooperative-sticky")
    bench.responses.clear()
    bench.join("a", first, protocols={"cooperative-sticky": b"owns 0-1"})
    assert bench.heartbeat(second, 2) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.join("b", second, protocols={"cooperative-sticky": b""})
    assert bench.responses["b"]["generation_id"] == 3
    assert bench.responses["a"]["members"][0]["metadata"] == b"owns 0-1"


def test_unchanged_rejoin_starts_a_rebalance_only_for_the_leader() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    response = bench.join("b", ids["b"])
    assert response is not None
    assert response["generation_id"] == 1
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.NONE
    assert bench.join("a", ids["a"]) is None
    assert bench.heartbeat(ids["b"], 1) == ErrorCode.REBALANCE_IN_PROGRESS


def test_repeated_join_gets_the_same_response_while_completing_rebalance() -> None:
    bench = Bench()
    ids = {name: bench.join_new(name) for name in "ab"}
    bench.wait(6_000)
    again = bench.join("again", ids["a"])
    assert again == bench.responses["a"]


def test_superseded_request_gets_a_response() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    bench.join("first", ids["a"])
    bench.join("second", ids["a"])
    assert bench.responses["first"]["error_code"] == ErrorCode.REBALANCE_IN_PROGRESS
    bench.join("b", ids["b"])
    assert bench.responses["second"]["generation_id"] == 2
    bench.sync("sync", ids["b"], 2)
    bench.sync("sync again", ids["b"], 2)
    assert bench.responses["sync"]["error_code"] == ErrorCode.REBALANCE_IN_PROGRESS


def test_full_group_rejects_new_members() -> None:
    bench = Bench(max_size=2)
    ids = bench.stable("a", "b")
    response = bench.join("c")
    assert response == {"error_code": ErrorCode.GROUP_MAX_SIZE_REACHED, "member_id": ""}
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.NONE


def test_loaded_group_above_max_size_shrinks() -> None:
    old = Bench()
    ids = old.stable("a", "b", "c")
    bench = Bench(max_size=2)
    bench.group.restore(0, old.records[-1], 0)
    bench.group.start_sessions(0)
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    for name, member_id in ids.items():
        bench.join(name, member_id)
    assert bench.responses["c"]["error_code"] == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert len(bench.responses["a"]["members"]) == 2


@pytest.mark.parametrize(
    ("generation", "protocol_type", "protocol", "code"),
    [
        (2, "consumer", "range", ErrorCode.ILLEGAL_GENERATION),
        (1, "connect", "range", ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        (1, "consumer", "sticky", ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        (1, None, None, None),
    ],
)
def test_sync_validates_generation_and_protocol(
    generation: int, protocol_type: str, protocol: str, code: ErrorCode | None
) -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    response = bench.sync("sync", member, generation, protocol_type=protocol_type, protocol=protocol)
    assert response is not None
    assert response.get("error_code") == code


def test_offset_commit_validates_member_and_generation() -> None:
    bench = Bench()
    assert bench.check_commit("", -1) == ErrorCode.NONE
    assert bench.check_commit("x", 3) == ErrorCode.UNKNOWN_MEMBER_ID
    ids = {name: bench.join_new(name) for name in "ab"}
    bench.wait(6_000)
    assert bench.check_commit(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.sync("sync", ids["a"], 1)
    assert bench.check_commit(ids["a"], 1) == ErrorCode.NONE
    assert bench.check_commit(ids["a"], 0) == ErrorCode.ILLEGAL_GENERATION
    assert bench.check_commit("", -1) == ErrorCode.UNKNOWN_MEMBER_ID
    bench.join_new("c")
    assert bench.check_commit(ids["a"], 1) == ErrorCode.NONE, "members may commit before they rejoin"


def test_sessions_resume_after_loading() -> None:
    old = Bench()
    ids = old.stable("a", "b")
    bench = Bench()
    bench.group.restore(0, old.records[-1], 0)
    bench.group.start_sessions(0)
    assert bench.group.state == "Stable"
    assert bench.group.consumes("t")
    assert not bench.group.consumes("u")
    bench.wait(9_000)
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.NONE
    bench.wait(2_000)
    assert bench.heartbeat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.heartbeat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_pending_requests_fail_when_the_coordinator_moves() -> None:
    bench = Bench()
    bench.join_new("a")
    bench.group.close(ErrorCode.NOT_COORDINATOR)
    bench.process_events("")
    assert bench.responses["a"]["error_code"] == ErrorCode.NOT_COORDINATOR
    assert bench.check_commit("", -1) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    response = bench.join("b")
    assert response is not None
    assert response["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE


@pytest.mark.parametrize(("protocol_type", "protocols"), [("", None), ("consumer", {})])
def test_first_member_needs_a_protocol(protocol_type: str, protocols: dict[str, bytes] | None) -> None:
    response = Bench().join("a", protocol_type=protocol_type, protocols=protocols)
    assert response == {"error_code": ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "member_id": ""}


@pytest.mark.parametrize("rejoined", [False, True])
def test_assignment_that_is_stored_after_its_generation_has_ended_is_ignored(rejoined: bool) -> None:
    bench = Bench(hold=True, initial_rebalance_delay=0)
    first = bench.join_new("first")
    bench.wait(1)
    bench.sync("sync", first, 1, {first: b"all"})
    bench.join_new("second")
    if rejoined:
        bench.join("again", first)
    bench.commit()
    described = bench.group.describe_group()
    assert described["group_state"] == ("CompletingRebalance" if rejoined else "PreparingRebalance")
    assert {(row["member_assignment"], row["member_metadata"]) for row in described["members"]} == {(b"", b"")}


def test_transactional_commit_is_checked_only_if_it_names_a_member_and_does_not_renew_the_session() -> None:
    bench = Bench(initial_rebalance_delay=0)
    member = bench.join_new("a")
    bench.wait(9_000)
    bench.group.check_commit(bench.now * MILLISECOND, "", None, -1, transactional=True)
    bench.group.check_commit(bench.now * MILLISECOND, member, None, 1, transactional=True)
    for member_id, instance_id, generation in ((member, None, -1), ("", "i", -1), ("", None, 1)):
        with pytest.raises(KafkaError):
            bench.group.check_commit(bench.now * MILLISECOND, member_id, instance_id, generation, transactional=True)
    bench.wait(1_100)
    assert bench.group.state == "Empty"


def test_member_that_waits_for_its_assignment_stays_until_it_leaves() -> None:
    bench = Bench()
    leader, follower = bench.join_new("leader"), bench.join_new("follower")
    bench.wait(6_000)
    bench.sync("sync", follower, 1)
    for _ in range(3):
        bench.wait(5_000)
        assert bench.heartbeat(leader, 1) == ErrorCode.NONE
    assert bench.leave((follower, None)) == [ErrorCode.NONE]
    assert bench.responses["sync"] == {"error_code": ErrorCode.UNKNOWN_MEMBER_ID}


def test_new_member_is_removed_if_its_first_rebalance_takes_too_long() -> None:
    bench = Bench()
    bench.stable("old", session=900_000, rebalance=900_000)
    bench.join_new("new")
    bench.wait(299_000)
    assert not bench.responses
    bench.wait(1_000)
    assert bench.responses["new"]["error_code"] == ErrorCode.UNKNOWN_MEMBER_ID


def test_each_pending_member_has_its_own_timeout() -> None:
    bench = Bench()
    bench.join("short", session=6_000)
    long = (bench.join("long", session=20_000) or {})["member_id"]
    bench.wait(7_000)
    assert list(bench.group.pending) == [long]


def test_member_of_an_old_record_has_its_session_timeout_to_rejoin() -> None:
    bench = Bench()
    bench.stable("a")
    record = bench.records[-1]
    record["members"][0]["rebalance_timeout"] = -1
    loaded = Bench()
    loaded.group.restore(0, record, 0)
    assert loaded.group.record()["members"][0]["rebalance_timeout"] == 10_000


def test_new_rebalance_fails_the_waiting_syncs_and_ends_the_sync_timeout() -> None:
    bench = Bench()
    leader, follower = bench.join_new("leader", session=200_000), bench.join_new("follower")
    bench.wait(6_000)
    bench.sync("sync", follower, 1)
    bench.wait(30_000)
    bench.join_new("new")
    assert bench.responses["sync"] == {"error_code": ErrorCode.REBALANCE_IN_PROGRESS}
    bench.wait(10_000)
    assert bench.heartbeat(follower, 1) == ErrorCode.UNKNOWN_MEMBER_ID, "its session has restarted with the response"
    bench.wait(49_000)
    assert bench.heartbeat(leader, 1) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.wait(1_000)
    assert bench.responses["new"]["generation_id"] == 2


def test_session_restarts_when_the_assignment_is_sent() -> None:
    bench = Bench()
    leader, follower = bench.join_new("leader", session=200_000), bench.join_new("follower")
    bench.wait(6_000)
    bench.sync("first", follower, 1)
    bench.wait(30_000)
    bench.sync("second", leader, 1)
    bench.wait(9_999)
    assert bench.group.state == "Stable"
    bench.wait(1)
    assert bench.heartbeat(follower, 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_rebalance_completes_when_the_last_pending_member_leaves() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    pending = (bench.join("pending") or {})["member_id"]
    assert bench.join("a", member) is None
    bench.leave((pending, None))
    assert bench.responses["a"]["generation_id"] == 2


def test_only_member_rebalances_at_once_and_keeps_no_assignment_of_an_abandoned_generation() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    for generation, topic in ((2, "u"), (3, "v")):
        response = bench.join(topic, member, protocols={"range": subscription(topic)}, session=20_000, rebalance=5)
        assert (response or {})["generation_id"] == generation
    (row,) = bench.group.record()["members"]
    assert (row["assignment"], row["session_timeout"], row["rebalance_timeout"]) == (b"", 20_000, 5)
    assert bench.group.describe_group()["protocol_data"] == ""


@pytest.mark.parametrize(
    ("protocol_type", "metadata", "used", "expires"),
    [("consumer", subscription("t"), "t", True), ("consumer", b"?", "tu", False), ("x", subscription("t"), "", False)],
)
def test_group_uses_the_topics_of_its_members_also_after_loading(
    protocol_type: str, metadata: bytes, used: str, expires: bool
) -> None:
    bench, loaded = Bench(), Bench()
    member = bench.join_new("a", protocol_type=protocol_type, protocols={"range": metadata})
    bench.wait(3_000)
    bench.sync("sync", member, 1, protocol_type=protocol_type)
    for expected in ((used, expires, "Stable", "range"), ("", True, "Empty", None)):
        loaded.group.restore(0, bench.records[-1], 0)
        for group in (bench.group, loaded.group):
            assert ("".join(filter(group.consumes, "tu")), group.expires, group.state, group.protocol) == expected
            assert (group.protocol_type, group.generation) == (protocol_type, bench.group.generation)
        bench.leave((member, None))


def test_loaded_group_keeps_its_leader() -> None:
    bench, loaded = Bench(), Bench()
    ids = bench.stable("a", "b")
    for stored, leader in ((ids["b"], ids["b"]), ("gone", ids["a"])):
        loaded.group.restore(0, {**bench.records[-1], "leader": stored}, 0)
        assert loaded.group.record()["leader"] == leader


def test_members_of_a_full_group_can_rejoin_and_repeat_their_join() -> None:
    bench = Bench(max_size=2)
    ids = bench.stable("a", "b")
    assert bench.join("first", ids["a"]) is None
    bench.join_new("c")
    assert bench.join("second", ids["a"]) is None
    assert bench.responses["first"]["error_code"] == ErrorCode.REBALANCE_IN_PROGRESS


def test_member_that_waits_for_the_others_to_rejoin_does_not_expire() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    bench.join("a", ids["a"])
    for _ in range(3):
        bench.heartbeat(ids["b"], 1)
        bench.wait(6_000)
    bench.join("b", ids["b"])
    assert bench.responses["a"]["generation_id"] == 2


def test_leader_stays_while_others_come_and_go() -> None:
    bench = Bench()
    ids = bench.stable("a", "b", "c")
    bench.group.restore(0, bench.records[-1] | {"leader": ids["b"]}, 0)
    bench.leave((ids["c"], None))
    for name in "ab":
        bench.join(name, ids[name])
    assert bench.responses["a"]["leader"] == ids["b"]


def test_loaded_member_has_its_rebalance_timeout_to_rejoin() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    bench.group.restore(0, bench.records[-1], 0)
    bench.group.rebalance(bench.now * MILLISECOND)
    bench.wait(59_999)
    assert list(bench.group.members.by_id) == list(ids.values())
    bench.wait(1)
    assert bench.group.state == "Empty"


def test_group_knows_since_when_it_is_empty_also_after_loading() -> None:
    bench = Bench()
    bench.leave((bench.stable("a")["a"], None))
    assert bench.group.since == bench.now * MILLISECOND > 0
    bench.group.restore(500, bench.records[-1], 200)
    assert bench.group.since == 300


def test_description_has_the_metadata_only_of_a_stable_group_and_the_assignment_until_the_next_one() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    for protocol, metadata in (("range", subscription("t")), ("", b"")):
        row = bench.group.describe_group()
        assert (row["protocol_type"], row["protocol_data"]) == ("consumer", protocol)
        assert (row["members"][0]["member_metadata"], row["members"][0]["member_assignment"]) == (
            metadata,
            member.encode(),
        )
        bench.join_new(f"after {protocol}")


def test_member_cannot_use_an_instance_id_that_it_has_not_joined_with() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    assert bench.heartbeat(member, 1, "i") == ErrorCode.UNKNOWN_MEMBER_ID


def test_pending_member_that_leaves_an_empty_group_begins_no_generation() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    bench.leave((member, None))
    pending = (bench.join("b") or {})["member_id"]
    assert bench.leave((pending, None)) == [ErrorCode.NONE]
    assert (bench.group.state, bench.group.generation) == ("Empty", 2)
