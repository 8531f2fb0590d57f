"""Sends random requests of every type to a Kafka node in virtual time.

Each request gets a response or closes its connection, and the node keeps running.
"""

from itertools import pairwise
from random import Random
from typing import Any

import pytest
from crc32c import crc32c
from tests.servers.unit.kafka.protocol.random_messages import message
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.servers.consensus.paxos.handshake import MAGIC
from quorate.servers.kafka.protocol import Api, ErrorCode, encode_request, read_header
from quorate.servers.kafka.protocol.batches import CRC_FROM, LENGTH_END, Record, batches, build
from quorate.servers.kafka.protocol.schema import schema

SEEDS = [pytest.param(seed, marks=() if seed < 2 else pytest.mark.soak) for seed in range(10)]
REQUESTS = 150
TOPIC = "kept"


def node() -> Nodes:
    nodes = Nodes(1)
    nodes.serve()
    client = Client(nodes, 1)
    client.request(Api.CREATE_TOPICS, 7, topics=[{"name": TOPIC, "num_partitions": 1, "replication_factor": 1}])
    nodes.advance(0.1)
    assert produce(client, build([Record(b"key", b"value", 5)])) == 0
    return nodes


def produce(client: Client, records: bytes | None) -> int:
    """Produce the records and return the error code."""
    rows = [{"name": TOPIC, "partition_data": [{"index": 0, "records": records}]}]
    response = client.request(Api.PRODUCE, 9, acks=-1, timeout_ms=1000, topic_data=rows)
    return int(response["responses"][0]["partition_responses"][0]["error_code"])


def fetch(client: Client, offset: int = 0) -> dict[str, Any]:
    wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    entries = [{"topic": TOPIC, "partitions": [wanted]}]
    response = client.request(Api.FETCH, 11, max_wait_ms=0, min_bytes=0, topics=entries)
    return dict(response["responses"][0]["partitions"][0])


def advertised(client: Client) -> list[tuple[Api, int, int]]:
    rows = client.request(Api.API_VERSIONS, 0)["api_keys"]
    return [
        (Api(row["api_key"]), max(row["min_version"], _oldest(row["api_key"])), row["max_version"])
        for row in rows
        # An unregistered broker stays out of the cluster, as in Kafka.
        if row["api_key"] != Api.UNREGISTER_BROKER
    ]


def _oldest(key: int) -> int:
    return schema(_name(Api(key))).first


def _name(api: Api) -> str:
    return api.name.title().replace("_", "") + "Request"


def damaged(random: Random, frame: bytes) -> bytes:
    data = bytearray(frame)
    for _ in range(random.randint(1, 5)):
        data[random.randrange(4, len(data))] = random.choice((0, 1, 127, 128, 255, random.randrange(256)))
    if random.random() < 0.2:
        del data[random.randrange(5, len(data) + 1) :]
        data[:4] = (len(data) - 4).to_bytes(4)
    return bytes(data)


