"""Tests that a producer id is issued once, and that a batch counts as a retry only if the log has its records."""

import pytest
from tests.servers.unit.kafka.client_requests import allocate_producer_ids, create, produce
from tests.servers.unit.kafka.cluster_operations import read_records, rejoin_broker, restart, start_cluster
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.quorum import member

OLD = [f"old{number}" for number in range(7)]
REJECTED = (ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)


def send(nodes: Nodes, sequence: int, value: str, timestamp: int = 1000, codec: int = 0) -> tuple[int, int]:
    """Produce one record as producer 7, and return the error code and the offset."""
    found = [Record(b"key", value.encode(), timestamp)]
    data = build(found, attributes=codec, producer_id=7, producer_epoch=0, base_sequence=sequence)
    row = produce(Client(nodes, 1), "t", bytes(data))
    return row["error_code"], row["base_offset"]


def filled(restarted: bool, configs: dict[str, str] | None = None, **settings: bool) -> Nodes:
    nodes = start_cluster(1, **settings)
    rows = [{"name": name, "value": value} for name, value in {"retention.ms": "-1", **(configs or {})}.items()]
    create(Client(nodes, 1), "t", configs=rows)
    for sequence, value in enumerate(OLD):
        assert send(nodes, sequence, value) == (0, sequence)
    if restarted:
        nodes.stop(1)
        restart(nodes, 1)
    return nodes


@pytest.mark.parametrize("restarted", [False, True])
def test_other_records_with_used_sequence_numbers_are_rejected(restarted: bool) -> None:
    nodes = filled(restarted)
    assert [send(nodes, sequence, "new") for sequence in range(len(OLD))] == [REJECTED] * len(OLD)
    assert read_records(nodes) == OLD


@pytest.mark.setting("quorate.safeguards")
def test_sequence_numbers_alone_can_identify_a_retry_as_in_kafka() -> None:
    nodes = filled(False, quorate_safeguards=False)
    assert [send(nodes, sequence, "new") for sequence in (1, 2, 6)] == [REJECTED, (0, 2), (0, 6)]
    assert read_records(nodes) == OLD


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("configs", [{}, {"compression.type": "gzip", "message.timestamp.type": "LogAppendTime"}])
def test_retry_is_recognized_however_it_is_encoded(restarted: bool, configs: dict[str, str]) -> None:
    """KafkaJS encodes a retry again, with the current time."""
    nodes = filled(restarted, configs)
    for sequence in range(2, len(OLD)):
        assert send(nodes, sequence, OLD[sequence]) == (0, sequence)
        assert send(nodes, sequence, OLD[sequence], timestamp=2000, codec=1) == (0, sequence)
    assert read_records(nodes) == OLD


@pytest.mark.parametrize("removal", ["retention", "compaction"])
def test_retry_of_a_removed_batch_needs_its_timestamp(removal: str) -> None:
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.ms": "1"}
    nodes = filled(False, compacted if removal == "compaction" else {"retention.ms": "5000"})
    assert send(nodes, 7, "last", timestamp=2000) == (0, 7)
    nodes.advance(10)
    assert send(nodes, 5, OLD[5]) == (0, 5)
    assert send(nodes, 5, OLD[5], timestamp=2000) == REJECTED


def test_retry_of_a_damaged_batch_is_not_acknowledged() -> None:
    nodes = filled(restarted=True)
    data = nodes.files(1).files[f"t-0/{0:020d}.log"].data
    data[data.index(OLD[5].encode())] ^= 1
    assert send(nodes, 5, OLD[5]) == (ErrorCode.KAFKA_STORAGE_ERROR, -1)


def test_ids_are_not_issued_again_after_the_metadata_is_lost() -> None:
    nodes = start_cluster(3)

    def new_ids() -> set[int]:
        for node in (1, 2, 3):
            allocate_producer_ids(Client(nodes, node))
        message = {"transactional_id": None, "transaction_timeout_ms": 1000}
        return {Client(nodes, node).request(Api.INIT_PRODUCER_ID, 4, **message)["producer_id"] for node in (1, 2, 3)}

    before = new_ids()
    for node in (1, 2, 3):
        nodes.stop(node)
    for node in (1, 2, 3):
        nodes.files(node, f"data/{member.FOLDER}").wipe()
        rejoin_broker(nodes, node)
    restart(nodes, 1, 2, 3)
    assert len(before | new_ids()) == 6
