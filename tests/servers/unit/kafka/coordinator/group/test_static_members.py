"""Tests for static membership (KIP-345): a member that restarts within its session rejoins without a rebalance."""

import pytest
from tests.servers.unit.kafka.coordinator.group.group_bench import Bench, subscription

from quorate.servers.kafka.protocol import ErrorCode


def group(bench: Bench, **more: object) -> dict[str, str]:
    """Form a stable group of generation 1 with the static members ``a`` (the leader) and ``b``."""
    for name in "ab":
        bench.join(name, instance_id=name, **more)  # type: ignore[arg-type]
    bench.wait(6_000)
    ids = {name: str(bench.responses.pop(name)["member_id"]) for name in "ab"}
    for name in "ba":
        bench.sync(name, ids[name], 1, {each: each[:1].encode() for each in ids.values()}, instance_id=name)
    assert bench.responses.pop("b")["assignment"] == b"b"
    bench.responses.clear()
    return ids


def test_restarted_member_gets_its_assignment_back() -> None:
    bench = Bench()
    ids = group(bench)
    response = bench.join("b", instance_id="b")
    assert response is not None
    assert response["generation_id"] == 1
    assert response["leader"] == ids["a"]
    assert response["member_id"] != ids["b"]
    assert response["members"] == []
    synced = bench.sync("sync", response["member_id"], 1, instance_id="b")
    assert synced is not None
    assert synced["assignment"] == b"b"
    assert bench.heartbeat(ids["a"], 1, "a") == ErrorCode.NONE
    assert bench.records[-1]["members"][1]["member_id"] == response["member_id"]


def test_restarted_leader_skips_the_assignment() -> None:
    bench = Bench()
    ids = group(bench)
    response = bench.join("a", instance_id="a")
    assert response is not None
    assert response["leader"] == response["member_id"] != ids["a"]
    assert response["skip_assignment"]
    assert len(response["members"]) == 2
    again = bench.join("again", instance_id="a", version=8)
    assert again is not None
    assert again["leader"] == response["member_id"] != again["member_id"], "an old client must not become the leader"
    assert "skip_assignment" not in again
    assert again["members"] == []


def test_replaced_member_is_fenced() -> None:
    bench = Bench()
    ids = group(bench)
    bench.join("b", instance_id="b")
    assert bench.heartbeat(ids["b"], 1, "b") == ErrorCode.FENCED_INSTANCE_ID
    assert bench.check_commit(ids["b"], 1, "b") == ErrorCode.FENCED_INSTANCE_ID
    assert bench.sync("sync", ids["b"], 1, instance_id="b") == {"error_code": ErrorCode.FENCED_INSTANCE_ID}
    response = bench.join("old", ids["b"], instance_id="b")
    assert response is not None
    assert response["error_code"] == ErrorCode.FENCED_INSTANCE_ID
    assert bench.leave((ids["b"], "b")) == [ErrorCode.FENCED_INSTANCE_ID]
    assert bench.heartbeat("x", 1, "c") == ErrorCode.UNKNOWN_MEMBER_ID


def test_replacement_that_cannot_be_stored_is_undone() -> None:
    bench = Bench()
    ids = group(bench)
    bench.hold = True
    assert bench.join("b", instance_id="b") is None
    bench.fail(ErrorCode.NOT_COORDINATOR)
    assert bench.responses["b"]["error_code"] == ErrorCode.NOT_COORDINATOR
    assert bench.heartbeat(ids["b"], 1, "b") == ErrorCode.NONE


def test_replacement_during_a_store_waits_for_the_next_generation() -> None:
    bench = Bench()
    ids = group(bench)
    bench.hold = True
    bench.join("b", instance_id="b")
    bench.join_new("c")
    bench.commit()
    assert "b" not in bench.responses
    bench.join("a", ids["a"], instance_id="a")
    assert {bench.responses[name]["generation_id"] for name in "abc"} == {2}


def test_restart_while_completing_rebalance_starts_a_new_rebalance() -> None:
    bench = Bench()
    for name in "ab":
        bench.join(name, instance_id=name)
    bench.wait(6_000)
    first = bench.responses.pop("a")["member_id"]
    del bench.responses["b"]
    bench.join("b", instance_id="b")
    assert bench.sync("sync", first, 1, {}, instance_id="a") == {"error_code": ErrorCode.REBALANCE_IN_PROGRESS}
    bench.join("a", first, instance_id="a")
    assert bench.responses["b"]["generation_id"] == 2


def test_restart_with_different_protocols_starts_a_rebalance() -> None:
    bench = Bench()
    meta = subscription("t")
    both = {"range": meta, "sticky": meta}
    ids = group(bench, protocols=both)
    assert bench.join("b", instance_id="b", protocols={"sticky": meta}) is None
    assert bench.heartbeat(ids["a"], 1, "a") == ErrorCode.REBALANCE_IN_PROGRESS


def test_static_member_stays_while_restarting_and_leaves_on_request() -> None:
    bench = Bench()
    ids = group(bench, rebalance=20_000, session=60_000)
    bench.join_new("c", rebalance=20_000)
    bench.join("a", ids["a"], instance_id="a", rebalance=20_000)
    bench.wait(20_000)
    assert len(bench.responses["a"]["members"]) == 3, "b is restarting"
    assert bench.leave(("", "b"), ("", "z"), ("", None)) == [
        ErrorCode.NONE,
        ErrorCode.UNKNOWN_MEMBER_ID,
        ErrorCode.UNKNOWN_MEMBER_ID,
    ]
    assert bench.heartbeat(ids["a"], 2, "a") == ErrorCode.REBALANCE_IN_PROGRESS


