"""Kafka Streams and Kafka Connect on three nodes, while processes are killed and logs are compacted.

Streams and the source connector must write each result exactly once, and the sink connector at least once. The variants
on Apache Kafka validate the tests themselves. CI kills only the Streams application, and does not run Connect.
"""

import contextlib
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import requests
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.support.kafka import APACHE, LIBRARY, OURS, Cluster, Node
from tests.support.kafka_apps import APPS, compile_java, require_apps
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import SMALL_JAVA, ServerProcess, free_ports, wait_until

from quorate.servers.kafka.protocol import KafkaError
from quorate.servers.kafka.protocol.batches import batches

pytestmark = pytest.mark.timeout(900)

SETTINGS = {
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "1000",
    # The cleaner leaves the active segment alone, so all topics roll often.
    "log.roll.ms": "1000",
    "log.initial.task.delay.ms": "0",
    "log.cleaner.backoff.ms": "500",
    "log.cleaner.min.cleanable.ratio": "0.01",
    "log.cleaner.dedupe.buffer.size": "4194304",
}
JAVA = ("java", *SMALL_JAVA, "-Dorg.slf4j.simpleLogger.showDateTime=true")
ACCOUNTS = 7
POLL_S = 0.2


variants = pytest.mark.parametrize(
    ("cluster", "all_kills"),
    [
        pytest.param(OURS, False, id="one-kill"),
        *(pytest.param(kind, True, id=f"all-kills-{kind}", marks=pytest.mark.soak) for kind in (OURS, APACHE)),
    ],
    indirect=["cluster"],
)


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    require_apps()
    with Cluster(request.param, tmp_path, 3, SETTINGS) as running:
        yield running


@contextlib.contextmanager
def running(process: ServerProcess) -> Iterator[ServerProcess]:
    """Start a process, and end it with SIGKILL."""
    process.start()
    try:
        yield process
    except BaseException as error:
        error.add_note(process.output()[-6000:])
        raise
    finally:
        process.kill()


def create_topic(cluster: Cluster, name: str, partitions: int) -> None:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(name, partitions, 3)], request_timeout=TIMEOUT_S)[name].result()
    cluster.wait_for_topic(name)


def leader(cluster: Cluster, topic: str) -> Node:
    """Return the leader of the topic's first partition, once all nodes are in its ISR."""
    partition: dict[str, Any] = {}

    def in_sync() -> bool:
        with Wire(cluster.nodes[0].host, cluster.nodes[0].port, TIMEOUT_S) as wire:
            (found,) = wire.request("Metadata", 9, topics=[{"name": topic}])["topics"]
        partition.update(min(found["partitions"], key=lambda row: row["partition_index"]))
        return len(partition["isr_nodes"]) == len(cluster.nodes)

    wait_until(in_sync, TIMEOUT_S, f"all replicas of {topic} are in sync")
    return cluster.node(partition["leader_id"])


def compacted_records(node: Node, topic: str) -> int:
    """Return how many offsets of a topic have no record in the segment files of a running node."""
    missing: dict[Path, int] = {}

    def read_all() -> bool:
        # The node may delete a file, or be in the middle of a write.
        with contextlib.suppress(FileNotFoundError, KafkaError):
            for folder in (node.folder / "data").glob(f"{topic}-[0-9]"):
                found = [batch for file in folder.glob("*.log") for _, batch in batches(file.read_bytes())]
                end = max((batch.next_offset for batch in found), default=0)
                missing[folder] = end - sum(batch.count for batch in found)
            return True
        return False

    wait_until(read_all, TIMEOUT_S, f"the segments of {topic} on node {node.number} are readable")
    return sum(missing.values())


