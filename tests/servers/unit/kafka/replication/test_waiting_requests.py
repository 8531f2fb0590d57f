"""When a replica completes the writes, reads and deletions that wait for it."""

import pytest
from tests.servers.unit.kafka.client_requests import batch
from tests.servers.unit.kafka.replication.broker_bench import LAG_MS, Broker, row, stored_batch

from quorate.servers.kafka.log.partition import LogAppendInfo
from quorate.servers.kafka.log.validation import ClientBatch
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError


class Waiter:
    """A consumer's fetch or a follower's session, which records its signals."""

    def __init__(self) -> None:
        self.signals: set[str] = set()

    def wake(self) -> None:
        self.signals.add("wake")

    def committed(self) -> None:
        self.signals.add("committed")

    def changed(self) -> None:
        self.signals.add("changed")

    def take(self) -> set[str]:
        signals, self.signals = self.signals, set()
        return signals


class Deletion:
    def __init__(self, offset: int) -> None:
        self.offset = offset
        self.completed = False
        self.outcomes: list[int | str] = []

    def end(self, outcome: int | KafkaError) -> None:
        self.completed = True
        self.outcomes.append(outcome.code.name if isinstance(outcome, KafkaError) else outcome)


@pytest.fixture
def broker() -> Broker:
    broker = Broker()
    broker.assign(replicas=(1, 2))
    return broker


def idempotent(value: str, sequence: int = 0) -> bytes:
    return batch(value, producer_id=7, producer_epoch=0, base_sequence=sequence)


def test_each_write_completes_at_the_stage_that_its_acks_name(broker: Broker) -> None:
    writes = [broker.append(acks=acks) for acks in (0, 1, -1, -1)]
    broker.replica.stored()
    assert writes == [[0], [], [], []]
    broker.advance(50)
    assert writes == [[0], [1], [], []]
    broker.acknowledge(3)
    assert writes == [[0], [1], [2], []]
    broker.acknowledge(4)
    assert writes == [[0], [1], [2], [3]]


def test_expired_write_completes_once_and_does_not_hold_up_later_ones(broker: Broker) -> None:
    expired = broker.append(acks=-1)
    broker.advance(310)
    later = broker.append(acks=-1)
    broker.advance()
    broker.acknowledge(2)
    last = broker.append(acks=-1)
    broker.advance(310)
    broker.assign(epoch=1)
    assert (expired, later, last) == (["REQUEST_TIMED_OUT"], [1], ["REQUEST_TIMED_OUT"])


def test_failing_callback_does_not_hold_up_other_writes(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    def fail(result: object) -> None:
        raise RuntimeError

    broker.replica.append(batch("x"), 1, 0, fail)
    broker.fill("y")
    assert "the callback of a completed append failed" in caplog.text


def test_only_a_new_leader_epoch_fails_the_waiting_writes(broker: Broker) -> None:
    writes = [broker.append(), broker.append(acks=-1)]
    broker.assign()
    assert writes == [[], []]
    broker.assign(epoch=1)
    assert writes == [["NOT_LEADER_OR_FOLLOWER"]] * 2


def test_follower_appends_no_write(broker: Broker) -> None:
    broker.assign(leader=2, epoch=1)
    results: list[LogAppendInfo | KafkaError] = []
    broker.replica.append(batch("x"), 0, 0, results.append)
    assert [each.code for each in results if isinstance(each, KafkaError)] == [ErrorCode.NOT_LEADER_OR_FOLLOWER]
    assert (broker.log.end_offset, broker.replica.traffic.failed_produces) == (0, 0)


def test_retry_waits_for_the_same_stage_as_the_first_attempt(broker: Broker) -> None:
    first, early = broker.append(idempotent("x")), broker.append(idempotent("x"))
    assert early == []
    broker.advance(50)
    stored, committed = broker.append(idempotent("x")), broker.append(idempotent("x"), acks=-1)
    broker.advance()
    assert (first, early, stored, committed) == ([0], [0], [0], [])
    broker.acknowledge(1)
    late = broker.append(idempotent("x"), acks=-1)
    broker.advance()
    assert (committed, late) == ([0], [0])
    broker.assign(epoch=1)
    broker.advance()
    assert (stored, late, broker.log.end_offset) == ([0], [0], 1)


@pytest.mark.parametrize("validated", [False, True])
def test_other_records_with_a_used_sequence_number_are_not_acknowledged(broker: Broker, validated: bool) -> None:
    broker.until(broker.append(idempotent("x")).__len__)
    data, results = idempotent("y"), list[LogAppendInfo | KafkaError]()
    sent = ClientBatch(data, broker.log.settings, "t-0", broker.env.wall_ms()) if validated else data
    broker.replica.append(sent, 1, 0, results.append)
    broker.advance()
    assert [each.code for each in results if isinstance(each, KafkaError)] == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]


def test_counters_omit_duplicates_and_count_unexpected_failures(broker: Broker) -> None:
    broker.append(idempotent("x"))
    broker.append(idempotent("x"))
    assert broker.append(idempotent("gap", 5)) == ["OUT_OF_ORDER_SEQUENCE_NUMBER"]
    traffic = broker.replica.traffic
    assert (traffic.produces, traffic.failed_produces, traffic.messages_in) == (3, 1, 1)
    assert traffic.bytes_in == len(idempotent("x"))


def test_followers_learn_of_stored_records_and_consumers_only_of_committed_ones(broker: Broker) -> None:
    consumer, follower = Waiter(), Waiter()
    broker.replica.consumers[consumer] = broker.replica.followers[follower] = None
    broker.fill("a")
    assert (consumer.take(), follower.take()) == (set(), {"wake"})
    broker.acknowledge(1)
    assert (consumer.take(), follower.take()) == ({"wake"}, {"committed"})
    broker.assign()
    assert (consumer.take(), follower.take()) == (set(), {"changed"})
    broker.delete_topic()
    assert (consumer.take(), follower.take()) == ({"wake"}, {"changed"})


