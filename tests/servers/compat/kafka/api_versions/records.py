"""Cases for the APIs that write, read and locate records."""

import struct
from typing import Any

from tests.servers.compat.kafka.api_versions.session import NO_ID, TIMEOUT_MS, UNKNOWN_ID, Session, case
from tests.servers.compat.kafka.api_versions.transactions import Transaction
from tests.servers.compat.kafka.cases.harness import NOW, batch

from quorate.servers.kafka.protocol import Api, Message, decode_response


@case(Api.PRODUCE, 0, 2)
def produce_old_format(session: Session) -> None:
    """These versions are advertised for the sake of old librdkafka releases, but they close the connection."""
    port = session.ports.brokers[1]
    session.sent.add((Api.PRODUCE, session.version))
    session.wire(port).send_frame(struct.pack(">hhihhii", Api.PRODUCE, session.version, 1, -1, 1, 1000, 0))
    session.closed(port)


@case(Api.PRODUCE, 3, 13)
def produce(session: Session) -> None:
    def request(name: str, data: bytearray, index: int = 0, acks: int = -1) -> Message:
        topic_id = UNKNOWN_ID if name == "unknown" else session.id(name)
        topic = {"name": name, "topic_id": topic_id, "partition_data": [{"index": index, "records": bytes(data)}]}
        return {"acks": acks, "timeout_ms": TIMEOUT_MS, "topic_data": [topic]}

    name = session.create_topic(configs={"cleanup.policy": "compact", "max.message.bytes": "1000"})
    session.success(**request(name, batch(b"a", b"b")))
    session.wire(session.ports.brokers[1]).send_frame(
        session.frame(Api.PRODUCE, session.version, **request(name, batch(b"c"), acks=0))
    )
    session.success(**request(name, batch(b"d", codec=1), acks=1))
    session.outcome(**request(name, batch(b"e", codec=4)))
    session.failure(**request(name, batch(b"x", key=None)))
    session.failure(**request(name, batch(b"x" * 2000)))
    session.failure(**request(name, batch(b"x"), index=9))
    session.failure(**request("unknown", batch(b"x")))
    session.failure(**request("events", batch(b"x"), index=1))
    producer = session.call(Api.INIT_PRODUCER_ID, 4, transactional_id=None)["producer_id"]
    for epoch, sequence in ((1, 0), (1, 0), (1, 5), (0, 1)):
        session.outcome(**request(name, batch(b"f", producer=(producer, epoch, sequence))))
    # From version 12 on, the partition is added to the transaction implicitly.
    transaction = Transaction(session)
    send = session.success if session.version >= 12 else session.failure
    send(transactional_id=transaction.name, **request(name, transaction.batch(b"g")))
    transaction.describe()
    for version in (3, 5):
        # Only an abort of version 5 fences a late write.
        aborted = Transaction(session, f"-aborted-{version}").add(name, version)
        aborted.end(False, version)
        session.outcome(transactional_id=aborted.name, **request(name, aborted.batch(b"h")))


def _fetch(session: Session, name: str, offset: int, partition: int = 0, **fields: Any) -> Message:
    row = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20, **fields}
    topic_id = UNKNOWN_ID if name == "unknown" else session.id(name)
    return {"topics": [{"topic": name, "topic_id": topic_id, "partitions": [row]}]}


@case(Api.FETCH, 4, 17)
def fetch(session: Session) -> None:
    session.success(**_fetch(session, "events", 0))
    session.success(**_fetch(session, "events", 1, partition_max_bytes=1))
    session.success(**_fetch(session, "events", 4), max_wait_ms=1, min_bytes=1)
    session.failure(**_fetch(session, "events", 99))
    session.failure(**_fetch(session, "unknown", 0))
    session.failure(**_fetch(session, "events", 0, partition=9))
    session.outcome(**_fetch(session, "events", 0, partition=1))
    session.outcome(**_fetch(session, "events", 0, current_leader_epoch=9))
    session.outcome(**_fetch(session, "events", 99, last_fetched_epoch=0))
    if session.version >= 7:
        first = _fetch(session, "events", 4)
        session_id = session.success(**first, session_epoch=0)["session_id"]
        session.success(session_id=session_id, session_epoch=1)
        session.success(session_id=session_id, session_epoch=2, **_fetch(session, "events", 3))
        forgotten = [{**first["topics"][0], "partitions": [0]}]
        session.success(session_id=session_id, session_epoch=3, forgotten_topics_data=forgotten)
        session.failure(session_id=session_id, session_epoch=9)


@case(Api.FETCH, 4, 17)
def fetch_transactions_and_zstd(session: Session) -> None:
    name = session.create_topic(replicas=[[1], [2]])
    session.failure(**_fetch(session, name, 0, partition=1))
    transaction = Transaction(session)
    transaction.write(name, b"aborted")
    session.success(**_fetch(session, name, 0), isolation_level=1)
    transaction.end(commit=False)
    session.success(**_fetch(session, name, 0), isolation_level=1, min_bytes=1, max_wait_ms=TIMEOUT_MS)
    session.success(**_fetch(session, name, 0))
    session.produce(name, batch(b"z", codec=4))
    session.outcome(**_fetch(session, name, 2))