class Workload:
    """Writes numbered inputs at a steady rate, and collects the committed records of an output topic.

    Args:
        write: Writes the input with the given number. Each input must cause one output record.
    """

    def __init__(self, cluster: Cluster, topic: str, partitions: int, write: Callable[[int], None]) -> None:
        create_topic(cluster, topic, partitions)
        self.written = 0
        self.results: list[tuple[bytes | None, bytes | None]] = []
        self._cluster = cluster
        self._write = write
        self._consumer = Consumer(
            {
                "bootstrap.servers": cluster.bootstrap,
                "group.id": "unused",
                "enable.auto.commit": False,
                "isolation.level": "read_committed",
                "auto.offset.reset": "earliest",
                "topic.metadata.refresh.interval.ms": 2000,
            }
        )
        self._consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])

    def close(self) -> None:
        self._consumer.close()

    def until(self, condition: Callable[[], bool], what: str, inputs_per_poll: int = 10) -> None:
        def step() -> bool:
            for _ in range(inputs_per_poll):
                self._write(self.written)
                self.written += 1
            messages = self._consumer.consume(10_000, POLL_S)
            # The consumer also reports errors that it retries.
            self.results += [(message.key(), message.value()) for message in messages if message.error() is None]
            return condition()

        wait_until(step, TIMEOUT_S, what)

    def until_progress(self) -> None:
        """Continue until an input that is not yet written has its result."""
        before = self.written
        self.until(lambda: len(self.results) > before, "new inputs are processed")

    def until_compacted(self, *topics: str) -> None:
        """Continue until the cleaner of each running node has removed further records of each topic."""
        nodes = [node for node in self._cluster.nodes if node.process.alive]
        before = {(node, topic): compacted_records(node, topic) for node in nodes for topic in topics}
        for (node, topic), count in before.items():
            self.until(
                lambda: compacted_records(node, topic) > count,  # noqa: B023  # called before the next iteration
                f"node {node.number} compacts {topic}",
            )

    def survive_kill(self, node: Node, *compacted: str) -> None:
        """Kill and restart a node. Processing and compaction must continue without it and with it."""
        self.until_progress()
        node.kill()
        self.until_progress()
        self.until_compacted(*compacted)
        node.start()
        self.until(lambda: len(node.known_brokers()) == len(self._cluster.nodes), "the node is back")
        self.until_compacted(*compacted)

    def finish(self) -> None:
        """Stop writing, and wait for the remaining results."""
        self.until(lambda: len(self.results) >= self.written, "all inputs are processed", inputs_per_poll=0)


@variants
def test_streams(cluster: Cluster, all_kills: bool, tmp_path: Path) -> None:
    classpath = f"{APPS}/streams/*:{LIBRARY}/*"
    classes = compile_java(Path(__file__).with_name("Balances.java"), classpath, tmp_path / "classes")
    changelog = "bank-accounts-changelog"
    create_topic(cluster, "payments", 2)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})

    def application(name: str) -> ServerProcess:
        """Return an instance with an empty state directory. RocksDB unpacks its library into java.io.tmpdir."""
        options = (f"-Djava.io.tmpdir={tmp_path}", "-cp", f"{classes}:{classpath}")
        command = [*JAVA, *options, "Balances", cluster.bootstrap, str(tmp_path / name)]
        return ServerProcess(command, tmp_path / f"{name}.log")

    def pay(number: int) -> None:
        producer.produce("payments", f"{number % ACCOUNTS} {number}", str(number))

    with contextlib.closing(Workload(cluster, "balances", 2, pay)) as work:
        with running(application("first")):
            work.until_progress()
            work.until_compacted(changelog)
            if all_kills:
                work.survive_kill(leader(cluster, "__transaction_state"), changelog)
                work.survive_kill(leader(cluster, changelog), changelog, "__transaction_state", "__consumer_offsets")
            work.until_progress()
            processed = work.written
        with running(application("second")) as second:
            work.until_progress()
            work.finish()

    restored = [re.findall(rf"restored (\d+) records of {changelog}-{index}", second.output()) for index in range(2)]
    assert all(restored)
    # The changelog got one record for each payment.
    assert ACCOUNTS <= sum(int(counts[0]) for counts in restored) < processed
    balances = defaultdict(list)
    for account, balance in work.results:
        assert account is not None
        assert balance is not None
        balances[int(account)].append([int(number) for number in balance.split()])
    for account_number in range(ACCOUNTS):
        amounts = list(range(account_number, work.written, ACCOUNTS))
        counts, sums = zip(*balances[account_number], strict=True)
        assert list(counts) == list(range(1, len(amounts) + 1))
        # The two input partitions interleave in any order.
        assert sorted(after - before for before, after in zip((0, *sums), sums, strict=False)) == amounts


