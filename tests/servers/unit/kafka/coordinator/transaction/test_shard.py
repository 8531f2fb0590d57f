"""Tests that a transactional id has one transition at a time, and that the log has its states in their order."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import error
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import (
    TransactionBench,
    add,
    describe,
    end,
    init,
    list_all,
)

from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction.metadata import (
    COMPLETE_COMMIT,
    EMPTY,
    EPOCH_MAX,
    ONGOING,
    PREPARE_ABORT,
    PREPARE_COMMIT,
    STATE_NAMES,
    TransactionMetadata,
    transaction_key,
)
from quorate.servers.kafka.coordinator.transaction.operation import OperationContext, TransactionOperation
from quorate.servers.kafka.coordinator.transaction.shard import TransactionShard
from quorate.servers.kafka.coordinator.turn_queue import TurnQueue
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL


def expiring(*replicated: str) -> TransactionBench:
    """Return a coordinator that checks its time limits every 100 ms, and deletes an id that is unused for 1 s."""
    return TransactionBench(
        *replicated,
        transactional_id_expiration_ms=1000,
        transaction_remove_expired_transaction_cleanup_interval_ms=100,
        transaction_abort_timed_out_transaction_cleanup_interval_ms=100,
    )


def test_requests_wait_for_a_write_and_build_on_its_state() -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(EMPTY)
    with bench.stalled():
        replies = [bench.begin(add(number)) for number in (0, 1)]
        assert [reply() for reply in replies] == [None, None]
        assert error(bench.begin(end())()) == ErrorCode.CONCURRENT_TRANSACTIONS, "it may belong to the last transaction"
    assert [error(reply()) for reply in replies] == [0, 0]
    assert bench.described()["topics"] == [{"topic": "t", "partitions": [0, 1]}]


def test_request_that_has_waited_too_long_is_never_executed() -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(EMPTY)
    with bench.stalled():
        bench.begin(add(0))
        assert bench.error(add(1)) == ErrorCode.CONCURRENT_TRANSACTIONS
        for call in (add(1), init(), end()):
            assert error(bench.begin(call)()) == ErrorCode.CONCURRENT_TRANSACTIONS
    assert bench.history() == ["Empty", "Ongoing"]


def test_closed_shard_fails_its_requests_and_sends_no_markers() -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(ONGOING)
    with bench.stalled():
        replies = [bench.begin(call) for call in (end(), add(1), describe("x"))]
        bench.resign()
        assert [error(reply()) for reply in replies] == [ErrorCode.NOT_COORDINATOR] * 3
    assert bench.stored("t") == []
    bench.reload()
    bench.advance(0.1)
    assert bench.history() == ["Ongoing", "PrepareCommit", "CompleteCommit"]


def test_closed_shard_stops_retrying_its_markers() -> None:
    bench = TransactionBench("t", request_timeout_ms=1000)
    with bench.stalled():
        bench.load(PREPARE_COMMIT)
        bench.resign()
        bench.advance(1.5)
    assert len(bench.stored("t")) == 1


@pytest.mark.parametrize(("status", "kind"), [(PREPARE_COMMIT, 1), (PREPARE_ABORT, 0)])
def test_loaded_decision_is_completed_before_the_next_transaction_begins(status: int, kind: int) -> None:
    bench = TransactionBench("t")
    with bench.stalled():
        bench.load(status)
        reply = bench.begin(add(1))
        assert reply() is None
    assert error(reply()) == 0
    assert [key for key, _ in bench.stored("t")] == [kind.to_bytes(4)]
    assert bench.history()[1:] == ["Ongoing"]


def test_complete_record_never_follows_the_record_of_the_next_transaction() -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(ONGOING)
    assert bench.error(end()) == 0
    bench.advance(0.005)
    assert bench.error(add(0)) == 0
    bench.advance(0.1)
    assert bench.error(end()) == 0
    bench.advance(0.005)
    with bench.stalled():
        bench.begin(add(0))
        bench.advance(0.1)
    assert bench.history() == ["Ongoing", "PrepareCommit", "Ongoing", "PrepareCommit", "Ongoing"]


def test_timeout_does_not_abort_a_transaction_whose_commit_is_being_written() -> None:
    bench = expiring(STATE_TOPIC)
    bench.load(ONGOING, timeout=300)
    with bench.stalled():
        reply = bench.begin(end())
        bench.advance(0.5)
    assert error(reply()) == 0
    assert bench.history() == ["Ongoing", "PrepareCommit", "CompleteCommit"]


def test_unused_id_expires_and_stays_deleted() -> None:
    bench = expiring()
    bench.load(COMPLETE_COMMIT)
    bench.load(ONGOING, "open")
    bench.advance(0.7)
    assert bench.error(describe("x")) == 0
    with bench.refusing(STATE_TOPIC):
        bench.advance(0.5)
        assert bench.error(describe("x")) == 0
    bench.advance(0.2)
    for _ in range(2):
        assert bench.error(describe("x")) == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        assert bench.error(describe("open")) == 0
        bench.reload()
    assert bench.history()[-1] is None


@pytest.mark.parametrize("resigns", [False, True])
def test_ids_expire_in_turns(resigns: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.kafka.coordinator.transaction.shard.IDS_PER_TURN", 2)
    bench = TransactionBench(
        transactional_id_expiration_ms=1000, transaction_remove_expired_transaction_cleanup_interval_ms=2000
    )
    for name in "abcde":
        bench.load(COMPLETE_COMMIT, name)
    held: list[Callable[[], None]] = []
    deleted: list[object] = []
    monkeypatch.setattr(TurnQueue, "add", lambda _, callback: held.append(callback))
    monkeypatch.setattr(TransactionShard, "_delete", lambda _, transaction: deleted.append(transaction))
    bench.advance(5)
    counts = [len(deleted)]
    if resigns:
        bench.resign()
    while held:
        held.pop()()
        counts.append(len(deleted))
    assert counts == ([2, 2] if resigns else [2, 4, 5])


def test_id_does_not_expire_while_its_next_state_is_written() -> None:
    bench = expiring(STATE_TOPIC)
    bench.load(EMPTY)
    with bench.stalled():
        bench.begin(add(0))
        bench.advance(1.2)
    assert bench.history() == ["Empty", "Ongoing"]


def test_producer_that_arrives_during_the_expiration_gets_a_new_id() -> None:
    bench = expiring(STATE_TOPIC)
    bench.allocate_ids()
    bench.load(EMPTY, updated=0)
    with bench.stalled():
        bench.advance(0.11)
        reply = bench.begin(init(producer=-1, epoch=-1))
        assert reply() is None
    assert error(reply()) == 0
    assert bench.described()["producer_id"] > 7
    assert bench.history() == ["Empty", None, "Empty"]


def test_closed_shard_has_no_timeouts(caplog: pytest.LogCaptureFixture) -> None:
    bench = expiring()
    bench.load(ONGOING, timeout=300)
    bench.advance(0.15)
    bench.resign()
    with caplog.at_level("INFO"):
        bench.advance(0.5)
    assert "aborting" not in caplog.text
    assert bench.history() == ["Ongoing"]


def test_load_skips_markers_and_records_without_a_key(caplog: pytest.LogCaptureFixture) -> None:
    bench = TransactionBench()
    bench.load(EMPTY)
    bench.append(STATE_TOPIC, [(None, b"value")])
    # This marker's key is also that of a transactional id.
    marker = (b"\0\0\0\1x", bytes(6))
    assert marker[0] == transaction_key("x")
    bench.append(STATE_TOPIC, [marker], attributes=TRANSACTIONAL | CONTROL, producer_id=9, producer_epoch=0)
    bench.reload()
    assert bench.described()["transaction_state"] == "Empty"
    assert "invalid record" not in caplog.text


def test_complete_record_is_written_again_if_it_is_refused() -> None:
    bench = TransactionBench()
    bench.load(ONGOING)
    assert bench.error(end()) == 0
    with bench.refusing(STATE_TOPIC):
        bench.advance(0.1)
        assert bench.history() == ["Ongoing", "PrepareCommit"]
    bench.advance(0.1)
    assert bench.history() == ["Ongoing", "PrepareCommit", "CompleteCommit"]


def test_complete_record_is_written_if_the_next_transaction_cannot_begin() -> None:
    bench = TransactionBench("t")
    with bench.stalled():
        bench.load(PREPARE_COMMIT)
        bench.configure(STATE_TOPIC, "max.message.bytes", 20)
        reply = bench.begin(add(1))
    assert error(reply()) == ErrorCode.UNKNOWN_SERVER_ERROR
    bench.configure(STATE_TOPIC, "max.message.bytes", 1 << 20)
    bench.advance(0.1)
    assert bench.history() == ["PrepareCommit", "CompleteCommit"]


def test_only_a_request_that_can_replace_the_producer_id_waits_for_an_unused_one() -> None:
    bench = TransactionBench()
    bench.load(EMPTY, epoch=EPOCH_MAX - 1)
    assert bench.error(add(0, epoch=EPOCH_MAX - 1)) == 0


@pytest.mark.parametrize(
    ("failure", "expected"),
    [
        (None, []),
        (KafkaError(ErrorCode.PRODUCER_FENCED), [ErrorCode.PRODUCER_FENCED]),
        pytest.param(ValueError("planted"), [ErrorCode.UNKNOWN_SERVER_ERROR], marks=pytest.mark.planted_bugs),
    ],
)
def test_operation_that_has_waited_runs_once_and_fails_at_most_once(
    failure: Exception | None, expected: list[ErrorCode]
) -> None:
    bench = TransactionBench(STATE_TOPIC)
    bench.load(EMPTY)
    ids: Any = None
    context = OperationContext(
        bench.env, bench.broker.coordinators.transactions.shards, ids, bench.broker.replicas.deadlines
    )
    seen: list[int] = []
    errors: list[ErrorCode] = []

    def action(shard: TransactionShard, fresh_id: int) -> None:
        seen.append(shard.get("x").state.status)
        if failure is not None:
            raise failure

    operation = TransactionOperation(context, "x", action, errors.append)
    with bench.stalled():
        bench.begin(add(0))
        bench.run(operation.run)
    bench.advance(0.3)
    bench.run(lambda: operation.fail(ErrorCode.NOT_COORDINATOR))
    assert (seen, errors) == ([ONGOING], expected)


def test_barrier_confirms_only_the_reads_before_it_and_pauses_before_the_next() -> None:
    bench = TransactionBench(STATE_TOPIC)
    barrier = bench.broker.coordinators.transactions.shards.for_key("x").barrier
    results: list[ErrorCode] = []

    def turn() -> None:
        for _ in range(3):
            barrier.confirm(results.append)

    bench.run(turn)
    assert (results, len(bench.stored(STATE_TOPIC))) == ([0], 1)
    bench.advance(0.1)
    assert (results, len(bench.stored(STATE_TOPIC))) == ([0] * 3, 2)


def test_each_request_that_has_waited_runs_even_if_the_write_before_it_is_refused() -> None:
    bench = TransactionBench("t")
    with bench.stalled():
        bench.load(PREPARE_COMMIT)
        bench.configure(STATE_TOPIC, "max.message.bytes", 20)
        replies = [bench.begin(add(number)) for number in (0, 1)]
    assert [error(reply()) for reply in replies] == [ErrorCode.UNKNOWN_SERVER_ERROR] * 2


def test_list_by_state_equals_a_scan_after_each_transition_and_a_reload() -> None:
    bench = TransactionBench("t")

    def check(expected: str) -> None:
        rows = bench.ask(list_all())["transaction_states"]
        assert [row["transaction_state"] for row in rows] == [expected]
        for name in STATE_NAMES:
            assert bench.ask(list_all(state_filters=[name]))["transaction_states"] == (rows if name == expected else [])

    bench.load(EMPTY)
    check("Empty")
    assert bench.error(add(0)) == 0
    check("Ongoing")
    bench.reload()
    check("Ongoing")
    with bench.stalled():
        assert bench.error(end()) == 0
        check("PrepareCommit")
    bench.advance(0.1)
    check("CompleteCommit")


def test_list_of_open_transactions_reads_no_completed_one(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = TransactionBench()
    bench.load(ONGOING)
    assert bench.error(end()) == 0
    bench.advance(0.1)
    read: list[TransactionMetadata] = []
    monkeypatch.setattr(TransactionMetadata, "status", property(read.append))
    assert bench.ask(list_all(state_filters=["Ongoing"]))["transaction_states"] == []
    assert not read
