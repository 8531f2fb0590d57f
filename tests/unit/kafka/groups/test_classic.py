"""The classic group protocol: who is in a generation, who is told what, and when members are given up. Codes are Kafka's."""

import pytest
from tests.unit.kafka.groups.group_bench import Bench, subscription

from quorate.kafka.protocol import ErrorCode


def test_a_group_starts_after_its_delay_with_all_who_came() -> None:
    bench = Bench()
    first = bench.enter("first")
    bench.wait(2_900)
    second = bench.enter("second")
    assert not bench.answers
    bench.wait(2_900)
    third = bench.enter("third")
    bench.wait(2_900)
    assert not bench.answers, "each newcomer puts the start off"
    bench.wait(200 + 3_000)
    answers = bench.answers
    assert {answer["generation_id"] for answer in answers.values()} == {1}
    assert {answer["leader"] for answer in answers.values()} == {first}
    assert [each["member_id"] for each in answers["first"]["members"]] == [first, second, third]
    assert answers["second"]["members"] == []
    assert answers["second"]["protocol_name"] == "range"


def test_the_delay_has_an_end() -> None:
    bench = Bench()
    bench.enter("0", rebalance=10_000)
    for count in range(1, 12):
        bench.wait(1_000)
        bench.enter(str(count), rebalance=10_000)
    assert bench.answers["0"]["generation_id"] == 1


def test_without_a_delay_the_first_member_starts_at_once() -> None:
    bench = Bench(initial_rebalance_delay=0)
    member = bench.enter("join")
    bench.wait(0)
    assert bench.answers["join"]["member_id"] == member


def test_old_clients_get_no_second_round() -> None:
    bench = Bench()
    bench.join("join", version=3)
    bench.wait(3_000)
    assert bench.answers["join"]["generation_id"] == 1


def test_assignments_reach_every_member_when_they_are_stored() -> None:
    bench = Bench(hold=True)
    ids = {name: bench.enter(name) for name in "ab"}
    bench.wait(6_000)
    assert bench.sync("sync b", ids["b"], 1) is None
    assert bench.sync("sync a", ids["a"], 1, {ids["a"]: b"A", ids["b"]: b"B"}) is None
    assert bench.group.state == "CompletingRebalance"
    bench.commit()
    assert bench.answers["sync a"] == {"protocol_type": "consumer", "protocol_name": "range", "assignment": b"A"}
    assert bench.answers["sync b"]["assignment"] == b"B"
    assert bench.group.state == "Stable"
    assert [each["assignment"] for each in bench.records[-1]["members"]] == [b"A", b"B"]


