"""Tests for the transaction coordinator's requests: their validation, their errors, and the confirmation of state."""

from tests.servers.unit.kafka.client_requests import create
from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, error, error_codes
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import (
    TransactionBench,
    add,
    add_offsets,
    describe,
    end,
    init,
    list_all,
    verify,
)

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC, partition_of
from quorate.servers.kafka.coordinator.shards import KEY_MAX
from quorate.servers.kafka.coordinator.transaction.metadata import (
    COMPLETE_COMMIT,
    EMPTY,
    EPOCH_MAX,
    ONGOING,
    unpack_state,
)
from quorate.servers.kafka.protocol import Api, ErrorCode


def test_invalid_requests_are_rejected_and_write_nothing() -> None:
    bench = TransactionBench(transaction_max_timeout_ms=60_000)
    bench.load(ONGOING)
    cases = {
        ErrorCode.INVALID_REQUEST: [
            init(producer=-1),
            init(epoch=-1),
            init(name=""),
            init(name="x" * (KEY_MAX + 1)),
            add(0, name=""),
            add_offsets(name=""),
            end(name=""),
            describe(""),
        ],
        ErrorCode.INVALID_TRANSACTION_TIMEOUT: [init(3, timeout=0), init(timeout=60_001)],
        ErrorCode.INVALID_PRODUCER_ID_MAPPING: [
            *(add(0, name="y"), verify(0, name="y"), add_offsets(name="y"), end(name="y")),
            *(add(0, version=1, producer=8), verify(0, producer=8), add_offsets(1, producer=8)),
            end(version=1, producer=8),
        ],
        ErrorCode.PRODUCER_FENCED: [init(producer=8), verify(0, epoch=2)],
        ErrorCode.TRANSACTIONAL_ID_NOT_FOUND: [describe("y")],
    }
    for code, calls in cases.items():
        assert [bench.error(call) for call in calls] == [code] * len(calls)
    assert len(bench.stored(STATE_TOPIC)) == 1


def test_fenced_producer_gets_the_error_that_its_version_knows() -> None:
    bench = TransactionBench()
    bench.load(EMPTY, epoch=5)
    for call in (init(3), add(0, version=1), add_offsets(1), end(version=1)):
        assert bench.error(call) == ErrorCode.INVALID_PRODUCER_EPOCH
        assert bench.error(call._replace(version=call.version + 1)) == ErrorCode.PRODUCER_FENCED