@pytest.mark.parametrize("port", [PORT, CONTROLLER_PORT])
@pytest.mark.parametrize("damage", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_node_survives_every_request(seed: int, damage: bool, port: int) -> None:
    random = Random(seed)
    nodes = node()
    client = Client(nodes, 1, port)
    apis = advertised(client)
    for _ in range(REQUESTS):
        api, oldest, newest = random.choice(apis)
        version = random.randint(oldest, newest)
        contents = message(random, _name(api), version)
        for name in ("timeout_ms", "max_wait_ms", "rebalance_timeout_ms", "session_timeout_ms"):
            if name in contents:
                contents[name] = random.randrange(1000)
        frame = encode_request(api, version, 1, "fuzz", contents)
        client.responses.clear()
        client.send(damaged(random, frame) if damage else frame)
        nodes.advance(random.choice((0.001, 0.01, 2)))
        if not client.responses or client.close_reason:
            client = Client(nodes, 1, port)
    assert not nodes.stopped
    client = Client(nodes, 1)
    assert client.request(Api.METADATA, 12, topics=None)["cluster_id"]


@pytest.mark.parametrize("seed", SEEDS)
def test_controller_survives_a_fake_peer(seed: int) -> None:
    """The controller port also accepts Paxos peers, which it recognizes by their handshake."""
    random = Random(seed)
    nodes = node()
    for _ in range(50):
        client = Client(nodes, 1, CONTROLLER_PORT)
        client.send(MAGIC[: random.choice((2, len(MAGIC)))])
        for _ in range(random.randrange(5)):
            if not client.close_reason:
                client.send(random.randbytes(random.randrange(1, 100)))
                nodes.advance(0.01)
    assert not nodes.stopped
    assert produce(Client(nodes, 1), build([Record(b"key", b"value", 5)])) == 0


def test_invalid_batch_is_not_written() -> None:
    random = Random(1)
    nodes = node()
    client = Client(nodes, 1)
    before = fetch(client)
    good = build([Record(b"key", b"value", 5)])
    refused = 0
    for _ in range(500):
        data = bytearray(good)
        # The broker sets the first 16 bytes except the length, and the checksum does not cover them.
        at = random.choice((*range(8, 12), *range(16, len(data))))
        data[at] ^= random.randrange(1, 256)
        refused += produce(client, bytes(data[: random.choice((len(data), len(data) - 1))])) != 0
    assert refused == 500
    for records in (None, b"", bytes(61), good[:-1], good + good):
        assert produce(client, records) != ErrorCode.NONE
    assert fetch(client) == before


def fetch_all(client: Client) -> bytes:
    """Fetch all batches. One response ends at a segment boundary."""
    found = b""
    while records := fetch(client, _end(found))["records"]:
        found += records
    return found


def _end(data: bytes) -> int:
    return max((batch.next_offset for _, batch in batches(data)), default=0)


def with_valid_checksum(data: bytearray) -> bytes:
    """Correct the batch's length and checksum, as a malicious producer would."""
    data[8:12] = (len(data) - LENGTH_END).to_bytes(4)
    data[CRC_FROM - 4 : CRC_FROM] = crc32c(bytes(data[CRC_FROM:])).to_bytes(4)
    return bytes(data)


@pytest.mark.parametrize("policy", ["delete", "compact"])
@pytest.mark.parametrize("seed", range(3))
def test_log_survives_malicious_batches(seed: int, policy: str) -> None:
    """The batches have wrong records, timestamps or producer fields. Accepted batches stay readable after a restart."""
    random = Random(seed)
    nodes = node()
    client = Client(nodes, 1)
    # The timestamps are from 1970, so retention must not delete the records.
    wanted = {"cleanup.policy": policy, "retention.ms": "-1"}
    changes = [{"name": name, "config_operation": 0, "value": value} for name, value in wanted.items()]
    entries = [{"resource_type": 2, "resource_name": TOPIC, "configs": changes}]
    assert client.request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=entries)["responses"][0]["error_code"] == 0
    accepted = 1
    for _ in range(200):
        contents = [Record(random.randbytes(3), random.randbytes(random.randrange(100)), 5) for _ in range(3)]
        producer = random.choice(({}, {"producer_id": 7, "producer_epoch": 0, "base_sequence": random.randrange(9)}))
        data = bytearray(build(contents, attributes=random.choice((0, 0, 1, 2, 3, 4)), **producer))
        for _ in range(random.randrange(4)):
            data[random.randrange(CRC_FROM, len(data))] = random.choice((0, 1, 127, 128, 255, random.randrange(256)))
        accepted += produce(client, with_valid_checksum(data)) == 0
    assert accepted > 20
    before = fetch_all(client)
    found = [batch for _, batch in batches(before)]
    assert found[-1].next_offset == fetch(client)["high_watermark"]
    assert all(one.next_offset == two.base_offset for one, two in pairwise(found))
    nodes.advance(120)
    nodes.stop(1)
    nodes.start(1)
    nodes.serve()
    client = Client(nodes, 1)
    assert fetch(client)["high_watermark"] == _end(before)
    if policy == "delete":
        assert fetch_all(client) == before
    assert produce(client, build([Record(b"key", b"value", 5)])) == 0


def test_invalid_frame_length_closes_the_connection() -> None:
    nodes = node()
    for size in (-1, 0, (1 << 31) - 1, 104_857_601):
        client = Client(nodes, 1)
        client.send(size.to_bytes(4, signed=True) + b"x" * 100)
        nodes.until(lambda client=client: bool(client.close_reason))  # type: ignore[misc]
    client = Client(nodes, 1)
    client.send((104_857_600).to_bytes(4) + b"x" * 100)
    nodes.advance(120)
    assert client.close_reason, "an incomplete request times out"


def test_invalid_request_header_closes_the_connection() -> None:
    nodes = node()
    random = Random(1)
    for _ in range(200):
        client = Client(nodes, 1)
        body = random.randbytes(random.randrange(1, 40))
        client.send(len(body).to_bytes(4) + body)
        nodes.advance(0.01)
        try:
            read_header(body)
        except Exception:
            assert client.close_reason, body
