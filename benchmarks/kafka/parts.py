"""The parts of the Kafka benchmark. Each part yields samples of Quorate, of Apache Kafka and of a baseline.

The clusters start once and run throughout. The order of measurement is Quorate, Apache, Apache, Quorate, and so on, so
that a drift in the machine's load affects them equally.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

import psutil
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec, PartitionMetadata
from tests.support.kafka import APACHE, OURS, Cluster, Tools
from tests.support.processes import ROOT, wait_until

KINDS = (OURS, APACHE)
BASELINE = "baseline"
"""The kind of a cluster that runs another checkout of Quorate."""
TIMEOUT = 300
REPLICATION_TIMEOUT = 60
SETTINGS = {"min.insync.replicas": "2", "offsets.topic.num.partitions": "50"}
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
FIRST_LOAD_BYTES = 20_000_000
"""The size of the first load of each client and record size. Its rate determines the record count of later loads."""
JIT_THREADS = ("C1 Compiler", "C2 Compiler")
"""The name prefixes of the JVM's JIT compiler threads."""


class Sample(NamedTuple):
    part: str
    case: str
    kind: str
    figures: dict[str, float]
    plot_key: tuple[str, int] | None = None
    """The plot panel and the record size in bytes."""


class Options(NamedTuple):
    rounds: int
    seconds: float
    """The duration of each load."""
    warm_up: float
    """Seconds of unmeasured load for Apache Kafka. On two cores, the JIT compiler needs minutes."""
    deadline: float
    """The monotonic time after which no further round starts."""
    sizes: Sequence[int]
    partitions: Sequence[int]
    baseline: Path | None
    """The checkout that the kind ``BASELINE`` runs."""


def schedule(targets: "Clusters", options: Options) -> Iterator[tuple[int, str]]:
    """Yield the round number and the implementation to measure. The first round runs even after the deadline."""
    for number in range(options.rounds):
        if number and time.monotonic() >= options.deadline:
            return
        for kind in list(targets)[:: 1 if number % 2 == 0 else -1]:
            yield number, kind


def _cpu(process: int) -> float:
    """Return the CPU seconds of a process.

    This clock (see clock_getcpuclockid) has nanosecond resolution, while /proc counts in ticks of 10 ms.
    """
    return time.clock_gettime((~process << 3) | 2)


def _jit_cpu(process: int) -> float:
    """Return the CPU seconds of the JIT compiler threads."""
    used = 0
    for thread in Path(f"/proc/{process}/task").iterdir():
        with suppress(OSError):  # The thread has exited.
            if (thread / "comm").read_text().startswith(JIT_THREADS):
                used += int((thread / "schedstat").read_text().split()[0])
    return used / 1e9


def _try_create_topic(admin: AdminClient, topic: str, partitions: int, replicas: int) -> bool:
    try:
        admin.create_topics([NewTopic(topic, partitions, replicas)], operation_timeout=10)[topic].result(TIMEOUT)
    except KafkaException as error:
        # An earlier attempt may have succeeded after its timeout.
        return bool(error.args[0].name() == "TOPIC_ALREADY_EXISTS")
    return True


def _replicated_records(admin: AdminClient, topic: str, partitions: int) -> int:
    """Return the number of fully replicated records, or -1 while a partition has no leader."""
    latest = {TopicPartition(topic, number): OffsetSpec.latest() for number in range(partitions)}  # type: ignore[no-untyped-call]
    try:
        return int(sum(one.result(TIMEOUT).offset for one in admin.list_offsets(latest).values()))
    except KafkaException:
        return -1


