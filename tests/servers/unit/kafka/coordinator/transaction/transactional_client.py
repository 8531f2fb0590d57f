"""A transactional producer and a ``read_committed`` consumer for nodes in virtual time."""

from typing import Any

from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import TRANSACTIONAL, Record, batches, build, records

READ_COMMITTED = 1
"""The isolation level ``read_committed``."""


class Producer:
    """A transactional producer that sends raw requests. With ``bumps_epoch``, it follows ``transaction.version`` 2."""

    def __init__(
        self, nodes: Nodes, name: str = "x", *, bumps_epoch: bool = False, node: int = 1, timeout: int = 60_000
    ) -> None:
        self.nodes = nodes
        self.name = name
        self.bumps_epoch = bumps_epoch
        self.timeout = timeout
        self.sequence = 0
        client = Client(nodes, node)
        while True:
            (row,) = client.request(Api.FIND_COORDINATOR, 4, key_type=1, coordinator_keys=[name])["coordinators"]
            if row["error_code"] == 0:
                break
            nodes.advance(0.1)
        self.client = Client(nodes, row["node_id"])
        self.id, self.epoch = -1, -1

    def begin(self, **more: Any) -> int:
        """Send InitProducerId, retry on retriable errors, and return the error code."""
        while True:
            response = self.client.request(
                Api.INIT_PRODUCER_ID,
                4,
                transactional_id=self.name,
                transaction_timeout_ms=self.timeout,
                **{"producer_id": -1, "producer_epoch": -1, **more},
            )
            code = response["error_code"]
            if code not in (
                ErrorCode.CONCURRENT_TRANSACTIONS,
                ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
                ErrorCode.NOT_COORDINATOR,
            ):
                break
            self.nodes.advance(0.05)
        if not code:
            self.id, self.epoch, self.sequence = response["producer_id"], response["producer_epoch"], 0
        return int(code)

    def identity(self) -> Message:
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def add(self, topic: str, *numbers: int) -> int:
        identity = {f"v3_and_below_{key}": value for key, value in self.identity().items()}
        topics = [{"name": topic, "partitions": list(numbers)}]
        while True:
            response = self.client.request(Api.ADD_PARTITIONS_TO_TXN, 3, v3_and_below_topics=topics, **identity)
            row = response["results_by_topic_v3_and_below"][0]["results_by_partition"][0]
            if row["partition_error_code"] != ErrorCode.CONCURRENT_TRANSACTIONS:
                return int(row["partition_error_code"])
            self.nodes.advance(0.01)

    def send(self, client: Client, topic: str, *values: str, partition: int = 0, version: int = 0) -> int:
        """Produce one batch and return the error code."""
        data = build(
            [Record(None, value.encode(), self.nodes.client_env.wall_ms()) for value in values],
            attributes=TRANSACTIONAL,
            producer_id=self.id,
            producer_epoch=self.epoch,
            base_sequence=self.sequence,
        )
        response = client.request(
            Api.PRODUCE,
            version or (12 if self.bumps_epoch else 11),
            transactional_id=self.name,
            acks=-1,
            timeout_ms=5000,
            topic_data=[{"name": topic, "partition_data": [{"index": partition, "records": data}]}],
        )
        code = int(response["responses"][0]["partition_responses"][0]["error_code"])
        if not code:
            self.sequence += len(values)
        return code

    def end(self, commit: bool) -> int:
        while True:
            response = self.client.request(
                Api.END_TXN, 5 if self.bumps_epoch else 4, committed=commit, **self.identity()
            )
            if response["error_code"] != ErrorCode.CONCURRENT_TRANSACTIONS:
                break
            self.nodes.advance(0.05)
        if self.bumps_epoch and not response["error_code"]:
            self.id, self.epoch, self.sequence = response["producer_id"], response["producer_epoch"], 0
        return int(response["error_code"])


def read(client: Client, topic: str, offset: int = 0, level: int = READ_COMMITTED) -> list[str]:
    """Return the values that a consumer delivers, skipping the aborted transactions that the response lists."""
    wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    response = client.request(
        Api.FETCH,
        11,
        max_wait_ms=0,
        min_bytes=1,
        max_bytes=1 << 20,
        isolation_level=level,
        topics=[{"topic": topic, "partitions": [wanted]}],
    )
    (row,) = response["responses"][0]["partitions"]
    assert row["error_code"] == 0
    aborted = sorted((each["first_offset"], each["producer_id"]) for each in row["aborted_transactions"] or ())
    skipped: set[int] = set()
    found = []
    for at, batch in batches(row["records"]):
        while aborted and aborted[0][0] <= batch.last_offset:
            skipped.add(aborted.pop(0)[1])
        if batch.control:
            (marker,) = records(row["records"], at, batch, 1000)
            assert marker.key is not None
            if marker.key[:4] == b"\0\0\0\0":
                skipped.discard(batch.producer_id)
        elif not (batch.transactional and batch.producer_id in skipped):
            found += [(record.value or b"").decode() for record in records(row["records"], at, batch, 1 << 20)]
    return found


def start_cluster(count: int = 1, **values: Any) -> Nodes:
    few = min(count, 3)
    values = {"transaction_state_log_replication_factor": few, "transaction_state_log_min_isr": min(few, 2), **values}
    nodes = Nodes(count, **values)
    nodes.serve()
    return nodes