def test_static_member_expires_after_its_session_timeout() -> None:
    bench = Bench()
    ids = group(bench)
    bench.wait(9_000)
    bench.heartbeat(ids["a"], 1, "a")
    bench.wait(2_000)
    assert bench.heartbeat(ids["a"], 1, "a") == ErrorCode.REBALANCE_IN_PROGRESS
    assert "b" not in bench.group.members.static


def test_member_expires_if_its_replacement_was_not_stored() -> None:
    bench = Bench()
    ids = group(bench)
    bench.hold = True
    bench.join("b", instance_id="b")
    for seconds in range(30):
        if seconds == 15:
            bench.fail(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        bench.heartbeat(ids["a"], 1, "a")
        bench.wait(1_000)
    assert list(bench.group.members.static) == ["a"]


def test_group_without_a_rebalance_timeout_does_not_spin() -> None:
    bench = Bench()
    ids = group(bench)
    bench.join("b", instance_id="b", rebalance=0)
    bench.leave((ids["a"], "a"))
    now = bench.group.deadline
    bench.group.tick(now)
    assert bench.group.deadline > now


def test_pending_member_cannot_take_an_existing_instance_id() -> None:
    bench = Bench()
    group(bench)
    bench.join("first")
    bench.join("second", bench.responses["first"]["member_id"], instance_id="a")
    assert bench.responses["second"]["error_code"] == ErrorCode.FENCED_INSTANCE_ID


def test_restart_during_a_rebalance_counts_as_rejoining() -> None:
    bench = Bench()
    ids = group(bench)
    bench.join("a", ids["a"], instance_id="a")
    response = bench.join("b", instance_id="b")
    assert response is not None
    assert (response["generation_id"], bench.responses["a"]["generation_id"]) == (2, 2)
    assert bench.group.state == "CompletingRebalance"


def test_absent_static_leader_stays_a_member_but_loses_the_lead() -> None:
    bench = Bench()
    ids = group(bench, session=100_000)
    bench.join("b", ids["b"], instance_id="b", session=100_000, protocols={"range": subscription("u")})
    bench.wait(60_000)
    response = bench.responses["b"]
    assert (response["leader"], len(response["members"])) == (ids["b"], 2)


def test_second_restart_during_a_store_is_answered_after_its_own_store() -> None:
    bench = Bench()
    group(bench)
    bench.hold = True
    bench.join("first", instance_id="b")
    bench.join("second", instance_id="b")
    bench.commit()
    assert {name: response["error_code"] for name, response in bench.responses.items()} == {
        "first": ErrorCode.FENCED_INSTANCE_ID
    }
    bench.commit()
    assert bench.responses["second"]["generation_id"] == 1


@pytest.mark.parametrize("syncs", [False, True])
def test_restarted_member_inherits_the_duty_to_sync(syncs: bool) -> None:
    bench = Bench()
    for name in "ab":
        bench.join(name, instance_id=name, session=100_000)
    bench.wait(6_000)
    bench.sync("leader", bench.responses["a"]["member_id"], 1, instance_id="a")
    member = (bench.join("again", instance_id="b", session=100_000) or {})["member_id"]
    assert member.startswith("b-")
    if syncs:
        bench.sync("follower", member, 1, instance_id="b")
    bench.wait(60_000)
    assert bench.heartbeat(member, 1, "b") == (ErrorCode.NONE if syncs else ErrorCode.UNKNOWN_MEMBER_ID)


def test_replacement_that_cannot_be_stored_leaves_no_protocols_or_timeouts_behind() -> None:
    bench = Bench()
    group(bench)
    bench.hold = True
    bench.join("a", instance_id="a", protocols={"range": subscription("u")}, session=20_000, rebalance=20_000)
    bench.fail(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    record = bench.group.record()
    record["members"].sort(key=lambda member: member["group_instance_id"])
    assert record == bench.records[-1]


def test_unfinished_generation_is_not_stored_for_a_restart() -> None:
    bench = Bench()
    for name in "ab":
        bench.join(name, instance_id=name)
    bench.wait(6_000)
    bench.sync("sync", bench.responses["b"]["member_id"], 1, instance_id="b")
    bench.join("again", instance_id="b")
    assert bench.responses["sync"] == {"error_code": ErrorCode.FENCED_INSTANCE_ID}
    assert (bench.group.state, bench.records) == ("PreparingRebalance", [])


def test_generation_does_not_begin_while_all_its_members_are_absent() -> None:
    bench = Bench()
    ids = group(bench, session=100_000)
    bench.leave((ids["a"], "a"))
    bench.wait(61_000)
    assert (bench.group.state, bench.group.generation) == ("PreparingRebalance", 1)
    assert (bench.join("b", ids["b"], instance_id="b") or {})["generation_id"] == 2


def test_member_id_begins_with_the_instance_id() -> None:
    bench = Bench()
    bench.join("a", instance_id="i")
    bench.wait(3_000)
    assert bench.responses["a"]["member_id"].startswith("i-")
