"""The parts of the benchmark; each yields samples of both kinds, taken in turn.

Both clusters run all the time, and are started once. Rounds go ours, Apache, Apache, ours, …: a load of the machine that drifts meets both.
"""

import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

import psutil
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec, PartitionMetadata
from tests.support.kafka import APACHE, OURS, Cluster, Tools
from tests.support.processes import ROOT, wait_until

KINDS = (OURS, APACHE)
PATIENCE = 300
REPLICATED_WITHIN = 60
SETTINGS = {"min.insync.replicas": "2", "offsets.topic.num.partitions": "50"}
AS_SHIPPED = (
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
)
"""The options of Kafka's own start script."""
CLIENT_JAVA = ("-Xmx512M", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error")
FIRST_BYTES = 20_000_000
"""Of the first load of a kind and size, whose speed tells how many records the next ones need."""
COMPILERS = ("C1 Compiler", "C2 Compiler")
"""How the names of the threads begin in which Java compiles."""


class Sample(NamedTuple):
    part: str
    case: str
    kind: str
    figures: dict[str, float]
    plotted: tuple[str, int] | None = None
    """The panel of the plot, and the bytes of a record."""


class Options(NamedTuple):
    rounds: int
    seconds: float
    """Of each load."""
    warm_up: float
    """Seconds of loads for Apache Kafka that do not count. Java's compiler needs minutes of them on two cores."""
    last_begins: float
    """When no other round begins, by the monotonic clock."""
    sizes: Sequence[int]
    partitions: Sequence[int]


def turns(subjects: "Subjects", options: Options) -> Iterator[tuple[int, str]]:
    """The first round is whole, however late it is."""
    for number in range(options.rounds):
        if number and time.monotonic() >= options.last_begins:
            return
        for kind in list(subjects)[:: 1 if number % 2 == 0 else -1]:
            yield number, kind


def _cpu(process: int) -> float:
    """Seconds of CPU time that a process has used: to the nanosecond, where /proc counts in hundredths (see clock_getcpuclockid)."""
    return time.clock_gettime((~process << 3) | 2)


def _compiling(process: int) -> float:
    """Seconds of CPU time that Java's compilers have used."""
    used = 0
    for thread in Path(f"/proc/{process}/task").iterdir():
        with suppress(OSError):  # it has ended
            if (thread / "comm").read_text().startswith(COMPILERS):
                used += int((thread / "schedstat").read_text().split()[0])
    return used / 1e9


def _made(admin: AdminClient, topic: str, partitions: int) -> bool:
    try:
        admin.create_topics([NewTopic(topic, partitions, 3)], operation_timeout=10)[topic].result(PATIENCE)
    except KafkaException as error:
        # of an attempt whose answer came too late
        return bool(error.args[0].name() == "TOPIC_ALREADY_EXISTS")
    return True


def _records(admin: AdminClient, topic: str, partitions: int) -> int:
    """How many all replicas have; -1 while a partition has no leader."""
    latest = {TopicPartition(topic, number): OffsetSpec.latest() for number in range(partitions)}  # type: ignore[no-untyped-call]
    try:
        return int(sum(one.result(PATIENCE).offset for one in admin.list_offsets(latest).values()))
    except KafkaException:
        return -1


class Subject:
    """A running cluster, and warm clients for it."""

    def __init__(self, kind: str, folder: Path) -> None:
        self.cluster = Cluster(kind, folder / kind, 3, SETTINGS, options=AS_SHIPPED)
        # nodes are stopped on purpose: no complaints of that
        self.settings: dict[str, Any] = {"bootstrap.servers": self.cluster.bootstrap, "log_level": 2}
        self._stack = ExitStack()
        self._rates: dict[tuple[str, int], float] = {}
        """Records a second, by client and size of record."""

    def __enter__(self) -> "Subject":
        with ExitStack() as stack:
            stack.enter_context(self.cluster)
            self.tools = stack.enter_context(Tools(self.cluster, CLIENT_JAVA))
            self.admin = AdminClient(self.settings)
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stack.close()

    def cpu(self) -> float:
        """Seconds of all nodes since they began, without Java's compilers: those rest in a broker that has run for long."""
        return sum(_cpu(node.process.pid) - _compiling(node.process.pid) for node in self.cluster.nodes)

    def memory(self) -> float:
        """MiB of the largest node."""
        found = (psutil.Process(node.process.pid).memory_info().rss for node in self.cluster.nodes)
        return float(max(found)) / (1 << 20)

    def topic(self, name: str, partitions: int) -> str:
        """A new topic, as soon as the cluster can make one and its leaders answer."""
        # not self.admin: it waits between its attempts to reach a cluster that was stopped
        admin = AdminClient(self.settings)
        wait_until(lambda: _made(admin, name, partitions), PATIENCE, f"the topic {name}")
        wait_until(lambda: _records(admin, name, partitions) == 0, PATIENCE, f"the leaders of {name}")
        return name

    def producer(self) -> Producer:
        return Producer({**self.settings, "acks": "all", "linger.ms": 0})

    def remove(self, name: str) -> None:
        self.admin.delete_topics([name], operation_timeout=PATIENCE)[name].result(PATIENCE)

    def count(self, client: str, size: int, seconds: float) -> int:
        """How many records ``client`` writes in so long."""
        rate = self._rates.get((client, size))
        return max(1000, int(FIRST_BYTES / size if rate is None else rate * seconds))

    def write(self, client: str, topic: str, partitions: int, count: int, size: int, acks: str) -> dict[str, float]:
        """Until all replicas have all records. ``records`` says how many were acknowledged: ProducerPerformance goes on after errors."""
        work = {"java": self._java_produce, "confluent": self._confluent_produce}[client]
        before = self.cpu()
        found = {"records": count, **work(topic, count, size, acks)}
        self._replicated(topic, partitions, int(found["records"]))
        found |= self._cost(before, found["records"], size)
        self._rates[client, size] = found["per_second"]
        return found

    def read(self, client: str, topic: str, count: int, size: int) -> dict[str, float]:
        work = {"java": self._java_consume, "confluent": self._confluent_consume}[client]
        before = self.cpu()
        return work(topic, count) | self._cost(before, count, size)

    def _cost(self, before: float, count: float, size: int) -> dict[str, float]:
        """What so many records have cost the brokers since ``cpu`` was ``before``."""
        used = self.cpu() - before
        return {"per_cpu": count / used, "cpu_per_gb": used / (count * size / 1e9)}

    def _replicated(self, topic: str, partitions: int, count: int) -> None:
        """Followers are behind when the leader alone acknowledges."""
        until = time.monotonic() + REPLICATED_WITHIN
        while (there := _records(self.admin, topic, partitions)) < count:
            if time.monotonic() > until:
                raise RuntimeError(f"{topic} has {there} records after {REPLICATED_WITHIN} s, expected {count}")
            time.sleep(0.05)

    def _java_produce(self, topic: str, count: int, size: int, acks: str) -> dict[str, float]:
        settings = (f"bootstrap.servers={self.cluster.bootstrap}", f"acks={acks}", "linger.ms=5", "batch.size=65536")
        load = ("--topic", topic, "--num-records", str(count), "--record-size", str(size), "--throughput", "-1")
        printed = self.tools.run("org.apache.kafka.tools.ProducerPerformance", *load, "--command-property", *settings)
        total = printed.splitlines()[-1]
        rate = re.search(r"(\d+) records sent, ([\d.]+) records/sec", total)
        cuts = {name: float(value) for value, name in re.findall(r"(\d+) ms (\d+)th", total)}
        assert rate is not None, printed
        return {"records": int(rate[1]), "per_second": float(rate[2]), "p50_ms": cuts["50"], "p99_ms": cuts["99"]}

    def _java_consume(self, topic: str, count: int) -> dict[str, float]:
        load = ("--topic", topic, "--num-records", str(count), "--timeout", str(PATIENCE * 1000))
        lines = self.tools.admin("ConsumerPerformance", *load).splitlines()
        head = next(line for line in lines if line.startswith("start.time"))
        figures = dict(zip(head.split(", "), lines[-1].split(", "), strict=True))
        if int(figures["data.consumed.in.nMsg"]) < count:
            raise RuntimeError(f"not everything was read: {lines}")
        return {"per_second": float(figures["fetch.nMsg.sec"])}

    def _confluent_produce(self, topic: str, count: int, size: int, acks: str) -> dict[str, float]:
        return self.worker("produce", topic, count, str(size), acks)

    def _confluent_consume(self, topic: str, count: int) -> dict[str, float]:
        return self.worker("consume", topic, count)

    def worker(self, what: str, topic: str, count: int, *rest: str) -> dict[str, float]:
        module = [sys.executable, "-m", "benchmarks.kafka.worker"]
        command = [*module, what, self.cluster.bootstrap, topic, str(count), *rest]
        found: dict[str, float] = json.loads(subprocess.run(command, check=True, capture_output=True, cwd=ROOT).stdout)
        return found


Subjects = dict[str, Subject]
"""By kind."""


def load(subjects: Subjects, options: Options) -> Iterator[Sample]:
    """Rates, latencies, CPU time and memory: Kafka's own tools, then confluent-kafka."""
    for kind, subject in subjects.items():
        yield Sample("load", "", kind, {"memory, idle (MiB, largest node)": subject.memory()})
        _warm_up(subject, options, options.warm_up if kind == APACHE else 0)
    cases = [(size, count, acks) for size in options.sizes for count in options.partitions for acks in ("1", "all")]
    for number, kind in turns(subjects, options):
        for size, partitions, acks in cases:
            case = f"{size:,} B, {partitions} partition{'s' if partitions > 1 else ''}, acks={acks}"
            name = f"load-{number}-{size}-{partitions}-{acks}"
            for work, figures in _loads(subjects[kind], name, partitions, size, acks, options.seconds):
                plotted = (work, size) if (partitions, acks) == (max(options.partitions), "all") else None
                yield Sample("load", f"{case}: {work}", kind, figures, plotted)
    for kind, subject in subjects.items():
        yield Sample("load", "", kind, {"memory, after the load (MiB, largest node)": subject.memory()})


def _warm_up(subject: Subject, options: Options, seconds: float) -> None:
    """At least two loads of each size: the first tells the speed for the second."""
    until = time.monotonic() + seconds
    number = 0
    while number < 2 or time.monotonic() < until:
        for size in options.sizes:
            acks = ("all", "1")[number % 2]
            for _ in _loads(subject, f"warm-{size}-{number}", 3, size, acks, 2 * options.seconds):
                pass
        number += 1


def _loads(
    subject: Subject, name: str, partitions: int, size: int, acks: str, seconds: float
) -> Iterator[tuple[str, dict[str, float]]]:
    for client, writing, reading in (
        ("java", "ProducerPerformance", "ConsumerPerformance"),
        ("confluent", "confluent-kafka, writing", "confluent-kafka, reading"),
    ):
        topic = subject.topic(f"{name}-{client}", partitions)
        count = subject.count(client, size, seconds)
        written = subject.write(client, topic, partitions, count, size, acks)
        if written["records"] < count:
            print(f"# {topic}: {written['records']} of {count} records were acknowledged", file=sys.stderr)
        yield writing, written
        yield reading, subject.read(client, topic, int(written["records"]), size)
        subject.remove(topic)


def latency(subjects: Subjects, options: Options) -> Iterator[Sample]:
    """One record at a time, from the call that sends it to the consumer that has it."""
    count = max(100, int(200 * options.seconds))
    for subject in subjects.values():
        _trip(subject, "trip", count, "all")
    for number, kind in turns(subjects, options):
        for acks in ("1", "all"):
            figures = _trip(subjects[kind], f"trip-{number}-{acks}", count, acks)
            yield Sample("latency", f"one record at a time, acks={acks}", kind, figures)


def _trip(subject: Subject, name: str, count: int, acks: str) -> dict[str, float]:
    """On a topic of its own, where nothing is that the consumer could take for the next record."""
    return subject.worker("trip", subject.topic(name, 1), count, "100", acks)


def failover(subjects: Subjects, options: Options) -> Iterator[Sample]:
    """From kill -9 of the partition's leader to the next acknowledged record, with the default session timeout of 9 s."""
    for subject in subjects.values():
        subject.topic("failover", 1)
    for _, kind in turns(subjects, options):
        subject = subjects[kind]
        producer = subject.producer()
        _write(producer, "failover")
        wait_until(lambda one=subject: len(_partition(one).isrs) == 3, PATIENCE, "all replicas are in sync")  # type: ignore[misc]
        leader = subject.cluster.node(_partition(subject).leader)
        began = time.perf_counter()
        leader.kill()
        _write(producer, "failover")
        figures = {"kill -9 of the leader to the next acknowledged record (s)": time.perf_counter() - began}
        yield Sample("failover", "", kind, figures)
        leader.start()
        subject.cluster.serving()


def _partition(subject: Subject) -> PartitionMetadata:
    return subject.admin.list_topics("failover", PATIENCE).topics["failover"].partitions[0]


def start(subjects: Subjects, options: Options) -> Iterator[Sample]:
    """From exec of three nodes that have run before to the first record that all of them acknowledged."""
    for number, kind in turns(subjects, options):
        subject = subjects[kind]
        for node in subject.cluster.nodes:
            node.stop()
        began = time.perf_counter()
        subject.cluster.start()
        subject.cluster.serving()
        served = time.perf_counter() - began
        _write(subject.producer(), subject.topic(f"start-{number}", 1))
        wrote = time.perf_counter() - began
        figures = {"all nodes know one another (s)": served, "first acknowledged record (s)": wrote}
        yield Sample("start", "", kind, {**figures, "memory then (MiB, largest node)": subject.memory()})


def _write(producer: Producer, topic: str) -> None:
    """One record, acknowledged."""
    errors: list[Any] = []
    producer.produce(topic, b"x", partition=0, on_delivery=lambda error, _: errors.append(error))
    if producer.flush(PATIENCE) or errors != [None]:
        raise RuntimeError(f"the record is not acknowledged: {errors}")


PARTS: dict[str, Callable[[Subjects, Options], Iterator[Sample]]] = {
    "load": load,
    "latency": latency,
    "failover": failover,
    "start": start,
}