class ClusterUnderTest:
    """A running cluster and its warmed-up clients."""

    def __init__(self, kind: str, folder: Path, baseline: Path | None = None, size: int = 3) -> None:
        prefix = ["env", f"PYTHONPATH={baseline}/src"] if kind == BASELINE else []
        hosts = [("127.0.0.1", prefix)] * size
        program = APACHE if kind == APACHE else OURS
        self.cluster = Cluster(program, folder / kind, size, SETTINGS, hosts, BROKER_JVM_OPTIONS)
        # The benchmark stops nodes on purpose, so the client should not log connection errors.
        self.settings: dict[str, Any] = {"bootstrap.servers": self.cluster.bootstrap, "log_level": 2}
        self._stack = ExitStack()
        self._rates: dict[tuple[str, int], float] = {}
        """Records per second, by client and record size."""

    def __enter__(self) -> "ClusterUnderTest":
        with ExitStack() as stack:
            stack.enter_context(self.cluster)
            self.admin = AdminClient(self.settings)
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stack.close()

    @cached_property
    def tools(self) -> Tools:
        return self._stack.enter_context(Tools(self.cluster, CLIENT_JVM_OPTIONS))

    def cpu(self) -> float:
        """Return the total CPU seconds of all nodes, excluding JIT compilation, which stops in a long-running
        broker.
        """
        return sum(_cpu(node.process.pid) - _jit_cpu(node.process.pid) for node in self.cluster.nodes)

    def memory(self) -> float:
        """Return the resident memory of the largest node in MiB."""
        result = (psutil.Process(node.process.pid).memory_info().rss for node in self.cluster.nodes)
        return float(max(result)) / (1 << 20)

    def topic(self, name: str, partitions: int) -> str:
        """Create a topic as soon as the cluster can, and wait until its leaders respond."""
        # Use a new client: self.admin backs off between reconnects after the cluster was stopped.
        admin = AdminClient(self.settings)
        replicas = len(self.cluster.nodes)
        wait_until(lambda: _try_create_topic(admin, name, partitions, replicas), TIMEOUT, f"the topic {name}")
        wait_until(lambda: _replicated_records(admin, name, partitions) == 0, TIMEOUT, f"the leaders of {name}")
        return name

    def producer(self) -> Producer:
        return Producer({**self.settings, "acks": "all", "linger.ms": 0})

    def remove(self, name: str) -> None:
        self.admin.delete_topics([name], operation_timeout=TIMEOUT)[name].result(TIMEOUT)

    def count(self, client: str, size: int, seconds: float) -> int:
        """Return the number of records that ``client`` writes in ``seconds``."""
        rate = self._rates.get((client, size))
        return max(1000, int(FIRST_LOAD_BYTES / size if rate is None else rate * seconds))

    def write(self, client: str, topic: str, partitions: int, count: int, size: int, acks: str) -> dict[str, float]:
        """Produce records and wait until they are fully replicated.

        The ``records`` figure is the number of acknowledged records, because ProducerPerformance continues after
        errors.
        """
        work = {"java": self._java_produce, "confluent": self._confluent_produce}[client]
        before = self.cpu()
        result = {"records": count, **work(topic, count, size, acks)}
        self._wait_replicated(topic, partitions, int(result["records"]))
        result |= self._cost(before, result["records"], size)
        self._rates[client, size] = result["per_second"]
        return result

    def read(self, client: str, topic: str, count: int, size: int) -> dict[str, float]:
        work = {"java": self._java_consume, "confluent": self._confluent_consume}[client]
        before = self.cpu()
        return work(topic, count) | self._cost(before, count, size)

    def _cost(self, before: float, count: float, size: int) -> dict[str, float]:
        """Return the brokers' CPU cost of ``count`` records. ``before`` is the earlier result of ``cpu()``."""
        used = self.cpu() - before
        return {"per_cpu": count / used, "cpu_per_gb": used / (count * size / 1e9)}

    def _wait_replicated(self, topic: str, partitions: int, count: int) -> None:
        """Wait until all replicas have ``count`` records. With acks=1, followers lag behind the acknowledgements."""
        deadline = time.monotonic() + REPLICATION_TIMEOUT
        while (replicated := _replicated_records(self.admin, topic, partitions)) < count:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{topic} has {replicated} records after {REPLICATION_TIMEOUT} s, expected {count}")
            time.sleep(0.05)

    def _java_produce(self, topic: str, count: int, size: int, acks: str) -> dict[str, float]:
        settings = (f"bootstrap.servers={self.cluster.bootstrap}", f"acks={acks}", "linger.ms=5", "batch.size=65536")
        load = ("--topic", topic, "--num-records", str(count), "--record-size", str(size), "--throughput", "-1")
        output = self.tools.run("org.apache.kafka.tools.ProducerPerformance", *load, "--command-property", *settings)
        total = output.splitlines()[-1]
        rate = re.search(r"(\d+) records sent, ([\d.]+) records/sec", total)
        percentiles = {name: float(value) for value, name in re.findall(r"(\d+) ms (\d+)th", total)}
        assert rate is not None, output
        return {
            "records": int(rate[1]),
            "per_second": float(rate[2]),
            "p50_ms": percentiles["50"],
            "p99_ms": percentiles["99"],
        }

    def _java_consume(self, topic: str, count: int) -> dict[str, float]:
        load = ("--topic", topic, "--num-records", str(count), "--timeout", str(TIMEOUT * 1000))
        lines = self.tools.admin("ConsumerPerformance", *load).splitlines()
        head = next(line for line in lines if line.startswith("start.time"))
        figures = dict(zip(head.split(", "), lines[-1].split(", "), strict=True))
        if int(figures["data.consumed.in.nMsg"]) < count:
            raise RuntimeError(f"ConsumerPerformance read fewer than {count} records: {lines}")
        return {"per_second": float(figures["fetch.nMsg.sec"])}

    def _confluent_produce(self, topic: str, count: int, size: int, acks: str) -> dict[str, float]:
        return self.worker("produce", topic, count, str(size), acks)

    def _confluent_consume(self, topic: str, count: int) -> dict[str, float]:
        return self.worker("consume", topic, count)

    def worker(self, mode: str, topic: str, count: int, *rest: str) -> dict[str, float]:
        module = [sys.executable, "-m", "benchmarks.kafka.worker"]
        command = [*module, mode, self.cluster.bootstrap, topic, str(count), *rest]
        result: dict[str, float] = json.loads(subprocess.run(command, check=True, capture_output=True, cwd=ROOT).stdout)
        return result


Clusters = dict[str, ClusterUnderTest]
"""The clusters, by implementation."""


