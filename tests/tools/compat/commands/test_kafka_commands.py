"""``quorate topic`` and ``quorate group`` on Quorate and Apache Kafka, cross-checked with confluent-kafka."""

import asyncio
import json
import subprocess
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import trustme
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from tests.support.commands import ESCAPES, Commands
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache
from tests.support.key_stores import PASSWORD, Holder
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord, OffsetReset, groups

PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


class Broker(NamedTuple):
    """One broker. ``secure`` is its SASL_SSL listener, which requires a client certificate."""

    address: str
    secure: str
    authority: Path
    client: Holder


@pytest.fixture(scope="module", params=[OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    if request.param == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    folder, authority = tmp_path_factory.mktemp("commands"), trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    cluster = Cluster(request.param, folder)
    node, secure = cluster.nodes[0], f"127.0.0.1:{free_ports(1)[0]}"
    advertised = f"PLAINTEXT://{node.address},SECURE://{secure}"
    settings = dict(line.split("=", 1) for line in node.config.read_text().splitlines()) | {
        "listeners": f"{advertised},CONTROLLER://{node.host}:{node.controller_port}",
        "advertised.listeners": advertised,
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SECURE:SASL_SSL",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
        "listener.name.secure.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_alice="secret";',
        "listener.name.secure.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE} required;",
        "listener.name.secure.ssl.client.auth": "required",
        "ssl.keystore.location": str(Holder(authority, folder, "broker").p12),
        "ssl.keystore.type": "PKCS12",
        "ssl.keystore.password": PASSWORD,
        "ssl.truststore.location": str(folder / "ca.pem"),
        "ssl.truststore.type": "PEM",
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
        "transaction.state.log.min.isr": "1",
        "log.initial.task.delay.ms": "0",
        "log.cleaner.backoff.ms": "200",
        "log.cleaner.dedupe.buffer.size": str(4 << 20),
        "log.retention.ms": "-1",
    }
    node.config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    with cluster:
        yield Broker(node.address, secure, folder / "ca.pem", Holder(authority, folder, "client"))


@pytest.fixture
def quorate(broker: Broker) -> Commands:
    return Commands("--address", broker.address, "--timeout", str(TIMEOUT_S))


def producer_of(broker: Broker, **settings: Any) -> Producer:
    own = {name.replace("_", "."): value for name, value in settings.items()}
    return Producer({"bootstrap.servers": broker.address, "enable.idempotence": True, **own})


def flush(producer: Producer) -> None:
    assert producer.flush(TIMEOUT_S) == 0


def poll(consumer: Consumer, count: int) -> list[Any]:
    found: list[Any] = []

    def complete() -> bool:
        found.extend(each for each in consumer.consume(count - len(found), 0.1) if not each.error())
        return len(found) == count

    wait_until(complete, TIMEOUT_S, f"{count} records are consumed")
    return found


def read_with_confluent(address: str, topic: str, count: int, partitions: int = 1) -> list[Any]:
    with closing(Consumer({"bootstrap.servers": address, "group.id": "unused", "enable.auto.commit": False})) as reader:
        reader.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
        return poll(reader, count)


def succeeds(action: Callable[[], object]) -> bool:
    try:
        action()
    except KafkaException:
        return False
    return True


def test_topic_is_created_described_listed_and_deleted(broker: Broker, quorate: Commands) -> None:
    assert quorate.output("topic", "create", "life", "-p", "2", "-c", "retention.ms=60000") == b"created topic life\n"
    admin = AdminClient({"bootstrap.servers": broker.address})
    assert sorted(admin.list_topics(timeout=TIMEOUT_S).topics["life"].partitions) == [0, 1]
    quorate.output("topic", "produce", "life", "-p", "1", "a", "b")
    (found,) = quorate.json("topic", "describe", "life")
    assert (found["config"], found["records"]) == ({"retention.ms": "60000"}, 2)
    assert found["partitions"][1] == {
        "id": 1,
        "leader": 1,
        "replicas": [1],
        "isr": [1],
        "start_offset": 0,
        "end_offset": 2,
    }
    assert ["cleanup.policy", "delete"] in quorate.rows("topic", "describe", "life", "--all")
    assert ["life", "2", "1", "2"] in quorate.rows("topic", "list")
    assert quorate.error("topic", "create", "life") == "topic life already exists"
    assert quorate.json("topic", "create", "life", "--if-not-exists") == [{"name": "life", "created": False}]
    assert quorate.error("topic", "consume", "life", "-p", "2") == "topic life has no partition 2, expected 0 to 1"
    assert "INVALID_REPLICATION_FACTOR" in quorate.error("topic", "create", "wide", "-r", "2")
    assert quorate.json("topic", "delete", "life") == [{"name": "life", "deleted": True}]
    for words in (["delete"], ["consume"], ["produce", "x"]):
        assert quorate.error("topic", words[0], "life", *words[1:]) == "topic life does not exist"
    assert "life" not in admin.list_topics(timeout=TIMEOUT_S).topics


def test_keys_are_partitioned_as_by_the_java_client(broker: Broker, quorate: Commands) -> None:
    keys = [("é" + "key" * 4)[:length] + str(number) for length in range(9) for number in range(4)]
    quorate.output("topic", "create", "keyed", "-p", "7")
    written = quorate.json("topic", "produce", "keyed", *(f"{key}:ours" for key in keys), "--key-separator", ":")
    producer = producer_of(broker, partitioner="murmur2")
    for key in keys:
        producer.produce("keyed", b"theirs", key.encode())
    flush(producer)
    found = {(each.key().decode(), each.partition()) for each in read_with_confluent(broker.address, "keyed", 72, 7)}
    assert found == {(key, position["partition"]) for key, position in zip(keys, written, strict=True)}


def test_every_codec_is_written_and_read(broker: Broker, quorate: Commands) -> None:
    quorate.output("topic", "create", "codecs")
    for codec in CODECS:
        quorate.output("topic", "produce", "codecs", codec * 100, "--compression", codec)
        producer = producer_of(broker, compression_type=codec)
        producer.produce("codecs", codec.encode() * 100)
        flush(producer)
    expected = [codec.encode() * 100 for codec in CODECS for _ in range(2)]
    assert quorate.output("topic", "consume", "codecs").splitlines() == expected
    assert [each.value() for each in read_with_confluent(broker.address, "codecs", 10)] == expected


def test_binary_data_headers_and_tombstones_survive_json(broker: Broker, quorate: Commands) -> None:
    headers: Any = [("same", b"\xff\x00"), ("same", None), ("empty", b"")]
    records = [(b"\x80key", bytes(range(256)), headers), (b"gone", None, None), (None, b"", None)]
    for topic in ("original", "copy"):
        quorate.output("topic", "create", topic)
    producer = producer_of(broker)
    for key, value, own in records:
        producer.produce("original", value, key, headers=own, timestamp=1234)
    flush(producer)
    dump = quorate.output("topic", "consume", "original", "--json")
    assert b64decode(json.loads(dump.splitlines()[0])["value_base64"]) == bytes(range(256))
    assert quorate.piped(dump, "topic", "produce", "copy", "--from-json") == b"produced 3 records to copy\n"
    quorate.output("topic", "produce", "copy", "--tombstone", "-k", "old", "-H", "why=expired")
    copied = read_with_confluent(broker.address, "copy", 4)
    assert [(each.key(), each.value(), each.headers()) for each in copied] == [
        *records,
        (b"old", None, [("why", b"expired")]),
    ]
    assert copied[0].timestamp()[1] == 1234


def test_consume_starts_at_an_offset_a_time_or_the_last_records(broker: Broker, quorate: Commands) -> None:
    quorate.output("topic", "create", "seek", "-p", "3")
    producer = producer_of(broker)
    for number in range(12):
        producer.produce("seek", b"%d" % number, partition=number % 2, timestamp=1000 * (number + 1))
    flush(producer)

    def consumed(*options: str) -> list[int]:
        return list(map(int, quorate.output("topic", "consume", "seek", *options).split()))

    assert consumed() == consumed("--last", "100") == list(range(12))
    assert consumed("-n", "3") == [0, 1, 2]
    assert consumed("--offset", "4") == [8, 9, 10, 11]
    assert consumed("--offset", "4", "-p", "1") == [9, 11]
    assert consumed("--since", "9500") == consumed("--since", "1970-01-01T00:00:10Z") == [9, 10, 11]
    assert consumed("--last", "3") == [9, 10, 11]
    assert consumed("--last", "0") == consumed("--offset", "99") == consumed("--since", "5m") == []
    assert quorate.rows("topic", "consume", "seek", "-v", "-n", "1") == [
        ["0", "0", "1970-01-01T00:00:01.000Z", "null", "-", "0"]
    ]


def test_only_committed_transactions_are_read(broker: Broker, quorate: Commands) -> None:
    quorate.output("topic", "create", "money")
    producer = producer_of(broker, transactional_id="teller", transaction_timeout_ms=600_000)
    producer.init_transactions(TIMEOUT_S)
    for value in (b"first", b"aborted", b"second", b"aborted", b"open"):
        producer.begin_transaction()
        producer.produce("money", value)
        flush(producer)
        if value != b"open":
            (producer.abort_transaction if value == b"aborted" else producer.commit_transaction)(TIMEOUT_S)
    assert quorate.output("topic", "consume", "money").split() == [b"first", b"second"]
    assert quorate.output("topic", "consume", "money", "--last", "1") == b"second\n"
    assert quorate.output("topic", "consume", "money", "--offset", "2") == b"second\n"
    assert len(quorate.output("topic", "consume", "money", "--uncommitted").split()) == 5
    producer.abort_transaction(TIMEOUT_S)


def test_a_transaction_marker_does_not_move_the_start_time(broker: Broker, quorate: Commands) -> None:
    """A marker has the broker's time, so ListOffsets finds it for any earlier time."""
    quorate.output("topic", "create", "events")
    producer = producer_of(broker, transactional_id="historian")
    producer.init_transactions(TIMEOUT_S)
    for timestamp in (1000, 2000, 4000, 2500):
        producer.begin_transaction()
        producer.produce("events", b"%d" % timestamp, timestamp=timestamp)
        producer.commit_transaction(TIMEOUT_S)
    wait_until(lambda: len(quorate.rows("topic", "consume", "events")) == 4, TIMEOUT_S, "all markers are written")
    assert quorate.output("topic", "consume", "events", "--since", "3000") == b"4000\n2500\n"
    assert quorate.output("topic", "consume", "events", "--since", "5000") == b""


def test_gaps_of_compaction_are_skipped(broker: Broker, quorate: Commands) -> None:
    config = ("cleanup.policy=compact", "segment.ms=1000", "min.cleanable.dirty.ratio=0")
    quorate.output("topic", "create", "compacted", *(f"--config={each}" for each in config))
    producer = producer_of(broker)
    # The timestamp of the last record starts a new segment.
    for timestamp, keys in ((1000, ["once"]), (1000, ["often"] * 50), (1_000_000, ["last"])):
        for key in keys:
            producer.produce("compacted", key, key, timestamp=timestamp)
        flush(producer)

    def offsets(*options: str) -> list[int]:
        return [record["offset"] for record in quorate.json("topic", "consume", "compacted", *options)]

    wait_until(lambda: offsets() == [0, 50, 51], TIMEOUT_S, "the topic is compacted")
    assert offsets("--last", "3") == [0, 50, 51]
    assert offsets("--offset", "7") == [50, 51]


def test_batches_are_split_and_results_are_bounded(broker: Broker, quorate: Commands) -> None:
    quorate.output("topic", "create", "small", "-c", "max.message.bytes=30000")
    values = [b"%05d" % number * 2000 for number in range(250)]

    async def work() -> None:
        async with KafkaClient(broker.address, timeout=TIMEOUT_S) as client:
            written = await client.produce("small", [NewRecord(value) for value in values])
            assert [record.offset for record in written] == list(range(250))
            assert await client.read("small") == written
            assert await client.read("small", limit=7, offset={0: 3}) == written[3:10]
            assert await client.read("small", max_bytes=25_000) == written[:2]
            assert await client.read("small", last=200, max_bytes=25_000) == written[-2:]

    asyncio.run(work())
    assert "MESSAGE_TOO_LARGE" in quorate.error("topic", "produce", "small", "x" * 40_000)


def test_topic_is_altered(broker: Broker, quorate: Commands) -> None:
    def state() -> tuple[int, dict[str, str]]:
        (found,) = quorate.json("topic", "describe", "altered")
        return len(found["partitions"]), found["config"]

    quorate.output("topic", "create", "altered", "-p", "2", "-c", "retention.ms=60000", "-c", "segment.ms=70000")
    change = ("-p", "3", "-c", "cleanup.policy=compact,delete", "--delete-config", "retention.ms")
    expected = (3, {"cleanup.policy": "compact,delete", "segment.ms": "70000"})
    for _ in range(2):
        assert quorate.output("topic", "alter", "altered", *change) == b"altered topic altered\n"
        assert state() == expected
    for options, message in (
        ("-p 2 -c retention.ms=1", "it has 3 partitions, and Kafka cannot remove any"),
        ("-p 4 -c retention.ms=soon", "INVALID_CONFIG"),
        ("-p 4 -c retention.mss=1", "INVALID_CONFIG"),
        ("-p 4 --delete-config segment.mss", "topic altered has no setting segment.mss"),
    ):
        assert message in quorate.error("topic", "alter", "altered", *options.split())
    assert state() == expected
    admin = AdminClient({"bootstrap.servers": broker.address})
    assert len(admin.list_topics(timeout=TIMEOUT_S).topics["altered"].partitions) == 3
    assert quorate.error("topic", "alter", "absent", "-p", "2") == "topic absent does not exist"


def test_offsets_are_reset(broker: Broker, quorate: Commands) -> None:
    quorate.output("topic", "create", "replay", "-p", "2")
    producer = producer_of(broker)
    for number in range(10):
        producer.produce("replay", b"", partition=number // 6, timestamp=1000 * (number + 1))
    flush(producer)
    admin = AdminClient({"bootstrap.servers": broker.address})
    for deleted in admin.delete_records([TopicPartition("replay", 1, 1)], request_timeout=TIMEOUT_S).values():
        deleted.result(TIMEOUT_S)

    def reset(options: str) -> list[int]:
        return [row["new_offset"] for row in quorate.json("group", "reset", "replayer", *options.split())]

    def positions() -> list[tuple[int | None, int]]:
        (group,) = quorate.json("group", "describe", "replayer")
        return [(row["committed_offset"], row["lag"]) for row in group["offsets"]]

    assert reset("--topic replay --to-latest --dry-run") == [6, 4]
    assert quorate.error("group", "reset", "replayer", "--to-latest") == "group replayer does not exist"
    assert reset("--topic replay:0 --to-offset 2") == [2]
    assert positions() == [(2, 4), (None, 3)]
    assert reset("--shift-by 1") == [3]
    for options, message in (
        ("--topic replay --shift-by 1", "it has no committed offset in partition 1 of topic replay"),
        ("--topic replay:0,2 --to-latest", "topic replay has no partition 2"),
        ("--topic replay --topic absent --to-latest", "topic absent does not exist"),
    ):
        assert message in quorate.error("group", "reset", "replayer", *options.split())
    assert quorate.rows("group", "reset", "replayer", "--to-earliest", "--dry-run")[:3] == [
        ["TOPIC", "PARTITION", "PREVIOUS", "NEW"],
        ["replay", "0", "3", "0"],
        ["replay", "1", "-", "1"],
    ]
    assert positions() == [(3, 3), (None, 3)]
    assert reset("--to-earliest") == reset("--to-offset 0") == reset("--shift-by -9") == [0, 1]
    assert reset("--to-offset 5") == [5, 4]
    assert reset("--to-time 8500") == reset("--to-time 1970-01-01T00:00:09Z") == [6, 2]
    assert reset("--shift-by -2") == [4, 1]
    with closing(Consumer({"bootstrap.servers": broker.address, "group.id": "replayer"})) as consumer:
        committed = consumer.committed([TopicPartition("replay", 0), TopicPartition("replay", 1)], TIMEOUT_S)
    assert [each.offset for each in committed] == [4, 1]


async def commit_without_check(broker: Broker, name: str) -> None:
    async with KafkaClient(broker.address, timeout=TIMEOUT_S) as client:
        await client.retry(lambda: groups.commit(client, name, [OffsetReset(name, 0, None, 0)]))


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_group_shows_its_members_and_lag(broker: Broker, quorate: Commands, protocol: str) -> None:
    name = f"lag-{protocol}"
    quorate.output("topic", "create", name, "-p", "2")
    quorate.output("topic", "produce", name, *"abcde", "-p", "0")
    quorate.output("topic", "produce", name, *"fg", "-p", "1")
    settings = {"group.id": name, "group.protocol": protocol, "client.id": "reader", "auto.offset.reset": "earliest"}
    with closing(Consumer({"bootstrap.servers": broker.address, "enable.auto.commit": False, **settings})) as consumer:
        consumer.subscribe([name])
        poll(consumer, 7)
        offsets = [TopicPartition(name, 0, 2)]
        wait_until(lambda: succeeds(lambda: consumer.commit(offsets=offsets, asynchronous=False)), TIMEOUT_S, "commit")
        (group,) = quorate.json("group", "describe", name)
        (member,) = group["members"]
        assert (group["type"], group["lag"]) == (protocol, 5)
        assert (member["client_id"], member["host"], member["assignment"]) == ("reader", "127.0.0.1", {name: [0, 1]})
        rows = quorate.rows("group", "describe", name)
        assert [name, "0", "2", "5", "3", member["id"]] in rows
        assert [name, "1", "-", "2", "2", member["id"]] in rows
        assert "it has members" in quorate.error("group", "delete", name)
        for options in ([], ["--dry-run"]):
            assert "it has members" in quorate.error("group", "reset", name, "--to-latest", *options)
        # The coordinator itself refuses, if a member joins after the command has checked the group.
        with pytest.raises(InspectionError, match="it has members"):
            asyncio.run(commit_without_check(broker, name))
    empty = [name, protocol, "Empty", "0", "1", "5"]
    wait_until(lambda: empty in quorate.rows("group", "list"), TIMEOUT_S, "the group is empty")
    quorate.output("group", "reset", name, "--to-latest")
    assert quorate.json("group", "describe", name)[0]["lag"] == 0
    assert quorate.json("group", "delete", name) == [{"id": name, "deleted": True}]
    for action in ("describe", "delete"):
        assert quorate.error("group", action, name) == f"group {name} does not exist"


def test_tls_and_sasl_from_options(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    files = ("--cacert", str(broker.authority), "--cert", str(broker.client.pem), "--cert-key", str(broker.client.key))
    secure = Commands("--address", broker.secure, "--timeout", str(TIMEOUT_S))
    monkeypatch.setenv("QUORATE_PASSWORD", "secret")
    assert secure.rows("topic", "list", *files, "--user", "alice")[0][0] == "TOPIC"
    assert "requires TLS or SASL" in secure.error("topic", "list", *files)
    assert "certificate is not accepted" in secure.error("topic", "list", "--tls", "--user", "alice")
    monkeypatch.setenv("QUORATE_PASSWORD", "guess")
    message = secure.error("topic", "list", *files, "--user", "alice")
    assert "cannot log in as alice" in message
    assert "guess" not in message


def test_tls_and_scram_from_a_java_properties_file(broker: Broker, tmp_path: Path) -> None:
    admin = AdminClient({"bootstrap.servers": broker.address})
    user = UserScramCredentialUpsertion("bob", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"p=w")
    admin.alter_user_scram_credentials([user])["bob"].result(TIMEOUT_S)
    file = tmp_path / "client.properties"
    file.write_text(
        f"bootstrap.servers={broker.secure}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nacks=all\n"
        f'sasl.jaas.config={SCRAM_MODULE} required \\\n  username="bob" password="p=w";\n'
        f"ssl.truststore.type=PEM\nssl.truststore.location={broker.authority}\n"
        f"ssl.keystore.type=PKCS12\nssl.keystore.location={broker.client.p12}\nssl.keystore.password={PASSWORD}\n"
    )
    secure = Commands("--command-config", str(file), "--timeout", str(TIMEOUT_S))
    wait_until(lambda: secure.run("topic", "list")[0] == 0, TIMEOUT_S, "the broker knows the user")
    secure.output("topic", "create", "secure")
    secure.output("topic", "produce", "secure", "hello")
    assert secure.output("topic", "consume", "secure") == b"hello\n"
    assert "--cert requires --cacert" in secure.error("topic", "list", "--cert", str(broker.client.pem), status=2)


def test_stored_data_does_not_control_a_terminal(quorate: Commands) -> None:
    quorate.output("topic", "create", "escapes")
    quorate.output("topic", "produce", "escapes", ESCAPES, "-k", ESCAPES, "-H", f"{ESCAPES}={ESCAPES}")
    assert quorate.on_terminal("topic", "consume", "escapes") == "\\x1b]0;title\\x07\\x9b31m\n"
    assert quorate.output("topic", "consume", "escapes") == f"{ESCAPES}\n".encode()
    for option in ("--json", "--verbose"):
        assert quorate.output("topic", "consume", "escapes", option).decode().replace("\t", "")[:-1].isprintable()
    assert quorate.json("topic", "consume", "escapes")[0]["value"] == ESCAPES
    assert quorate.error("group", "describe", ESCAPES).isprintable()


def test_follow_prints_new_records_and_ends_quietly_with_its_reader(quorate: Commands) -> None:
    quorate.output("topic", "create", "live")
    quorate.output("topic", "produce", "live", "old", "newest")
    command = quorate.command("topic", "consume", "live", "--last", "1", "--follow")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as follower:
        try:
            assert follower.stdout is not None
            assert follower.stderr is not None
            assert follower.stdout.readline() == b"newest\n"
            quorate.output("topic", "produce", "live", "new")
            assert follower.stdout.readline() == b"new\n"
            follower.stdout.close()
            quorate.output("topic", "produce", "live", "unread")
            assert (follower.wait(TIMEOUT_S), follower.stderr.read()) == (141, b"")
        finally:
            follower.kill()


def test_no_record_is_lost_or_repeated_when_the_leader_dies(tmp_path: Path) -> None:
    values = [b"%d" % number for number in range(60)]

    async def follow(client: KafkaClient) -> list[bytes | None]:
        found: list[bytes | None] = []
        async for chunk in client.stream("moving", follow=True):
            found += [record.value for record in chunk]
            if len(found) >= len(values):
                break
        return found

    async def work(cluster: Cluster) -> None:
        async with (
            KafkaClient(cluster.bootstrap, timeout=TIMEOUT_S) as writer,
            KafkaClient(cluster.bootstrap, timeout=TIMEOUT_S) as reader,
        ):
            await writer.create_topic("moving", 1, 3, {"min.insync.replicas": "2"})
            follower = asyncio.create_task(follow(reader))
            for value in values:
                if value == b"30":
                    leader = (await writer.topic("moving")).partitions[0].leader
                    assert leader is not None
                    asyncio.get_running_loop().call_later(0.002, cluster.node(leader).kill)
                await writer.produce("moving", [NewRecord(value)])
            assert await asyncio.wait_for(follower, TIMEOUT_S) == values
            assert [record.value for record in await writer.read("moving")] == values

    with Cluster(OURS, tmp_path, 3) as cluster:
        asyncio.run(work(cluster))
