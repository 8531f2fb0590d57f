"""How a broker's replicas follow the metadata, and how their ISR changes reach the controller."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.replication.broker_bench import LAG_MS, Broker
from tests.servers.unit.kafka.replication.partition_bench import error_code

from quorate.servers.kafka.log.file_names import METADATA_POSITION
from quorate.servers.kafka.metadata.image import BROKER, GROUP, TOPIC
from quorate.servers.kafka.metadata.partition_state import DAMAGED
from quorate.servers.kafka.metadata.position import unpack_position_file
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication import replica_manager


def leading(*records: str, partitions: int = 1, directories: int = 1) -> Broker:
    broker = Broker(directories)
    for number in range(partitions):
        broker.assign(number=number)
    broker.fill(*records)
    return broker


# ---- lookups


def test_lookup_says_why_a_replica_is_not_served() -> None:
    broker = Broker(2)
    broker.assign(leader=2)
    broker.assign(leader=2, isr=(2,), replicas=(2,), number=1)
    broker.assign(number=2, directory=b"2" * 16)
    broker.fail(1)
    broker.replicas.drop_offline()
    replicas = broker.replicas
    assert [error_code(replicas.get, "t", number) for number in range(4)] == [
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert list(replicas.all) == [("t", 0)]
    assert error_code(replicas.any, "t", 1) == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_detached_replica_is_found_only_for_appends() -> None:
    broker = leading()
    replica = broker.replica
    broker.replicas.detach(replica)
    assert broker.replicas.get("t", 0, suspended=True) is replica
    broker.assign()
    assert error_code(broker.replicas.get, "t", 0) == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_failed_directory_fails_its_waiting_writes_and_keeps_its_files() -> None:
    broker = leading("a")
    write = broker.append(acks=-1)
    broker.fail(0)
    broker.replicas.drop_offline()
    broker.assign()
    broker.advance()
    assert (write, broker.folders(), broker.replicas.all) == (["KAFKA_STORAGE_ERROR"], ["t-0"], {})


# ---- metadata changes


@pytest.mark.parametrize("registered_before", [False, True])
def test_no_replica_is_served_before_this_process_is_registered(registered_before: bool) -> None:
    broker = leading("a")
    broker.stop()
    if registered_before:
        broker.register(1, 9)
    else:
        del broker.image.brokers[1]
    broker.start()
    settled: list[bool] = []
    broker.replicas.when_settled(lambda: settled.append(True))
    broker.assign()
    assert (broker.replicas.all, settled) == ({}, [])
    broker.register(1, 10)
    broker.publish()
    assert broker.replicas.get("t", 0).log.end_offset == 1
    broker.until(lambda: settled)


def test_replaced_process_steps_down_but_deletes_no_log() -> None:
    broker = leading("a", partitions=2)
    broker.register(1, 11)
    broker.assign(leader=2, epoch=1, isr=(2,), replicas=(2,))
    broker.assign(leader=2, epoch=1, number=1)
    broker.advance()
    assert broker.folders() == ["t-0-stray", "t-1"]
    assert not broker.replicas.any("t", 1).partition.leading


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize("change", ["deleted", "created again", "reassigned"])
def test_removed_replica_fails_its_writes_and_loses_its_log(change: str, snapshot: bool) -> None:
    broker = leading("a")
    replica, write = broker.replica, broker.append(acks=-1)
    if change == "reassigned":
        broker.assign(leader=2, epoch=1, isr=(2,), replicas=(2,), publish=False)
    else:
        broker.delete_topic(publish=False)
    if change == "created again":
        broker.assign(publish=False)
    broker.publish(snapshot)
    assert (write, replica.gone) == (["UNKNOWN_TOPIC_OR_PARTITION"], True)
    assert [each.log.end_offset for each in broker.replicas.all.values()] == [0] * (change == "created again")
    assert ("t" in broker.replicas.traffic.topics) == (change != "deleted")
    broker.advance(50)
    assert broker.folders() == ["t-0"] * (change == "created again") + ["t-0-delete"]


def test_topic_that_is_created_again_with_fewer_partitions_loses_the_others() -> None:
    broker = leading(partitions=2)
    broker.delete_topic(publish=False)
    broker.assign()
    assert list(broker.replicas.all) == [("t", 0)]


@pytest.mark.parametrize("seen", [False, True])
def test_unserved_log_is_deleted_only_if_this_process_saw_the_deletion(seen: bool) -> None:
    broker = leading("a")
    broker.stop()
    broker.register(1, 9)
    broker.start()
    broker.delete_topic(publish=False)
    broker.publish(snapshot=not seen)
    broker.register(1, 10)
    broker.publish()
    broker.advance(50)
    assert broker.folders() == ["t-0-delete" if seen else "t-0-stray"]
    assert (broker.replicas.log_dirs.deleted_topics, broker.directories[0].missing) == (set(), {})


def test_loss_of_a_log_is_forgotten_with_its_topic() -> None:
    broker = leading("a")
    broker.stop()
    broker.files[0].discard("t-0")
    broker.delete_topic(publish=False)
    broker.start(publish=False)
    assert list(broker.directories[0].missing) == [("t", 0)]
    broker.publish(snapshot=True)
    assert broker.directories[0].missing == {}


@pytest.mark.parametrize(
    ("resource", "applies"),
    [((TOPIC, "t"), True), ((BROKER, ""), True), ((TOPIC, "gone"), False), ((GROUP, "t"), False)],
)
def test_changed_settings_reach_the_log_and_the_core(resource: tuple[int, str], applies: bool) -> None:
    broker = leading()
    broker.min_isr, broker.configs = 3, {"file.delete.delay.ms": 7}
    broker.delta.configs.add(resource)
    broker.publish()
    assert (broker.log.settings.file_delete_delay_ms == 7) == applies
    assert broker.append(acks=-1) == ["NOT_ENOUGH_REPLICAS"] * applies


def test_unfenced_follower_joins_the_isr_without_another_fetch() -> None:
    broker = leading()
    broker.register(3, 30, fenced=True)
    broker.publish()
    broker.acknowledge(0, follower=3)
    broker.register(3, 30)
    broker.publish()
    broker.advance()
    assert [isr(each) for each in proposed(broker)] == [{1: 10, 2: -1, 3: 30}]


def test_large_change_takes_several_turns_but_a_lookup_never_sees_old_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_manager, "_UPDATES_PER_TURN", 2)
    broker = leading(partitions=8)
    for number in range(8):
        broker.assign(leader=2, epoch=1, number=number, publish=False)
    broker.publish()
    settled: list[int] = []

    def still_leading() -> int:
        return sum(each.partition.leading for each in broker.replicas.all.values())

    broker.replicas.when_settled(lambda: settled.append(still_leading()))
    assert still_leading() == 6
    assert error_code(broker.replicas.get, "t", 7) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    broker.until(lambda: settled)
    assert settled == [0]


def test_large_deletion_deletes_the_logs_of_its_later_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_manager, "_UPDATES_PER_TURN", 1)
    broker = leading(partitions=2)
    broker.stop()
    broker.start(publish=False)
    broker.delete_topic()
    broker.advance(50)
    assert broker.folders() == ["t-0-delete", "t-1-delete"]


def test_position_in_the_metadata_is_durable_before_a_write_of_its_leader_epoch() -> None:
    broker = leading("a")
    broker.assign(epoch=1)
    broker.fill("b")
    assert unpack_position_file(broker.files[0].durable().read(METADATA_POSITION)) == broker.position


def test_stopped_manager_fails_its_writes_and_changes_nothing_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_manager, "_UPDATES_PER_TURN", 1)
    broker = leading()
    write, settled = broker.append(acks=-1), list[bool]()
    broker.assign(number=1, publish=False)
    broker.assign(number=2)
    broker.replicas.stop()
    broker.assign(number=3)
    broker.advance(2 * LAG_MS)
    broker.replica.tick()
    broker.advance()
    assert (write, len(broker.replicas.all), proposed(broker)) == (["NOT_LEADER_OR_FOLLOWER"], 2, [])
    broker = leading()
    broker.replicas.stop()
    broker.replicas.when_settled(lambda: settled.append(True))
    assert settled == []


@pytest.mark.parametrize(
    ("interfere", "folders"),
    [
        (lambda broker: None, ["t-0", "t-0-stray"]),
        (lambda broker: broker.replicas.stop(), ["t-0"]),
        (lambda broker: broker.fail(0), ["t-0"]),
        (lambda broker: broker.replicas.detach(broker.replica), ["t-0"]),
        (lambda broker: broker.log.accept_loss(), ["t-0"]),
    ],
    ids=["none", "stopped", "offline", "detached", "accepted"],
)
def test_log_is_set_aside_only_while_it_is_served_and_rejoined(
    interfere: Callable[[Broker], None], folders: list[str]
) -> None:
    broker = leading("a")
    broker.assign(leader=2, epoch=1)
    old = broker.replica
    old.log.health.rejoined = True
    old.set_aside()
    interfere(broker)
    broker.advance(50)
    assert broker.folders() == folders
    assert broker.replicas.all.get(("t", 0), old).log.end_offset == 2 - len(folders)


# ---- the last step of a move


@pytest.mark.parametrize(
    ("change", "served"),
    [
        (lambda broker: broker.assign(epoch=1), True),
        (lambda broker: broker.assign(leader=2, epoch=1), True),
        (lambda broker: broker.assign(leader=2, epoch=1, isr=(2,), replicas=(2,)), False),
        (lambda broker: broker.delete_topic(), False),
    ],
    ids=["new epoch", "new leader", "reassigned", "deleted"],
)
def test_held_writes_fail_if_their_leader_epoch_has_ended(change: Callable[[Broker], None], served: bool) -> None:
    broker = leading()
    writes = [broker.append(), broker.append(acks=-1)]
    broker.replicas.detach(broker.replica)
    writes.append(broker.append())
    change(broker)
    broker.replicas.attach("t", 0)
    assert writes == [["NOT_LEADER_OR_FOLLOWER"]] * 3
    assert (len(broker.replicas.all), len(broker.directories[0].logs)) == (served, served)


def test_topic_that_replaces_a_detached_one_inherits_nothing() -> None:
    broker = leading("a")
    broker.assign(epoch=5)
    old = broker.replica
    broker.replicas.detach(old)
    broker.delete_topic()
    broker.assign()
    broker.replicas.attach("t", 0)
    broker.advance(50)
    assert (old.current(), broker.replica.partition.leader_epoch) == (old, 0)
    assert broker.folders() == ["t-0", "t-0-delete"]


# ---- AlterPartition


def proposed(broker: Broker) -> list[Message]:
    """Return the rows of all AlterPartition requests so far."""
    requests = broker.requests[Api.ALTER_PARTITION]
    return [row for each in requests for topic in each.message["topics"] for row in topic["partitions"]]


def isr(row: Message) -> dict[int, int]:
    return {each["broker_id"]: each["broker_epoch"] for each in row["new_isr_with_epochs"]}


def response(broker: Broker, *members: int, error: int = 0) -> Message:
    row = {"partition_index": 0, "error_code": error, "leader_id": 1, "leader_epoch": 0, "partition_epoch": 1}
    rows = [{**row, "isr": members, "leader_recovery_state": 0}]
    return {"error_code": 0, "topics": [{"topic_id": broker.log.topic_id, "partitions": rows}]}


def counts(broker: Broker) -> tuple[int, int, int]:
    return broker.replicas.isr_shrinks, broker.replicas.isr_expands, broker.replicas.isr_failures


def test_write_is_committed_as_soon_as_the_controller_has_removed_the_lagging_follower() -> None:
    broker = leading("a")
    broker.until(lambda: proposed(broker))
    write = broker.append(acks=-1)
    broker.advance()
    assert ([(isr(each), each["leader_recovery_state"]) for each in proposed(broker)], write) == ([({1: 10}, 0)], [])
    broker.requests[Api.ALTER_PARTITION][0].respond(response(broker, 1))
    assert (write, counts(broker)) == ([1], (1, 0, 0))


def test_expansion_names_the_epoch_of_each_broker() -> None:
    broker = leading()
    for follower in (2, 3):
        broker.acknowledge(0, follower)
    broker.advance()
    (request,) = broker.requests[Api.ALTER_PARTITION]
    assert (request.message["broker_epoch"], isr(*proposed(broker))) == (10, {1: 10, 2: 20, 3: 30})
    request.respond(response(broker, 1, 2, 3))
    broker.advance()
    assert (counts(broker), len(broker.requests[Api.ALTER_PARTITION])) == ((0, 1, 0), 1)


@pytest.mark.parametrize(
    ("failure", "repeated"),
    [
        (lambda broker: KafkaError(ErrorCode.REQUEST_TIMED_OUT), True),
        (lambda broker: KafkaError(ErrorCode.INVALID_REQUEST), False),
        (lambda broker: {"error_code": ErrorCode.INVALID_REQUEST, "topics": []}, False),
        (lambda broker: {"error_code": 0, "topics": []}, True),
        (lambda broker: response(broker, 1, error=ErrorCode.FENCED_LEADER_EPOCH), False),
    ],
    ids=["timeout", "not sent", "refused", "no row", "fenced"],
)
def test_failed_shrink_commits_nothing_and_is_repeated_only_if_its_outcome_is_unknown(
    failure: Callable[[Broker], Message | KafkaError], repeated: bool
) -> None:
    broker = leading("a")
    broker.until(lambda: proposed(broker))
    broker.requests[Api.ALTER_PARTITION][0].respond(failure(broker))
    broker.advance(LAG_MS)
    assert (broker.log.high_watermark, counts(broker), len(proposed(broker))) == (0, (0, 0, 1), 1 + repeated)


def test_proposals_of_one_turn_share_requests_that_follow_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_manager, "_PROPOSALS_PER_REQUEST", 2)
    broker = leading(partitions=3)
    for number in range(3):
        broker.acknowledge(0, follower=3, number=number)
    for expected in ([0, 1], [0, 1, 2]):
        broker.advance()
        assert [each["partition_index"] for each in proposed(broker)] == expected
        broker.requests[Api.ALTER_PARTITION][-1].respond(KafkaError(ErrorCode.REQUEST_TIMED_OUT))


def test_damaged_follower_reports_itself_until_the_controller_responds() -> None:
    broker = leading("a")
    broker.assign(leader=2, epoch=1)
    broker.damage(broker.log)
    for attempts in (1, 2, 3):
        broker.advance(110)
        assert [each["leader_recovery_state"] for each in proposed(broker)] == [DAMAGED] * attempts
        broker.requests[Api.ALTER_PARTITION][-1].respond(KafkaError(ErrorCode.REQUEST_TIMED_OUT))


def test_snapshot_creates_the_replicas_that_it_assigns() -> None:
    broker = Broker()
    broker.assign(publish=False)
    broker.publish(snapshot=True)
    assert list(broker.replicas.all) == [("t", 0)]