def test_no_partition_is_added_if_one_is_unknown() -> None:
    bench = TransactionBench()
    bench.load(EMPTY)
    assert error_codes(bench.ask(add(0, 2))) == [
        ErrorCode.OPERATION_NOT_ATTEMPTED,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert bench.history() == ["Empty"]


def test_leader_gets_one_response_for_all_its_transactions() -> None:
    bench = TransactionBench()
    bench.load(ONGOING)
    bench.load(EMPTY, "y")
    rows = [call.message["transactions"][0] for call in (verify(0, 1), add(1, version=5, name="y"))]
    results = bench.ask(Call(Api.ADD_PARTITIONS_TO_TXN, 5, {"transactions": rows}))["results_by_transaction"]
    assert {row["transactional_id"]: error_codes(row) for row in results} == {
        "x": [ErrorCode.TRANSACTION_ABORTABLE],
        "y": [],
    }
    assert bench.described("x")["topics"] == [{"topic": "t", "partitions": [0]}]
    assert bench.described("y")["topics"] == [{"topic": "t", "partitions": [1]}]
    assert unpack_state(bench.stored(STATE_TOPIC)[-1][1] or b"").version == 2
    assert bench.ask(Call(Api.ADD_PARTITIONS_TO_TXN, 5, {"transactions": []}))["results_by_transaction"] == []
    assert bench.ask(describe())["transaction_states"] == []


def test_transactions_are_listed_by_state_producer_and_duration() -> None:
    bench = TransactionBench()
    bench.load(ONGOING, started=bench.env.wall_ms() - 5000)
    bench.load(COMPLETE_COMMIT, "y", producer_id=8)
    for call, expected in (
        (list_all(), "xy"),
        (list_all(state_filters=["Ongoing"]), "x"),
        (list_all(producer_id_filters=[8]), "y"),
        (list_all(duration_filter=4000), "x"),
    ):
        assert "".join(row["transactional_id"] for row in bench.ask(call)["transaction_states"]) == expected
    response = bench.ask(list_all(state_filters=["Empty", "Dead", "Bogus"]))
    assert (response["unknown_state_filters"], response["transaction_states"]) == (["Bogus"], [])


def test_requests_are_served_only_by_a_coordinator_that_has_loaded() -> None:
    bench = TransactionBench(STATE_TOPIC)
    calls = [init(), add(0), verify(0), add_offsets(), end(), describe("x")]
    with bench.stalled():
        bench.load(ONGOING)
        assert {bench.error(call) for call in calls} == {ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
        assert error(bench.begin(list_all())()) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert bench.error(verify(0)) == 0
    bench.resign()
    assert {bench.error(call) for call in calls} == {ErrorCode.NOT_COORDINATOR}
    assert bench.error(list_all()) == 0


def test_response_without_a_write_waits_until_the_leadership_is_confirmed() -> None:
    bench = TransactionBench(STATE_TOPIC, request_timeout_ms=1000)
    bench.load(ONGOING, partitions=frozenset({("t", 0), (OFFSETS_TOPIC, 0)}))
    bench.load(COMPLETE_COMMIT, "y")
    calls = [add(0), end(name="y"), describe("x"), verify(1), verify(0, epoch=2), end(epoch=2), list_all()]
    with bench.stalled():
        replies = [bench.begin(call) for call in calls]
        assert [reply() for reply in replies] == [None] * 7
        assert (bench.error(verify(0)), bench.error(add_offsets())) == (0, 0), "these two are too frequent to wait"
    fenced = ErrorCode.PRODUCER_FENCED
    assert [error(reply()) for reply in replies] == [0, 0, 0, ErrorCode.TRANSACTION_ABORTABLE, fenced, fenced, 0]
    assert len(bench.stored(STATE_TOPIC)) == 2 + 2, "the requests that arrive during a barrier share the next one"

    with bench.stalled():
        replies = [bench.begin(call) for call in calls]
        bench.advance(1)
        assert [error(reply()) for reply in replies] == [ErrorCode.COORDINATOR_NOT_AVAILABLE] * 6 + [
            ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        ]
    assert len(bench.stored(STATE_TOPIC)) == 2 + 3


def test_request_whose_write_fails_changes_nothing() -> None:
    bench = TransactionBench()
    bench.load(ONGOING)
    bench.load(EMPTY, "y")
    before = bench.described()
    with bench.refusing(STATE_TOPIC):
        for call in (init(producer=-1, epoch=-1), init(name="y"), add(1), end()):
            assert bench.error(call) == ErrorCode.UNKNOWN_SERVER_ERROR
    assert bench.described() == before
    assert bench.stored("t") == []
    assert bench.error(add(1)) == 0
    assert bench.history() == ["Ongoing", "Ongoing"]


def test_end_of_the_last_epoch_waits_for_an_unused_producer_id() -> None:
    bench = TransactionBench()
    bench.load(ONGOING, epoch=EPOCH_MAX - 1, version=2)
    call = end(version=5, epoch=EPOCH_MAX - 1)
    assert bench.error(call) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    bench.advance(0.05)
    response = bench.ask(call)
    assert (response["error_code"], response["producer_epoch"]) == (0, 0)
    assert response["producer_id"] > 7
    assert bench.ask(call) == response
    assert bench.error(add(0, producer=response["producer_id"], epoch=0)) == 0


def test_transaction_of_an_older_producer_is_stored_with_its_version() -> None:
    bench = TransactionBench()
    bench.load(EMPTY, version=2)
    assert bench.error(add(0)) == 0
    assert unpack_state(bench.stored(STATE_TOPIC)[-1][1] or b"").version == 0


def test_transaction_that_a_faster_clock_has_begun_is_listed() -> None:
    bench = TransactionBench()
    bench.load(ONGOING, started=bench.env.wall_ms() + 5000)
    assert [row["transactional_id"] for row in bench.ask(list_all())["transaction_states"]] == ["x"]


def test_response_about_several_shards_waits_for_each_and_hides_only_the_unconfirmed() -> None:
    bench = TransactionBench(STATE_TOPIC, request_timeout_ms=1000)
    bench.delete(STATE_TOPIC)
    rows = [{"partition_index": 0, "broker_ids": [1]}, {"partition_index": 1, "broker_ids": [1]}]
    create(bench.client, STATE_TOPIC, num_partitions=-1, assignments=rows)
    topics = [{"name": STATE_TOPIC, "partitions": [{"partition_index": 1, "replicas": [1, 2]}]}]
    assert bench.error(Call(Api.ALTER_PARTITION_REASSIGNMENTS, 0, {"timeout_ms": 1000, "topics": topics})) == 0
    bench.advance(0.1)
    bench.load(ONGOING)
    assert [partition_of(name, 2) for name in "xy"] == [0, 1]
    with bench.stalled():
        replies = [bench.begin(call) for call in (describe("x", "y"), list_all())]
        assert [reply() for reply in replies] == [None, None]
        bench.advance(1)
        described, listed = (reply() or {} for reply in replies)
    assert [row["error_code"] for row in described["transaction_states"]] == [0, ErrorCode.COORDINATOR_NOT_AVAILABLE]
    assert error(listed) == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