def load(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure throughput, latency, CPU time and memory, first with Kafka's tools and then with confluent-kafka."""
    for kind, target in targets.items():
        yield Sample("load", "", kind, {"memory, idle (MiB, largest node)": target.memory()})
        _warm_up(target, options, options.warm_up if kind == APACHE else 0)
    cases = [(size, count, acks) for size in options.sizes for count in options.partitions for acks in ("1", "all")]
    for number, kind in schedule(targets, options):
        for size, partitions, acks in cases:
            case = f"{size:,} B, {partitions} partition{'s' if partitions > 1 else ''}, acks={acks}"
            name = f"load-{number}-{size}-{partitions}-{acks}"
            for work, figures in _loads(targets[kind], name, partitions, size, acks, options.seconds):
                plot_key = (work, size) if (partitions, acks) == (max(options.partitions), "all") else None
                yield Sample("load", f"{case}: {work}", kind, figures, plot_key)
    for kind, target in targets.items():
        yield Sample("load", "", kind, {"memory, after the load (MiB, largest node)": target.memory()})


def _warm_up(target: ClusterUnderTest, options: Options, seconds: float) -> None:
    """Run at least two loads of each size. The rate of the first determines the length of the second."""
    deadline = time.monotonic() + seconds
    number = 0
    while number < 2 or time.monotonic() < deadline:
        for size in options.sizes:
            acks = ("all", "1")[number % 2]
            for _ in _loads(target, f"warm-{size}-{number}", 3, size, acks, 2 * options.seconds):
                pass
        number += 1


def _loads(
    target: ClusterUnderTest, name: str, partitions: int, size: int, acks: str, seconds: float
) -> Iterator[tuple[str, dict[str, float]]]:
    for client, writing, reading in (
        ("java", "ProducerPerformance", "ConsumerPerformance"),
        ("confluent", "confluent-kafka, writing", "confluent-kafka, reading"),
    ):
        topic = target.topic(f"{name}-{client}", partitions)
        count = target.count(client, size, seconds)
        written = target.write(client, topic, partitions, count, size, acks)
        if written["records"] < count:
            print(f"# {topic}: {written['records']} of {count} records were acknowledged", file=sys.stderr)
        yield writing, written
        yield reading, target.read(client, topic, int(written["records"]), size)
        target.remove(topic)


def latency(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure the end-to-end latency from producer to consumer, one record at a time."""
    count = max(100, int(200 * options.seconds))
    for target in targets.values():
        _end_to_end(target, "trip", count, "all")
    for number, kind in schedule(targets, options):
        for acks in ("1", "all"):
            figures = _end_to_end(targets[kind], f"trip-{number}-{acks}", count, acks)
            yield Sample("latency", f"one record at a time, acks={acks}", kind, figures)


def _end_to_end(target: ClusterUnderTest, name: str, count: int, acks: str) -> dict[str, float]:
    """Measure on a new topic, so that the consumer cannot mistake an old record for the expected one."""
    return target.worker("trip", target.topic(name, 1), count, "100", acks)


def failover(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure the time from kill -9 of the partition leader to the next acknowledged record.

    The brokers use the default session timeout of 9 s.
    """
    for target in targets.values():
        target.topic("failover", 1)
    for _, kind in schedule(targets, options):
        target = targets[kind]
        producer = target.producer()
        _write(producer, "failover")
        wait_until(lambda one=target: len(_partition(one).isrs) == 3, TIMEOUT, "all replicas are in sync")  # type: ignore[misc]
        leader = target.cluster.node(_partition(target).leader)
        started = time.perf_counter()
        leader.kill()
        _write(producer, "failover")
        figures = {"kill -9 of the leader to the next acknowledged record (s)": time.perf_counter() - started}
        yield Sample("failover", "", kind, figures)
        leader.start()
        target.cluster.serving()


def _partition(target: ClusterUnderTest) -> PartitionMetadata:
    return target.admin.list_topics("failover", TIMEOUT).topics["failover"].partitions[0]


def start(targets: Clusters, options: Options) -> Iterator[Sample]:
    """Measure the time from starting a new cluster of three nodes to the first record acknowledged with acks=all.

    A restart would be unfair to Apache Kafka, whose brokers may have to wait until their old sessions expire.
    """
    for _, kind in schedule(targets, options):
        with tempfile.TemporaryDirectory(prefix="quorate-kafka-") as folder:
            target = ClusterUnderTest(kind, Path(folder), options.baseline)
            started = time.perf_counter()
            with target.cluster:
                served = time.perf_counter() - started
                _write(target.producer(), target.topic("start", 1))
                wrote = time.perf_counter() - started
                figures = {"all nodes see each other (s)": served, "first acknowledged record (s)": wrote}
                figures["memory at startup (MiB, largest node)"] = target.memory()
        yield Sample("start", "", kind, figures)


def _write(producer: Producer, topic: str) -> None:
    """Produce one record and wait for its acknowledgement."""
    errors: list[Any] = []
    producer.produce(topic, b"x", partition=0, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(TIMEOUT) or errors != [None]:
        raise RuntimeError(f"the record was not acknowledged: {errors}")
