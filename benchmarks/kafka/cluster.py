"""The clusters of the Kafka benchmark. Most sections share one of each kind, so that Apache's JVMs warm up once.

Unless a section says otherwise, a cluster has three brokers, a topic has three replicas and ``min.insync.replicas=2``,
and CPU time is the total of the brokers. The other settings are the defaults, with three exceptions: the waits before
deletion and compaction are shorter, a group's first rebalance is not delayed, and the members of the large group never
expire. The brokers validate every record, which is the default.

Apache Kafka is warmed up with the loads of each section, and the time of its JIT compiler threads is not counted.
"""

import itertools
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.kafka import APACHE, OURS, Cluster, Node, Tools
from tests.support.kafka_wire import Wire
from tests.support.processes import ROOT, wait_until

from benchmarks import usage
from benchmarks.comparison import ORIGINAL, Comparison, Figures
from benchmarks.kafka import raw
from quorate.servers.kafka.protocol import Api

TIMEOUT = 300
SETTINGS = {
    "min.insync.replicas": "2",
    # Background work starts soon, so that it does not fall into a later measurement.
    "log.initial.task.delay.ms": "1000",
    "log.segment.delete.delay.ms": "100",
    "log.cleaner.backoff.ms": "1000",
    # The members of the large group send no heartbeats.
    "group.consumer.session.timeout.ms": "3600000",
    "group.consumer.max.session.timeout.ms": "3600000",
}
BROKER_JVM_OPTIONS = (
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
)
"""The JVM options of Kafka's start script."""
CLIENT_JVM_OPTIONS = ("-Xmx512M", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error")
_UNKNOWN_TOPIC_OR_PARTITION = 3
JIT_THREADS = ("C1 Compiler", "C2 Compiler")
"""The name prefixes of the JVM's JIT compiler threads."""


def _jit_cpu(process: int) -> float:
    """Return the CPU seconds of the JIT compiler threads."""
    used = 0
    for thread in Path(f"/proc/{process}/task").iterdir():
        with suppress(OSError):  # The thread has exited.
            if (thread / "comm").read_text().startswith(JIT_THREADS):
                used += int((thread / "schedstat").read_text().split()[0])
    return used / 1e9


def _try_create_topic(admin: AdminClient, topic: NewTopic) -> bool:
    try:
        admin.create_topics([topic], operation_timeout=10)[topic.topic].result(TIMEOUT)
    except KafkaException as error:
        # An earlier attempt may have succeeded after its timeout.
        return bool(error.args[0].name() == "TOPIC_ALREADY_EXISTS")
    return True


class ClusterUnderTest:
    """A cluster of one kind. ``with target.cluster`` runs it.

    Attributes:
        first: The broker that has the topics without replication.
        rates: The records per second of earlier loads, which determine the length of the next.
        counted: The CPU seconds in all measurements since the last ``Bench.note``.
        compiling: The CPU seconds of the JIT compiler in the same measurements.
    """

    def __init__(self, kind: str, folder: Path, prefix: list[str], size: int) -> None:
        program = APACHE if kind == ORIGINAL else OURS
        self.cluster = Cluster(program, folder, size, SETTINGS, [("127.0.0.1", prefix)] * size, BROKER_JVM_OPTIONS)
        self.first = self.cluster.nodes[0]
        # The benchmark stops nodes on purpose, so the client should not log connection errors.
        self.settings: dict[str, Any] = {"bootstrap.servers": self.cluster.bootstrap, "log_level": 2}
        self.rates: dict[object, float] = {}
        self.counted = self.compiling = 0.0
        self._numbers = itertools.count()

    @cached_property
    def admin(self) -> AdminClient:
        return AdminClient(self.settings)

    def connect(self) -> Wire:
        return Wire(self.first.host, self.first.port, TIMEOUT)

    def cpu(self, *nodes: Node) -> tuple[float, float]:
        """Return the CPU seconds of these nodes, or of all: without the JIT compiler, and of the JIT compiler."""
        pids = [node.process.pid for node in nodes or self.cluster.nodes]
        total, compiling = usage.cpu_seconds(pids), sum(map(_jit_cpu, pids))
        return total - compiling, compiling

    def stopwatch(self, *nodes: Node) -> Callable[[], float]:
        """Return a function that gives the CPU seconds from now on. A long-running JVM has stopped compiling."""
        before = self.cpu(*nodes)

        def stop() -> float:
            counted, compiling = (now - then for now, then in zip(self.cpu(*nodes), before, strict=True))
            self.counted += counted
            self.compiling += compiling
            return counted

        return stop

    def memory(self) -> float:
        """Return the resident memory of the largest node in MiB."""
        return max(usage.resident_mib(node.process.pid) for node in self.cluster.nodes)

    def create(self, partitions: int, replicated: bool = True, config: Mapping[str, str] = {}) -> str:
        """Create a topic on all brokers, or only on the first. Return its name once its leaders respond."""
        name = f"topic{next(self._numbers)}"
        if replicated:
            topic = NewTopic(name, partitions, len(self.cluster.nodes), config=dict(config))
        else:
            assignment = [[self.first.number]] * partitions
            topic = NewTopic(
                name, partitions, replica_assignment=assignment, config={"min.insync.replicas": "1", **config}
            )
        wait_until(lambda: _try_create_topic(self.admin, topic), TIMEOUT, f"the topic {name}")
        self.wait_replicated(name, partitions, 0)
        return name

    @contextmanager
    def topic(self, partitions: int, replicated: bool = True, config: Mapping[str, str] = {}) -> Iterator[str]:
        """Create a topic for the block. Afterwards, wait until its files are deleted."""
        name = self.create(partitions, replicated, config)
        yield name
        self.admin.delete_topics([name], operation_timeout=TIMEOUT)[name].result(TIMEOUT)
        folders = [node.folder / "data" for node in self.cluster.nodes]
        wait_until(lambda: not any(any(one.glob(f"{name}-*")) for one in folders), TIMEOUT, f"{name} is deleted")

    def wait_replicated(self, topic: str, partitions: int, count: int) -> None:
        """Wait until all replicas have ``count`` records. With acks=1, followers lag behind the acknowledgements."""
        # librdkafka's admin client can keep reporting a new topic as unknown, so this asks every broker itself.
        latest = [{"name": topic, "partitions": [{"partition_index": n, "timestamp": -1} for n in range(partitions)]}]

        def is_replicated() -> bool:
            rows = []
            for node in self.cluster.nodes:
                with Wire(node.host, node.port, TIMEOUT) as wire:
                    rows += raw.call(wire, Api.LIST_OFFSETS, 5, replica_id=-1, topics=latest)["topics"][0]["partitions"]
            ends = {row["partition_index"]: row["offset"] for row in rows if not row["error_code"]}
            is_known = all(row["error_code"] != _UNKNOWN_TOPIC_OR_PARTITION for row in rows)
            if is_known and len(ends) == partitions and sum(ends.values()) >= count:
                return True
            time.sleep(0.05)  # The brokers' CPU time for these requests counts.
            return False

        wait_until(is_replicated, TIMEOUT, f"all replicas of {topic} have {count} records")

    def worker(self, mode: str, topic: str, count: int, *rest: str) -> Figures:
        """Run a confluent-kafka client (worker.py)."""
        module = [sys.executable, "-m", "benchmarks.kafka.worker"]
        command = [*module, mode, self.cluster.bootstrap, topic, str(count), *rest]
        result: Figures = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, cwd=ROOT).stdout)
        return result