def test_consumer_of_a_follower_learns_of_a_new_high_watermark(broker: Broker) -> None:
    broker.assign(leader=2, epoch=1)
    broker.advance()
    broker.respond(row(stored_batch(0, "a")), wait_ms=50)
    consumer = Waiter()
    broker.replica.consumers[consumer] = None
    for response, high_watermark in ((row(high_watermark=1), 1), (row(diverging=(0, 0)), 0)):
        broker.respond(response, wait_ms=0)
        assert (consumer.take(), broker.log.high_watermark) == ({"wake"}, high_watermark)
        broker.advance()


def test_smaller_isr_in_the_metadata_commits_a_write_at_once(broker: Broker) -> None:
    write = broker.append(acks=-1)
    broker.advance(50)
    broker.register(2, 20, fenced=True)
    broker.assign(isr=(1,))
    assert write == [0]


def test_deletion_waits_until_each_live_replica_has_deleted(broker: Broker) -> None:
    broker.fill("a", "b")
    broker.acknowledge(2)
    follower = Waiter()
    broker.replica.followers[follower] = None
    broker.log.delete_before(2)
    deletions = [Deletion(offset) for offset in (2, 1, 0)]
    for deletion in deletions:
        broker.replica.await_deletion(deletion)
    assert ([each.outcomes for each in deletions], follower.take()) == ([[], [], [0]], {"wake"})
    broker.acknowledge(2, log_start=1)
    assert [each.outcomes for each in deletions] == [[], [1], [0]]
    deletions[0].completed = True
    broker.acknowledge(2, log_start=1)
    assert broker.replica.deletions == [], "a deletion that has timed out is dropped"


def test_leader_that_compared_logs_announces_when_it_serves(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    broker.fill("a")
    assert "may have lost records" not in caplog.text
    broker.log.report_incomplete("a test says so")
    broker.assign(epoch=1, isr=(1,), replicas=(1, 2))
    broker.advance(250)
    assert (broker.recoveries, "may have lost records" in caplog.text) == ([], True)
    broker.assign(epoch=1, isr=(1,), replicas=(1,))
    broker.advance(110)
    assert len(broker.recoveries) == 1


def test_batches_of_an_epoch_that_the_cluster_has_not_reached_are_damage(broker: Broker) -> None:
    broker.assign(epoch=5)
    broker.fill("a")
    broker.stop()
    broker.assign(leader=2, epoch=3, publish=False)
    broker.start()
    assert broker.log.damaged


def test_removed_replica_proposes_nothing(broker: Broker) -> None:
    broker.fill("a")
    replica = broker.replica
    broker.delete_topic()
    broker.advance(2 * LAG_MS)
    replica.tick()
    broker.advance()
    assert broker.requests[Api.ALTER_PARTITION] == []


def test_move_holds_the_writes_of_clients_but_fails_the_brokers_own(broker: Broker) -> None:
    """A coordinator reloads its state after such an error."""
    old = broker.replica
    held = [broker.append(), broker.append(acks=-1)]
    own = [broker.append(client=False), broker.append(acks=-1, client=False)]
    broker.replicas.detach(old)
    own.append(broker.append(client=False))
    held.append(broker.append())
    broker.advance(50)
    assert (held, own) == ([[]] * 3, [["NOT_LEADER_OR_FOLLOWER"]] * 2 + [["UNKNOWN_TOPIC_OR_PARTITION"]])
    old.partition.on_fetch(broker.env.now(), 2, 20, 4, -1, -1, 0)
    old.drain()
    broker.replicas.attach("t", 0)
    assert (held, old.current(), len(broker.recoveries)) == ([[0], [1], []], broker.replica, 1)
    broker.advance(50)
    assert (held, [len(each) for each in own]) == ([[0], [1], [4]], [1] * 3)


def test_write_to_the_only_replica_is_committed_when_it_is_stored(broker: Broker) -> None:
    broker.assign(isr=(1,), replicas=(1,))
    write = broker.append(acks=-1)
    broker.advance(50)
    assert write == [0]


def test_retry_that_times_out_gets_the_error(broker: Broker) -> None:
    writes = [broker.append(idempotent("x"), acks=-1) for _ in range(2)]
    broker.advance(310)
    assert writes == [["REQUEST_TIMED_OUT"]] * 2


def test_failed_write_does_not_hold_up_those_of_a_later_epoch(broker: Broker) -> None:
    broker.fill("a", "b")
    broker.append("c")
    broker.assign(leader=2, epoch=1)
    broker.log.truncate_fully(0)
    broker.assign(epoch=2)
    broker.fill("d")
    assert broker.stored() == ["d"]


@pytest.mark.parametrize("epoch", [0, 1])
def test_new_leader_epoch_cancels_a_truncation(broker: Broker, epoch: int) -> None:
    broker.fill("a", "b")
    broker.assign(leader=2, epoch=1)
    broker.stop()
    broker.start()
    broker.log.truncate(1)
    assert broker.log.truncating
    broker.assign(leader=2, epoch=1 + epoch)
    broker.advance(100)
    assert broker.log.end_offset == 1 + epoch


def test_deletion_fails_with_its_leader_epoch(broker: Broker) -> None:
    deletion = Deletion(1)
    broker.replica.await_deletion(deletion)
    broker.assign(leader=2, epoch=1)
    assert deletion.outcomes == ["NOT_LEADER_OR_FOLLOWER"]
