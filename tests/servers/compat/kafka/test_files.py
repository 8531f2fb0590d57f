"""Quorate and Apache Kafka use the same file formats.

Kafka's tools read Quorate's files, and Quorate opens a directory that Kafka left after a clean or unclean shutdown.
"""

import asyncio
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest
from tests.support.kafka import APACHE, OURS, Cluster, java, why_no_apache
from tests.support.kafka_logs import all_records, whole_batches
from tests.support.limits import TIMEOUT_S

from quorate.node.kafka.directories import execute
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.meta_properties import MetaProperties, read_clean_shutdown, read_meta_properties
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build
from quorate.servers.kafka.storage_format import write_identity

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


class Folder:
    """A log directory on real files."""

    def __init__(self, path: Path, **values: Any) -> None:
        self.loop = asyncio.new_event_loop()
        self.disk = FileDisk(str(path), self.loop)
        self.env = AsyncioEnvironment(self.loop)
        self.identity = read_meta_properties(self.disk) or MetaProperties(1, "q1Z3aUprQ2mPq5ZJ3wYt7A", bytes(range(16)))
        if not self.disk.exists("meta.properties"):
            write_identity(str(path), self.identity, execute, 0)
        self.was_clean = read_clean_shutdown(self.disk) is not None
        settings = LogConfig({name.replace("_", "."): value for name, value in values.items()})
        self.failures: list[str] = []
        self.logs = LogDirectory(self.env, self.disk, self.identity, lambda topic: settings, self.failures.append)
        assert self.wait(self.logs.open) is None

    def wait(self, operation: Callable[[Callable[[Any], None]], None]) -> Any:
        found = self.loop.create_future()
        operation(found.set_result)
        return self.loop.run_until_complete(asyncio.wait_for(found, TIMEOUT_S))

    def written(self, log: PartitionLog) -> None:
        while log.written_offset < log.end_offset:
            self.loop.run_until_complete(asyncio.sleep(0.001))
        assert not self.failures

    def records(self, log: PartitionLog) -> list[Record]:
        found: list[Record] = []
        offset = log.start_offset
        while (part := self.wait(partial(log.read, offset, 1 << 20, log.end_offset))).length:
            data = self.wait(partial(part.file.read, part.position, part.length))
            found += [record for record in all_records(data) if record.offset >= offset]
            offset = whole_batches(data)[-1].next_offset
        return found


@contextmanager
def opened(path: Path, **values: Any) -> Iterator[Folder]:
    folder = Folder(path, **values)
    yield folder
    assert folder.wait(lambda done: folder.logs.close(9, done)) is None
    folder.disk.close()
    folder.loop.close()


def dump(folders: list[Path], *options: str) -> dict[str, str]:
    """Return the output of Kafka's dump-log tool for each file, by its partition and name."""
    files = sorted([file for folder in folders for file in folder.iterdir() if re.fullmatch(r"\d{20}\.\w+", file.name)])
    names = ",".join(map(str, files))
    command = java("org.apache.kafka.tools.DumpLogSegments", "--files", names, *options)
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    parts = re.split(r"^Dumping (\S+)\n", done.stdout, flags=re.MULTILINE)
    return {"/".join(Path(name).parts[-2:]): text for name, text in zip(parts[1::2], parts[2::2], strict=True)}


def test_dump_tool_reads_quorate_logs(tmp_path: Path) -> None:
    random = Random(1)
    count = 0
    with opened(tmp_path, segment_bytes=60_000, index_interval_bytes=1000) as folder:
        log = folder.logs.create("t", 0, bytes(range(16)))
        now = folder.env.wall_ms()
        for number in range(300):
            records = [
                Record(b"key %d" % n, random.randbytes(random.randint(0, 300)), now + number * 10 - n, [("h", b"x")])
                for n in range(random.randint(1, 9))
            ]
            header: dict[str, int] = {}
            if number % 3:
                header = {"producer_id": 5, "producer_epoch": 1, "base_sequence": count}
                count += len(records)
            log.append_as_leader(build(records, attributes=number % 5, **header), number // 50, now + number * 10)
        transactional = {"attributes": TRANSACTIONAL, "producer_id": 6, "producer_epoch": 0}
        log.append_as_leader(build([Record(b"a", b"b", now)], base_sequence=0, **transactional), 6, now)
        abort = build([Record(bytes(4), bytes(6), now)], **{**transactional, "attributes": TRANSACTIONAL | CONTROL})
        log.append_as_leader(abort, 6, now, client=False)
        folder.written(log)
        end, wanted = log.end_offset, [(record.offset, record.timestamp) for record in folder.records(log)]
    dumped = dump([tmp_path / "t-0"], "--print-data-log", "--deep-iteration")
    assert len([name for name in dumped if name.endswith(".log")]) > 3
    found = []
    for name, text in sorted(dumped.items()):
        assert "mismatch" not in text.lower(), (name, text)
        assert "found timestamp" not in text.lower(), (name, text)
        assert "isvalid: false" not in text, (name, text)
        if name.endswith(".log"):
            found += re.findall(r"^\| offset: (\d+) CreateTime: (\d+)", text, flags=re.MULTILINE)
    assert [(int(offset), int(time)) for offset, time in found] == wanted
    last = f"t-0/{end:020d}.snapshot"
    assert re.search(rf"producerId: 5 producerEpoch: 1 .*lastSequence: {count - 1}", dumped[last]), dumped[last]
    aborted = [text for name, text in dumped.items() if name.endswith(".txnindex")]
    assert re.search(rf"producerId: 6.*firstOffset: {end - 2}.*lastOffset: {end - 1}", "".join(aborted)), aborted


Pairs = list[tuple[bytes, bytes]]


class Written(NamedTuple):
    """Data that Apache Kafka wrote.

    Attributes:
        cluster: The cluster, which is stopped.
        folder: Holds copies of its directories: ``clean`` after a shutdown, and ``killed`` after SIGKILL.
        sent: The records produced up to each copy, by topic.
    """

    cluster: Cluster
    folder: Path
    sent: dict[str, dict[str, Pairs]]


def send(bootstrap: str, count: int, sent: dict[str, Pairs]) -> None:
    """Produce to one topic per codec, each with a new producer."""
    from confluent_kafka import Producer

    for codec in CODECS:
        settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 1, "batch.num.messages": 20}
        producer = Producer({"bootstrap.servers": bootstrap, **settings})
        random = Random(codec)
        for number in range(count):
            pair = (b"%d" % number, random.randbytes(200) + b"x" * 200)
            sent.setdefault(codec, []).append(pair)
            producer.produce(codec, pair[1], pair[0], partition=0)
        assert producer.flush(TIMEOUT_S) == 0


