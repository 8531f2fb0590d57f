"""A test cluster responds as Apache Kafka does wherever a production broker has a safeguard.

Each scenario is a row of ../safeguards.md. It runs on all three, and only the last may differ.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from tests.support.clusters import running_cluster
from tests.support.kafka import APACHE, Cluster
from tests.support.kafka_wire import Fields, Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.raw_batches import framed, record
from tests.support.recordings import Original, Recording

from quorate.common.address import split_host_port
from quorate.servers.kafka.protocol import Api, ErrorCode
from quorate.servers.kafka.protocol.batches import HEADER_SIZE, TRANSACTIONAL, Record, build
from quorate.servers.kafka.protocol.messages import decode_response, encode_request
from quorate.testing import Kafka

SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.min.isr": "1",
    "group.consumer.assignment.interval.ms": "0",
    "offsets.retention.minutes": "1",
    "offsets.retention.check.interval.ms": "500",
    "log.retention.ms": "-1",
}
LONG_AGO_MS = 1000


class Broker:
    """A single broker of either kind."""

    def __init__(self, address: str, restart: Callable[[], None]) -> None:
        self._address = split_host_port(address)
        self.restart = restart

    def request(self, api: str, version: int, **fields: Any) -> Fields:
        with Wire(*self._address) as wire:
            if api != "ConsumerGroupHeartbeat":  # kafka-python lacks this one.
                return wire.request(api, version, **fields)
            wire.send_frame(encode_request(Api.CONSUMER_GROUP_HEARTBEAT, version, 1, "wire", fields)[4:])
            return decode_response(Api.CONSUMER_GROUP_HEARTBEAT, version, wire.frame())[1]

    def retried(self, api: str, version: int, **fields: Any) -> Fields:
        """Repeat a request until it succeeds, because coordinators start on demand."""
        response: Fields = {}

        def succeeded() -> bool:
            response.update(self.request(api, version, **fields))
            return not response["error_code"]

        wait_until(succeeded, TIMEOUT_S, f"{api} succeeds")
        return response

    def create(self, topic: str, partitions: int = 1) -> None:
        rows = [{"name": topic, "num_partitions": partitions, "replication_factor": 1}]
        assert self.request("CreateTopics", 4, topics=rows, timeout_ms=60_000)["topics"][0]["error_code"] == 0
        self.wait_for_offset(topic, 0)

    def wait_for_offset(self, topic: str, end: int) -> None:
        def reached() -> bool:
            rows = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
            (found,) = self.request("ListOffsets", 1, replica_id=-1, topics=rows)["topics"]
            return bool(found["partitions"][0]["offset"] == end)

        wait_until(reached, TIMEOUT_S, f"{topic} ends at offset {end}")

    def produce(self, topic: str, data: bytes, transactional_id: str | None = None) -> int | str:
        """Return the batch's offset, or the name of its error."""
        rows = [{"name": topic, "partition_data": [{"index": 0, "records": data}]}]
        fields = {"transactional_id": transactional_id, "acks": -1, "timeout_ms": 60_000, "topic_data": rows}
        (row,) = self.request("Produce", 7, **fields)["responses"][0]["partition_responses"]
        return ErrorCode(row["error_code"]).name if row["error_code"] else int(row["base_offset"])