class Worker:
    """A Connect worker in distributed mode, with exactly-once source connectors."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self._url = f"http://127.0.0.1:{free_ports(1)[0]}"
        config = folder / "worker.properties"
        config.write_text(
            f"""
            bootstrap.servers={cluster.bootstrap}
            listeners={self._url}
            group.id=connect
            config.storage.topic=connect-configs
            offset.storage.topic=connect-offsets
            offset.storage.partitions=2
            status.storage.topic=connect-status
            status.storage.partitions=1
            key.converter=org.apache.kafka.connect.storage.StringConverter
            value.converter=org.apache.kafka.connect.storage.StringConverter
            exactly.once.source.support=enabled
            consumer.isolation.level=read_committed
            consumer.session.timeout.ms=10000
            offset.flush.interval.ms=500
            scheduled.rebalance.max.delay.ms=0
            plugin.discovery=service_load
            """
        )
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        third_party = [str(jar) for jar in LIBRARY.iterdir() if not jar.name.startswith(("kafka", "connect"))]
        command = [*JAVA, "-cp", ":".join([f"{APPS}/connect/*", *third_party]), main, str(config)]
        self.process = ServerProcess(command, folder / "worker.log")

    def request(self, method: str, path: str, body: dict[str, str] | None = None) -> Any:
        """Call the REST API. It fails with several statuses while the worker starts or rebalances."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            assert self.process.alive
            try:
                response = requests.request(method, f"{self._url}/connectors/{path}", json=body, timeout=TIMEOUT_S)
                response.raise_for_status()
                return response.json() if response.content else None
            except requests.RequestException:
                if time.monotonic() > deadline:
                    raise
                time.sleep(POLL_S)

    def task_states(self, connector: str) -> list[str]:
        return [task["state"] for task in self.request("GET", f"{connector}/status")["tasks"]]


@variants
def test_connect(cluster: Cluster, all_kills: bool, tmp_path: Path) -> None:
    source_file, sink_file = tmp_path / "source.txt", tmp_path / "sink.txt"
    source_file.touch()
    sink_file.touch()
    source = {
        "connector.class": "FileStreamSource",
        "file": str(source_file),
        "topic": "lines",
        "exactly.once.support": "required",
    }
    sink = {"connector.class": "FileStreamSink", "file": str(sink_file), "topics": "lines"}
    worker = Worker(cluster, tmp_path)

    def append(number: int) -> None:
        with source_file.open("a") as file:
            file.write(f"<{number}>\n")

    def delivered() -> set[int]:
        return {int(number) for number in re.findall(r"<(\d+)>", sink_file.read_text())}

    def compacted_after_pause() -> bool:
        """Pause and resume the sink, which overwrites records of the config topic and the status topic."""
        for action, state in (("pause", "PAUSED"), ("resume", "RUNNING")):
            worker.request("PUT", f"sink/{action}")
            work.until(lambda: worker.task_states("sink") == [state], f"the sink is {state}")  # noqa: B023
        topics = ("connect-configs", "connect-status")
        return all(compacted_records(node, topic) > 0 for node in cluster.nodes for topic in topics)

    def finish() -> None:
        work.until_progress()
        work.finish()
        work.until(lambda: delivered() == set(range(work.written)), "the sink has all lines", inputs_per_poll=0)
        assert worker.request("GET", "source/config") == {**source, "name": "source"}

    with contextlib.closing(Workload(cluster, "lines", 1, append)) as work:
        with running(worker.process):
            worker.request("PUT", "source/config", source)
            worker.request("PUT", "sink/config", sink)
            work.until(lambda: bool(delivered()), "the sink writes")
            # After a full batch, FileStreamSource holds back the rest of its buffer until the file grows.
            source["batch.size"] = "1000000"
            worker.request("PUT", "source/config", source)
            work.until(compacted_after_pause, "the config topic and the status topic are compacted")
            work.until_compacted("connect-offsets")
            work.survive_kill(leader(cluster, "__transaction_state"), "connect-offsets")
            if all_kills:
                work.survive_kill(leader(cluster, "lines"), "connect-offsets")
                work.until_progress()
            else:
                finish()
        if all_kills:
            # The new worker has only the compacted topics to tell it the connectors and their positions.
            # If the old one left a transaction open, the new one starts when that has timed out, after 60 s.
            with running(worker.process):
                finish()

    assert [value for _, value in work.results] == [f"<{number}>".encode() for number in range(work.written)]