def test_assignments_that_cannot_be_stored_begin_another_round() -> None:
    bench = Bench(hold=True)
    ids = {name: bench.enter(name) for name in "ab"}
    bench.wait(6_000)
    bench.sync("sync a", ids["a"], 1)
    bench.sync("sync b", ids["b"], 1)
    bench.fail(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    assert bench.answers["sync a"]["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.answers["sync b"]["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert bench.beat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS


def test_a_newcomer_makes_everybody_join_again() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    assert bench.beat(ids["a"], 1) == ErrorCode.NONE
    bench.enter("c")
    assert bench.beat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.sync("late", ids["a"], 1) == {"error_code": ErrorCode.REBALANCE_IN_PROGRESS}
    bench.join("a", ids["a"])
    assert not {"a", "b", "c"} & bench.answers.keys()
    bench.join("b", ids["b"])
    assert {bench.answers[name]["generation_id"] for name in "abc"} == {2}


def test_a_member_that_does_not_join_again_is_left_behind() -> None:
    bench = Bench()
    ids = bench.stable("a", "b", rebalance=20_000, session=100_000)
    bench.enter("c", rebalance=20_000)
    bench.join("a", ids["a"], rebalance=20_000)
    bench.wait(19_999)
    assert "a" not in bench.answers
    bench.wait(1)
    assert [each["member_id"] for each in bench.answers["a"]["members"]][:1] == [ids["a"]]
    assert len(bench.answers["a"]["members"]) == 2
    assert bench.beat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_another_leads_when_the_leader_does_not_come_back() -> None:
    bench = Bench()
    ids = bench.stable("a", "b", rebalance=20_000, session=100_000)
    bench.enter("c", rebalance=20_000)
    bench.join("b", ids["b"], rebalance=20_000)
    bench.wait(20_000)
    assert bench.answers["b"]["leader"] == ids["b"]
    assert bench.answers["c"]["leader"] == ids["b"]


def test_a_silent_member_is_given_up_after_its_session() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    for _ in range(3):
        bench.wait(9_000)
        assert bench.beat(ids["a"], 1) in (ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS)
    assert bench.beat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID
    bench.join("a", ids["a"])
    assert bench.answers["a"]["generation_id"] == 2


def test_a_commit_keeps_the_session() -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    for _ in range(5):
        bench.wait(9_000)
        assert bench.commits(member, 1) == ErrorCode.NONE
    assert bench.beat(member, 1) == ErrorCode.NONE


def test_a_member_that_never_fetches_its_assignment_is_given_up() -> None:
    bench = Bench()
    ids = {name: bench.enter(name, rebalance=10_000, session=100_000) for name in "ab"}
    bench.wait(6_000)
    bench.answers.clear()
    bench.sync("a", ids["a"], 1)
    assert "assignment" in bench.answers["a"]
    bench.wait(10_000)
    assert bench.beat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.beat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_the_last_member_leaves_an_empty_group() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    assert bench.leave((ids["a"], None), ("nobody", None)) == [ErrorCode.NONE, ErrorCode.UNKNOWN_MEMBER_ID]
    assert bench.beat(ids["b"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.leave((ids["b"], None))
    assert bench.group.state == "Empty"
    assert bench.records[-1]["members"] == []
    assert bench.records[-1]["protocol_type"] == "consumer"
    assert bench.group.generation == 2
    assert bench.join("late", ids["b"]) == {"error_code": ErrorCode.UNKNOWN_MEMBER_ID, "member_id": ids["b"]}


def test_a_member_that_gives_up_before_it_joined_disturbs_nobody() -> None:
    bench = Bench()
    ids = bench.stable("a")
    answer = bench.join("b")
    assert answer is not None
    assert bench.leave((answer["member_id"], None)) == [ErrorCode.NONE]
    assert bench.beat(ids["a"], 1) == ErrorCode.NONE


def test_a_rebalance_waits_for_newcomers_that_were_sent_back_but_not_forever() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    bench.join("c", session=6_000)
    bench.join("a", ids["a"])
    bench.join("b", ids["b"])
    assert "a" not in bench.answers
    bench.wait(6_000)
    assert bench.answers["a"]["generation_id"] == 2


def test_the_most_liked_protocol_of_all_is_chosen() -> None:
    bench = Bench()
    meta = subscription("t")
    bench.enter("a", protocols={"range": meta, "sticky": meta})
    bench.enter("b", protocols={"sticky": meta, "range": meta, "mine": meta})
    bench.enter("c", protocols={"mine": meta, "sticky": meta, "range": meta})
    assert bench.join("d", protocols={"mine": meta}) == {
        "error_code": ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
        "member_id": "",
    }
    bench.wait(6_000)
    assert bench.answers["a"]["protocol_name"] == "sticky"


@pytest.mark.parametrize(
    ("protocol_type", "protocols"), [("connect", None), ("consumer", {}), ("consumer", {"other": b""})]
)
def test_who_does_not_fit_is_refused(protocol_type: str, protocols: dict[str, bytes] | None) -> None:
    bench = Bench()
    bench.stable("a")
    answer = bench.join("b", protocol_type=protocol_type, protocols=protocols)
    assert answer is not None
    assert answer["error_code"] == ErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_cooperative_members_join_again_with_what_they_own() -> None:
    """Revocation is the members' own second rebalance; the coordinator only sees new metadata."""
    bench = Bench()
    first = bench.enter("a", protocols={"cooperative-sticky": b"owns 0-3"})
    bench.wait(3_000)
    bench.sync("sync a", first, 1, {first: b"0-3"}, protocol="cooperative-sticky")
    bench.answers.clear()
    second = bench.enter("b", protocols={"cooperative-sticky": b""})
    bench.join("a", first, protocols={"cooperative-sticky": b"owns 0-3"})
    assert bench.answers["a"]["members"][1]["member_id"] == second
    bench.sync("sync b", second, 2, protocol="cooperative-sticky")
    bench.sync("sync a", first, 2, {first: b"0-1", second: b""}, protocol="cooperative-sticky")
    bench.answers.clear()
    bench.join("a", first, protocols={"cooperative-sticky": b"owns 0-1"})
    assert bench.beat(second, 2) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.join("b", second, protocols={"cooperative-sticky": b""})
    assert bench.answers["b"]["generation_id"] == 3
    assert bench.answers["a"]["members"][0]["metadata"] == b"owns 0-1"


def test_joining_again_without_a_change_needs_no_rebalance_but_of_the_leader() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    answer = bench.join("b", ids["b"])
    assert answer is not None
    assert answer["generation_id"] == 1
    assert bench.beat(ids["a"], 1) == ErrorCode.NONE
    assert bench.join("a", ids["a"]) is None
    assert bench.beat(ids["b"], 1) == ErrorCode.REBALANCE_IN_PROGRESS


def test_a_lost_answer_is_given_again_while_the_generation_forms() -> None:
    bench = Bench()
    ids = {name: bench.enter(name) for name in "ab"}
    bench.wait(6_000)
    again = bench.join("again", ids["a"])
    assert again == bench.answers["a"]


def test_a_request_that_was_repeated_is_answered() -> None:
    bench = Bench()
    ids = bench.stable("a", "b")
    bench.join("first", ids["a"])
    bench.join("second", ids["a"])
    assert bench.answers["first"]["error_code"] == ErrorCode.REBALANCE_IN_PROGRESS
    bench.join("b", ids["b"])
    assert bench.answers["second"]["generation_id"] == 2
    bench.sync("sync", ids["b"], 2)
    bench.sync("sync again", ids["b"], 2)
    assert bench.answers["sync"]["error_code"] == ErrorCode.REBALANCE_IN_PROGRESS


def test_a_full_group_turns_newcomers_away() -> None:
    bench = Bench(max_size=2)
    ids = bench.stable("a", "b")
    answer = bench.join("c")
    assert answer == {"error_code": ErrorCode.GROUP_MAX_SIZE_REACHED, "member_id": ""}
    assert bench.beat(ids["a"], 1) == ErrorCode.NONE


def test_a_loaded_group_that_is_too_large_shrinks() -> None:
    old = Bench()
    ids = old.stable("a", "b", "c")
    bench = Bench(max_size=2)
    bench.group.restore(0, old.records[-1], 0)
    bench.group.start_sessions(0)
    assert bench.beat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    for name, member_id in ids.items():
        bench.join(name, member_id)
    assert bench.answers["c"]["error_code"] == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert len(bench.answers["a"]["members"]) == 2


@pytest.mark.parametrize(
    ("generation", "protocol_type", "protocol", "code"),
    [
        (2, "consumer", "range", ErrorCode.ILLEGAL_GENERATION),
        (1, "connect", "range", ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        (1, "consumer", "sticky", ErrorCode.INCONSISTENT_GROUP_PROTOCOL),
        (1, None, None, None),
    ],
)
def test_sync_is_checked(generation: int, protocol_type: str, protocol: str, code: ErrorCode | None) -> None:
    bench = Bench()
    member = bench.stable("a")["a"]
    answer = bench.sync("sync", member, generation, protocol_type=protocol_type, protocol=protocol)
    assert answer is not None
    assert answer.get("error_code") == code


def test_who_may_commit_offsets() -> None:
    bench = Bench()
    assert bench.commits("", -1) == ErrorCode.NONE
    assert bench.commits("x", 3) == ErrorCode.UNKNOWN_MEMBER_ID
    ids = {name: bench.enter(name) for name in "ab"}
    bench.wait(6_000)
    assert bench.commits(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    bench.sync("sync", ids["a"], 1)
    assert bench.commits(ids["a"], 1) == ErrorCode.NONE
    assert bench.commits(ids["a"], 0) == ErrorCode.ILLEGAL_GENERATION
    assert bench.commits("", -1) == ErrorCode.UNKNOWN_MEMBER_ID
    bench.enter("c")
    assert bench.commits(ids["a"], 1) == ErrorCode.NONE, "members commit what they did before they join again"


def test_sessions_go_on_after_a_load() -> None:
    old = Bench()
    ids = old.stable("a", "b")
    bench = Bench()
    bench.group.restore(0, old.records[-1], 0)
    bench.group.start_sessions(0)
    assert bench.group.state == "Stable"
    assert bench.group.consumes("t")
    assert not bench.group.consumes("u")
    bench.wait(9_000)
    assert bench.beat(ids["a"], 1) == ErrorCode.NONE
    bench.wait(2_000)
    assert bench.beat(ids["a"], 1) == ErrorCode.REBALANCE_IN_PROGRESS
    assert bench.beat(ids["b"], 1) == ErrorCode.UNKNOWN_MEMBER_ID


def test_whoever_waits_is_told_when_the_coordinator_moves() -> None:
    bench = Bench()
    bench.enter("a")
    bench.group.close(ErrorCode.NOT_COORDINATOR)
    bench.settled("")
    assert bench.answers["a"]["error_code"] == ErrorCode.NOT_COORDINATOR
    assert bench.commits("", -1) == ErrorCode.COORDINATOR_NOT_AVAILABLE
    answer = bench.join("b")
    assert answer is not None
    assert answer["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