@case(Api.FETCH, 17, 17)
def fetch_before_another_request(session: Session) -> None:
    """A request that follows on the same connection does not end the wait for records."""
    name, wire = session.create_topic(), session.wire(session.port)
    wire.send_frame(session.frame(Api.FETCH, 17, **_fetch(session, name, 0), min_bytes=1, max_wait_ms=TIMEOUT_MS))
    wire.send_frame(session.frame(Api.METADATA, 9, topics=[]))
    with Session(session.ports) as other:
        other.metadata(name)
        other.produce(name, batch(b"a"))
    response = session.record(decode_response(Api.FETCH, 17, wire.frame())[1])
    assert response["responses"][0]["partitions"][0]["records"]


@case(Api.LIST_OFFSETS, 1, 11)
def list_offsets(session: Session) -> None:
    def request(name: str, timestamp: int, partition: int = 0, epoch: int = -1, times: int = 1) -> Message:
        row = {"partition_index": partition, "timestamp": timestamp, "current_leader_epoch": epoch}
        return {"replica_id": -1, "timeout_ms": TIMEOUT_MS, "topics": [{"name": name, "partitions": [row] * times}]}

    for timestamp in (-1, -2, 0, NOW + 1, NOW + 6):
        session.success(**request("events", timestamp))
    for timestamp in (-3, -4, -5, -6, -7):
        session.outcome(**request("events", timestamp))
    session.outcome(**request("events", -1, epoch=9))
    session.failure(**request("events", -1, times=2))
    session.failure(**request("events", -1, partition=1))
    session.failure(**request("unknown", -1))
    name = session.create_topic()
    Transaction(session).write(name, b"open")
    for timestamp in (-1, NOW):
        session.success(**request(name, timestamp), isolation_level=1)


@case(Api.OFFSET_FOR_LEADER_EPOCH, 2, 4)
def offset_for_leader_epoch(session: Session) -> None:
    def request(name: str, epoch: int, partition: int = 0, current: int = -1) -> Message:
        row = {"partition": partition, "leader_epoch": epoch, "current_leader_epoch": current}
        return {"replica_id": -1, "topics": [{"topic": name, "partitions": [row]}]}

    for epoch in (0, 1, -1):
        session.success(**request("events", epoch))
    session.failure(**request("events", 0, current=9))
    session.failure(**request("events", 0, partition=1))
    session.failure(**request("unknown", 0))


@case(Api.DELETE_RECORDS, 0, 2)
def delete_records(session: Session) -> None:
    def request(name: str, offset: int) -> Message:
        topic = {"name": name, "partitions": [{"partition_index": 0, "offset": offset}]}
        return {"topics": [topic], "timeout_ms": TIMEOUT_MS}

    name = session.create_topic()
    session.produce(name, batch(b"a", b"b", b"c"))
    for offset in (2, 1, -1):
        session.success(**request(name, offset))
    session.failure(**request(name, 99))
    session.failure(**request("unknown", 0))
    session.failure(**request("__consumer_offsets", 0))


@case(Api.METADATA, 0, 13)
def metadata(session: Session) -> None:
    def request(name: str | None, topic_id: bytes = NO_ID, create: bool = False) -> Message:
        return {"topics": [{"name": name, "topic_id": topic_id}], "allow_auto_topic_creation": create}

    topic_id = session.id("events")
    session.success(**request("events"))
    operations = {"include_cluster_authorized_operations": True, "include_topic_authorized_operations": True}
    session.success(**request("__consumer_offsets"), **operations)
    everything = session.outcome(topics=None if session.version else [])
    everything["topics"] = [row for row in everything["topics"] if row["name"] == "events"]
    session.failure(**request("in/valid"))
    if session.version >= 1:
        session.success(topics=[])
    if session.version >= 4:
        session.failure(**request("unknown"))
        session.failure(**request("unknown"), **operations)
    if session.version >= 10:
        session.outcome(**request(None, topic_id))
        session.failure(**request(None, UNKNOWN_ID))
    session.failure(**request(session.name, create=True))
    # The placement of the replicas is random.
    created = session.call(Api.METADATA, session.version, **request(session.name, create=True))
    session.record([len(row["replica_nodes"]) for row in created["topics"][0]["partitions"]])


@case(Api.DESCRIBE_TOPIC_PARTITIONS, 0, 0)
def describe_topic_partitions(session: Session) -> None:
    topics = [{"name": "events"}, {"name": "__consumer_offsets"}]
    session.success(topics=topics)
    cursor = session.success(topics=topics, response_partition_limit=2)["next_cursor"]
    session.success(topics=topics, cursor=cursor)
    session.success(topics=topics, response_partition_limit=1)
    session.success(topics=topics[::-1], response_partition_limit=0)
    # The cursor of a request for all topics may name a topic that has been deleted.
    session.success(topics=[], cursor={"topic_name": "even", "partition_index": 1}, response_partition_limit=1)
    session.failure(topics=[{"name": "unknown"}])
    session.failure(topics=[{"name": "in/valid"}])
    session.failure(topics=topics, cursor={"topic_name": "other", "partition_index": 0})
    session.failure(topics=topics, cursor={"topic_name": "events", "partition_index": -1})