def batch(sequence: int, value: bytes = b"v", time_ms: int = 0, producer_id: int = 7, attributes: int = 0) -> bytes:
    content = [Record(b"key", value, time_ms or int(time.time() * 1000))]
    return bytes(
        build(content, attributes=attributes, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
    )


def second_batch_arrives_first(broker: Broker) -> object:
    """KAFKA-15591."""
    broker.create("overtaken")
    return [broker.produce("overtaken", batch(sequence)) for sequence in (1, 0)]


def other_records_reuse_a_sequence_number(broker: Broker) -> object:
    broker.create("reused")
    return [broker.produce("reused", batch(0, value)) for value in (b"first", b"second")]


def older_batch_is_retried_after_a_restart(broker: Broker) -> object:
    broker.create("retried")
    assert [broker.produce("retried", batch(sequence)) for sequence in (0, 1)] == [0, 1]
    broker.restart()
    broker.wait_for_offset("retried", 2)
    return [broker.produce("retried", batch(sequence)) for sequence in (0, 1)]


def batch_with_an_old_timestamp_is_retried_after_a_restart(broker: Broker) -> object:
    broker.create("old")
    assert broker.produce("old", batch(0, time_ms=LONG_AGO_MS)) == 0
    broker.restart()
    broker.wait_for_offset("old", 1)
    return broker.produce("old", batch(0, time_ms=LONG_AGO_MS))


def producer_is_known_only_by_a_marker(broker: Broker) -> object:
    broker.create("marked")
    broker.retried("FindCoordinator", 2, key="x", key_type=1)
    producer = broker.retried("InitProducerId", 1, transactional_id="x", transaction_timeout_ms=60_000)["producer_id"]
    identity = {"transactional_id": "x", "producer_id": producer, "producer_epoch": 0}

    def added() -> bool:
        fields = {**identity, "topics": [{"name": "marked", "partitions": [0]}]}
        response = broker.request("AddPartitionsToTxn", 1, **{f"v3_and_below_{key}": fields[key] for key in fields})
        return not response["results_by_topic_v3_and_below"][0]["results_by_partition"][0]["partition_error_code"]

    assert added()
    broker.retried("EndTxn", 1, committed=True, **identity)
    wait_until(added, TIMEOUT_S, "the next transaction begins")
    sent = [batch(sequence, producer_id=producer, attributes=TRANSACTIONAL) for sequence in (3, 3, 0)]
    return [broker.produce("marked", data, "x") for data in sent]


def offset_deltas_are_wrong(broker: Broker) -> object:
    broker.create("deltas")
    assert broker.produce("deltas", bytes(framed(record(0) + record(0), 2, LONG_AGO_MS))) == 0
    rows = [{"topic": "deltas", "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]}]
    data = broker.request("Fetch", 4, replica_id=-1, topics=rows)["responses"][0]["partitions"][0]["records"]
    return bytes(data[HEADER_SIZE:])


def join(broker: Broker, group: str, member: str) -> Fields:
    """Join a group of the consumer protocol, and subscribe to the topic of the same name."""
    broker.retried("FindCoordinator", 2, key=group, key_type=0)
    fields = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": [group], "topic_partitions": []}
    return broker.retried("ConsumerGroupHeartbeat", 1, group_id=group, member_id=member, member_epoch=0, **fields)


def member_must_revoke_twice(broker: Broker) -> object:
    broker.create("revoked", 3)
    responses = [join(broker, "revoked", "a")]
    for other in "bc":
        join(broker, "revoked", other)
        state = {"member_epoch": responses[-1]["member_epoch"], **responses[-1]["assignment"]}
        responses.append(broker.request("ConsumerGroupHeartbeat", 1, group_id="revoked", member_id="a", **state))
    return [(each["member_epoch"], len(each["assignment"]["topic_partitions"][0]["partitions"])) for each in responses]


def offsets_of_empty_groups_expire(broker: Broker) -> object:
    """Return the offsets that outlive a reference offset, which is committed between two events of each group."""

    def commit(group: str, **member: Any) -> None:
        rows = [{"name": "left", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        (topic,) = broker.request("OffsetCommit", 9, group_id=group, topics=rows, **member)["topics"]
        assert topic["partitions"][0]["error_code"] == 0

    def has_offset(group: str) -> bool:
        return bool(broker.request("OffsetFetch", 5, group_id=group, topics=None)["topics"])

    broker.create("left")
    commit("left", member_id="a", generation_id_or_member_epoch=join(broker, "left", "a")["member_epoch"])
    protocol = {"protocol_type": "other", "protocols": [{"name": "any", "metadata": b""}]}
    joined = broker.retried(
        "JoinGroup", 2, group_id="classic", session_timeout_ms=30_000, rebalance_timeout_ms=30_000, **protocol
    )
    member = {"member_id": joined["member_id"]}
    broker.retried("SyncGroup", 1, group_id="classic", generation_id=joined["generation_id"], **member)
    commit("classic", generation_id_or_member_epoch=joined["generation_id"], **member)
    broker.retried("LeaveGroup", 1, group_id="classic", **member)
    time.sleep(5)  # The events must fall into different expiry checks.
    commit("reference")
    time.sleep(20)
    broker.retried("ConsumerGroupHeartbeat", 1, group_id="left", member_id="a", member_epoch=-1)
    commit("classic")
    wait_until(lambda: not has_offset("reference"), 60 + TIMEOUT_S, "the reference offset expires")
    return [group for group in ("left", "classic") if has_offset(group)]


@contextmanager
def apache_broker(folder: Path) -> Iterator[Broker]:
    with Cluster(APACHE, folder, 1, SETTINGS | {"group.consumer.assignor.offload.enable": "false"}) as cluster:

        def restart() -> None:
            cluster.nodes[0].stop()
            cluster.start()
            cluster.serving()

        yield Broker(cluster.bootstrap, restart)


def our_broker(settings: dict[str, str]) -> Iterator[Broker]:
    with running_cluster(kafka=Kafka(config=SETTINGS | settings)) as cluster:
        (member,) = cluster.kafka.members

        def restart() -> None:
            member.stop()
            cluster.heal()

        yield Broker(member.address, restart)


@pytest.fixture(scope="module")
def apache(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Broker]]:
    with Original(recording, lambda: apache_broker(tmp_path_factory.mktemp("apache"))) as original:
        yield original


@pytest.fixture(scope="module")
def unguarded() -> Iterator[Broker]:
    yield from our_broker({})


@pytest.fixture(scope="module")
def guarded() -> Iterator[Broker]:
    yield from our_broker({"quorate.safeguards": "true"})


@pytest.mark.parametrize(
    "scenario",
    [
        second_batch_arrives_first,
        other_records_reuse_a_sequence_number,
        producer_is_known_only_by_a_marker,
        offset_deltas_are_wrong,
        member_must_revoke_twice,
        older_batch_is_retried_after_a_restart,
        batch_with_an_old_timestamp_is_retried_after_a_restart,
        pytest.param(offsets_of_empty_groups_expire, marks=pytest.mark.soak),
    ],
)
def test_test_cluster_responds_as_apache(
    scenario: Callable[[Broker], object], apache: Original[Broker], unguarded: Broker, guarded: Broker
) -> None:
    expected = apache.responses(scenario)
    assert scenario(unguarded) == expected
    assert scenario(guarded) != expected


@pytest.mark.parametrize(("in_flight", "stored"), [(5, [b"second"]), (1, [b"first", b"second"])])
def test_librdkafka_loses_a_rejected_first_batch_as_on_apache(in_flight: int, stored: list[bytes]) -> None:
    """lab/upstream/librdkafka_reports_rejected_batch_as_delivered.sh shows the same on Apache Kafka."""
    with running_cluster(kafka=1) as cluster:
        kafka = cluster.kafka
        kafka.create_topic("t")
        errors: list[object] = []
        settings = {"enable.idempotence": True, "batch.num.messages": 1, "max.in.flight": in_flight}
        with kafka.faults.error("Produce", "NOT_LEADER_OR_FOLLOWER"):
            kafka[1].pause()  # Both batches are ready before the first is sent.
            producer = Producer({**kafka.confluent_config(), **settings})
            for value in (b"first", b"second"):
                producer.produce("t", value, on_delivery=lambda error, _: errors.append(error))
            kafka[1].resume()
            producer.flush(TIMEOUT_S)
        assert errors == [None, None]
        assert [each.value for each in kafka.records("t")] == stored