Targets = dict[str, ClusterUnderTest]
"""The clusters, by kind."""


class Bench:
    """What the sections share: the options, the warm clusters, and the JVM of Kafka's tools."""

    def __init__(self, comparison: Comparison) -> None:
        self.comparison = comparison
        self._stack = ExitStack()
        self._shared: Targets = {}
        self._tools: Tools | None = None
        self._warmed_up = 0.0

    def close(self) -> None:
        self._stack.close()
        self._shared, self._tools, self._warmed_up = {}, None, 0.0

    @property
    def shared(self) -> Targets:
        """The clusters of three brokers. They start on first use."""
        if not self._shared:
            self._shared = self._stack.enter_context(self._running(self.comparison.kinds, 3))
        return self._shared

    @property
    def tools(self) -> Tools:
        """One JVM is the client of all clusters, so it is equally warm for each."""
        if self._tools is None:
            cluster = next(iter(self.shared.values())).cluster
            self._tools = self._stack.enter_context(Tools(cluster, CLIENT_JVM_OPTIONS))
        return self._tools

    @contextmanager
    def fresh(self, kinds: Iterable[str], size: int) -> Iterator[Targets]:
        """Run new clusters for the block, after stopping the shared ones."""
        self.close()
        with self._running(kinds, size) as targets:
            yield targets

    @contextmanager
    def _running(self, kinds: Iterable[str], size: int) -> Iterator[Targets]:
        with ExitStack() as stack:
            targets = {}
            for kind in kinds:
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-kafka-")))
                targets[kind] = ClusterUnderTest(kind, folder, self.comparison.prefix(kind), size)
                stack.enter_context(targets[kind].cluster)
            yield targets

    def warm_up(self, work: Callable[[str], object], share: float) -> None:
        """Call ``work`` once with each kind, and repeat it with Apache Kafka for this share of ``--warm-up``."""
        seconds = 0 if self.comparison.quick else share * self.comparison.arguments.warm_up
        for kind, target in self.shared.items():
            started, measured = time.monotonic(), (target.counted, target.compiling)
            work(kind)
            if kind == ORIGINAL:
                while time.monotonic() < started + seconds:
                    work(kind)
                self._warmed_up += time.monotonic() - started
            target.counted, target.compiling = measured

    def note(self) -> str:
        """Say how warm Apache Kafka was in the measurements since the last call."""
        apache = self._shared.get(ORIGINAL)
        if apache is None:
            return ""
        text = f"Apache Kafka had {self._warmed_up:.0f} s of warm-up."
        if apache.counted:
            share = 100 * apache.compiling / (apache.compiling + apache.counted)
            text += f" Its JIT compiler still took {share:.0f} % of its CPU time, which is not counted."
        apache.counted = apache.compiling = 0.0
        return text