@pytest.fixture(scope="module")
def written_by_kafka(tmp_path_factory: pytest.TempPathFactory) -> Written:
    from confluent_kafka.admin import AdminClient, NewTopic

    folder = tmp_path_factory.mktemp("kafka")
    sent: dict[str, Pairs] = {}
    config = {"internal.segment.bytes": "50000", "index.interval.bytes": "2000"}
    with Cluster(APACHE, folder) as cluster:
        (node,) = cluster.nodes
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        for made in admin.create_topics([NewTopic(codec, 1, 1, config=config) for codec in CODECS]).values():
            made.result(TIMEOUT_S)
        send(cluster.bootstrap, 1000, sent)
        node.stop()
        shutil.copytree(node.folder, folder / "clean")
        before = {codec: list(pairs) for codec, pairs in sent.items()}
        node.start()
        cluster.serving()
        send(cluster.bootstrap, 500, sent)
        node.kill()
        shutil.copytree(node.folder, folder / "killed")
    return Written(cluster, folder, {"clean": before, "killed": sent})


@pytest.mark.parametrize("end", ["clean", "killed"])
def test_quorate_opens_kafka_log_directory(written_by_kafka: Written, end: str, tmp_path: Path) -> None:
    path = tmp_path / "data"
    shutil.copytree(written_by_kafka.folder / end / "data", path)
    sent = written_by_kafka.sent[end]
    for clean in (end == "clean", True):
        with opened(path) as folder:
            assert folder.was_clean == clean
            for codec in CODECS:
                log = folder.logs.logs[codec, 0]
                assert log.topic_id != bytes(16)
                assert log.end_offset == len(sent[codec])
                assert len(log.segments.all) > 2
                assert [(record.key, record.value) for record in folder.records(log)] == sent[codec]
                (last,) = [
                    state for state in log.producers.states.values() if state.batches[-1][3] == log.end_offset - 1
                ]
                assert last.next_sequence == (1000 if end == "clean" else 500)


def test_dump_tool_reads_kafka_logs_extended_by_quorate(written_by_kafka: Written) -> None:
    """The dump tool finds no mismatch in a directory that Kafka wrote, and that Quorate recovered and appended to."""
    path = written_by_kafka.folder / "both"
    shutil.copytree(written_by_kafka.folder / "killed" / "data", path)
    with opened(path) as folder:
        for codec in CODECS:
            log = folder.logs.logs[codec, 0]
            now = folder.env.wall_ms()
            log.append_as_leader(build([Record(b"k", b"ours", now)]), log.epochs.latest + 1, now)
            folder.written(log)
    for name, text in dump([path / f"{codec}-0" for codec in CODECS]).items():
        assert "mismatch" not in text.lower(), (name, text)


def consume(bootstrap: str, topic: str, count: int) -> Pairs:
    from confluent_kafka import Consumer

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "all", "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    found: Pairs = []
    deadline = time.monotonic() + 60
    while len(found) < count and time.monotonic() < deadline:
        for message in consumer.consume(1000, 0.05):
            assert message.error() is None
            found.append((message.key() or b"", message.value() or b""))
    consumer.close()
    return found


@pytest.mark.parametrize("end", [pytest.param("clean", marks=pytest.mark.soak), "killed"])
def test_quorate_node_replaces_kafka_node(written_by_kafka: Written, end: str) -> None:
    """Quorate starts on Kafka's configuration and directories, serves the existing records, and accepts new ones."""
    cluster, sent = (
        written_by_kafka.cluster,
        {codec: list(pairs) for codec, pairs in written_by_kafka.sent[end].items()},
    )
    (node,) = cluster.nodes
    shutil.rmtree(node.folder)
    shutil.copytree(written_by_kafka.folder / end, node.folder)
    node.kind = OURS
    with cluster:
        send(cluster.bootstrap, 100, sent)
        for codec in CODECS:
            assert consume(cluster.bootstrap, codec, len(sent[codec])) == sent[codec]
