"""The corruption matrix for the files of Kafka's partitions, with confluent-kafka.

Each cell is one partition, so that one cluster runs all cells at once. Broker 1 is damaged, broker 2 was stopped before
the last writes, and broker 3 has everything. They start in this order.

CI flips each field of a batch in only one of the places, and ``make soak`` in all.
"""

import contextlib
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from urllib.request import urlopen

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.support import corruption
from tests.support.kafka import OURS, Cluster, Node
from tests.support.kafka_wire import Fields, Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import WaitTimeoutError, free_ports, wait_until

from quorate.servers.kafka import protocol
from quorate.servers.kafka.log import file_names
from quorate.servers.kafka.log.manifest import unpack_manifest
from quorate.servers.kafka.protocol.batches import batches, check_crc, records

SETTINGS = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "200",
    "log.cleaner.backoff.ms": "200",
    "log.segment.delete.delay.ms": "0",
    "replica.high.watermark.checkpoint.interval.ms": "100",
    "log.flush.offset.checkpoint.interval.ms": "500",
    "log.flush.start.offset.checkpoint.interval.ms": "500",
    "auto.create.topics.enable": "false",
    "min.insync.replicas": "2",
    "transaction.state.log.num.partitions": "1",
    "offsets.topic.num.partitions": "1",
}
REPLICATED, COMPACTED, SINGLE = TOPICS = "replicated", "compacted", "single"
"""``single`` has its only replica on the damaged broker."""
LAG = "min.compaction.lag.ms"
ROUNDS, OLD_FROM, LAGGING_FROM = 18, 10, 15
"""Each round is a transaction with one record per partition. Every third one is aborted."""

Damage = Callable[[Path, Path], None]
"""A function that damages the first path. The second path is an old copy of it."""
Target = Callable[[Path], Path]
Cells = dict[str, tuple[Target, Damage]]


def segment(number: int, suffix: str = file_names.LOG) -> Target:
    return lambda folder: sorted(folder.glob("*.log"))[number].with_suffix(suffix)


def named(name: str) -> Target:
    return lambda folder: folder / name


def positions(log: Path) -> list[int]:
    return [at for at, _ in batches(log.read_bytes())]


def flip(offset: int, bit: int = 0) -> Damage:
    return lambda path, old: corruption.flip_bit(path, offset, bit)


def flip_batch(number: int, offset: int, bit: int) -> Damage:
    return lambda path, old: corruption.flip_bit(path, positions(path)[number] + offset, bit)


def halve(path: Path, old: Path) -> None:
    corruption.truncate(path, path.stat().st_size // 2)


def cut_last(size: int) -> Damage:
    return lambda path, old: corruption.truncate(path, path.stat().st_size - size)


def cut_batch(path: Path, old: Path) -> None:
    corruption.truncate(path, positions(path)[-2])


def delete(path: Path, old: Path) -> None:
    corruption.delete(path)


def delete_segment(path: Path, old: Path) -> None:
    for each in path.parent.glob(f"{path.stem}.*"):
        corruption.delete(each)


def swap(path: Path, old: Path) -> None:
    corruption.swap_in(old, path)


def old_segment(path: Path, old: Path) -> None:
    """Restore all files of the segment from the time when it was active."""
    delete_segment(path, old)
    for each in old.parent.glob(f"{old.stem}.*"):
        corruption.copy(each, path.with_name(each.name))


def zero_sector(path: Path, old: Path) -> None:
    corruption.zero(path, 512, 512)


FIELDS = {
    "base offset": (7, 4),
    "base offset, high bit": (4, 2),
    "length": (11, 3),
    "length, high bit": (9, 4),
    "leader epoch": (15, 0),
    "leader epoch, high bit": (13, 2),
    "magic": (16, 0),
    "CRC": (19, 0),
    "attributes": (22, 4),
    "last offset delta": (26, 1),
    "max timestamp": (37, 0),
    "producer id": (50, 0),
    "record": (70, 0),
}
PLACES = {"closed segment": (1, 2), "active segment": (-1, 1), "last batch": (-1, -1)}
"""The index of the segment, and of the batch in it."""
INDEXES = {
    file_names.INDEX: ({"offset": (-5, 1), "position": (-1, 3), "position, high bit": (-3, 1)}, 8),
    file_names.TIME_INDEX: ({"time": (-10, 0), "time of the first entry": (2, 0), "offset": (11, 2)}, 12),
    file_names.ABORTED: ({"producer id": (9, 0), "first offset": (17, 1), "last offset": (25, 3)}, 34),
}


def _cells(every_place: bool) -> Cells:
    cells: Cells = {"nothing": (named(""), lambda path, old: None)}
    for row, (place, (number, batch)) in enumerate(PLACES.items()):
        for column, (field, bit) in enumerate(FIELDS.items()):
            if every_place or column % len(PLACES) == row:
                cells[f".log, {place}: {field}"] = segment(number), flip_batch(batch, *bit)
    for place, number in (("first", 0), ("closed", 1), ("active", -1)):
        for what, damage in (
            ("cut inside a batch", cut_last(20)),
            ("cut between batches", cut_batch),
            ("zeroed sector", zero_sector),
            ("deleted", delete),
            ("deleted with its indexes", delete_segment),
        ):
            cells[f".log, {place} segment: {what}"] = segment(number), damage
    cells[".log, closed segment: old copy"] = segment(1), swap
    cells[".log, closed segment: old copy with its indexes"] = segment(1), old_segment
    for suffix, (fields, entry) in INDEXES.items():
        for field, bit in fields.items():
            cells[f"{suffix}: {field}"] = segment(1, suffix), flip(*bit)
        for what, damage in (("cut inside an entry", cut_last(3)), ("cut", cut_last(entry)), ("deleted", delete)):
            cells[f"{suffix}: {what}"] = segment(1, suffix), damage
    for file, target, offsets in (
        (file_names.SNAPSHOT, lambda folder: max(folder.glob("*.snapshot")), (3, 20)),
        (file_names.EPOCHS, named(file_names.EPOCHS), (4, -2)),
        (file_names.METADATA, named(file_names.METADATA), (0, -5)),
        (file_names.MANIFEST, named(file_names.MANIFEST), (0, 40)),
        (file_names.WRITTEN_EPOCH, named(file_names.WRITTEN_EPOCH), (0, 3)),
    ):
        for offset in offsets:
            cells[f"{file}: byte {offset}"] = target, flip(offset)
        cells[f"{file}: cut"] = target, halve
        cells[f"{file}: deleted"] = target, delete
    cells[f"{file_names.MANIFEST}: old copy"] = named(file_names.MANIFEST), swap
    cells["folder: deleted"] = named(""), delete
    cells["folder: old copy"] = named(""), swap
    return cells


CELLS, CELLS_IN_CI = _cells(every_place=True), _cells(every_place=False)
CHECKPOINTS = (
    file_names.HIGH_WATERMARKS,
    file_names.RECOVERY_POINTS,
    file_names.START_OFFSETS,
    file_names.CLEANED_OFFSETS,
    file_names.TOPIC_IDS,
)
LOST = ("folder: deleted", *(cell for cell in CELLS if cell.startswith(file_names.METADATA)))
"""The cells after which a partition with a single replica may stay leaderless."""
SHORTENED = (*LOST, "folder: old copy")
"""The cells after which a single replica cannot know the lost offsets. It logs the loss, but reports no gap."""
HEADLESS = tuple(cell for cell in CELLS if cell.startswith(".log, first segment: deleted"))
"""The cells after which a single replica starts at its second segment."""


Key = tuple[str, int]


class Matrix:
    """The cluster with the given cells. ``expected`` has the committed values, and ``times`` each round's timestamp."""

    def __init__(self, root: Path, cells: Cells) -> None:
        self.cells = cells
        self.old = root / "old"
        self.cluster = Cluster(OURS, root, 3, SETTINGS)
        self.damaged, self.lagging, self.complete = self.cluster.nodes
        self.data = self.damaged.folder / "data"
        (self._metrics,) = free_ports(1)
        self.configure(f"quorate.metrics.address=127.0.0.1:{self._metrics}")
        self.configure("quorate.log.scrub.bytes.per.second=0")
        self.expected: list[bytes] = []
        self.times: list[int] = []

    def configure(self, line: str) -> None:
        with self.damaged.config.open("a") as file:
            file.write(f"{line}\n")

    def client(self) -> dict[str, str | int | float | bool]:
        running = [node.address for node in self.cluster.nodes if node.process.alive]
        return {"bootstrap.servers": ",".join(running), "log_level": 0}

    def describe(self, keys: Iterable[Key]) -> list[str]:
        names = list(self.cells)
        return [f"{topic}-{partition}: {names[partition]}" for topic, partition in sorted(keys)]

    def start(self, *nodes: Node) -> None:
        for node in nodes:
            node.start()
        self.cluster.serving()

    # ---- Preparation

    def prepare(self, clean: bool, checkpointed: bool = False) -> None:
        sizes = {"internal.segment.bytes": "2048", "index.interval.bytes": "300"}
        compact = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", LAG: str(1 << 40)}
        topics = [
            NewTopic(name, len(self.cells), replica_assignment=[replicas] * len(self.cells), config=sizes | config)
            for name, replicas, config in (
                (REPLICATED, [1, 2, 3], {}),
                (COMPACTED, [1, 2, 3], compact),
                (SINGLE, [1], {}),
            )
        ]
        admin = AdminClient(self.client())
        for future in admin.create_topics(topics, request_timeout=TIMEOUT_S).values():
            future.result()
        for topic in topics:
            self.cluster.wait_for_topic(topic.topic)
        producer = Producer({**self.client(), "transactional.id": "matrix", "transaction.timeout.ms": 600_000})
        producer.init_transactions(TIMEOUT_S)
        for number in range(ROUNDS):
            if number == OLD_FROM:
                self.damaged.pause()
                corruption.copy(self.data, self.old)
                self.damaged.resume()
            if number == LAGGING_FROM:
                self.lagging.stop()
            self.write(producer, number)
        checkpoint = self.data / file_names.HIGH_WATERMARKS
        count = len(TOPICS) * len(self.cells)
        wait_until(
            lambda: checkpoint.read_text().count(f" {2 * ROUNDS}\n") >= count, TIMEOUT_S, "the checkpoint is saved"
        )
        if checkpointed:
            wait_until(self.is_checkpointed, TIMEOUT_S, "the recovery points are at the ends of the logs")
        for node in (self.complete, self.damaged):
            node.stop() if clean else node.kill()

    def is_checkpointed(self) -> bool:
        paths = [self.data / f"{topic}-{n}" / file_names.MANIFEST for topic in TOPICS for n in range(len(self.cells))]
        manifests = [unpack_manifest(path.read_bytes()) for path in paths]
        return all(each is not None and each.recovery_point == 2 * ROUNDS for each in manifests)

    def write(self, producer: Producer, number: int) -> None:
        value = b"%03d" % number * 50
        self.times.append(int(time.time() * 1000) + 1)
        producer.begin_transaction()
        for topic in TOPICS:
            for partition in range(len(self.cells)):
                producer.produce(topic, value, b"%d" % number, partition, timestamp=self.times[-1])
        assert producer.flush(TIMEOUT_S) == 0
        if number % 3 == 1:
            producer.abort_transaction(TIMEOUT_S)
        else:
            producer.commit_transaction(TIMEOUT_S)
            self.expected.append(value)
        wait_until(lambda: set(self.offsets(TOPICS, -1).values()) == {2 * number + 2}, TIMEOUT_S, "all have the marker")

    def damage(self) -> None:
        for topic in TOPICS:
            for partition, (target, damage) in enumerate(self.cells.values()):
                path = target(self.data / f"{topic}-{partition}")
                damage(path, self.old / path.relative_to(self.data))

    def accept_losses(self) -> set[str]:
        """Accept the loss in each cell whose only replica waits for that, and return these cells."""
        accepted: set[int] = set()

        def all_serve() -> bool:
            # The broker that names itself as the leader has decided whether to serve.
            (topic,) = send_request(self.damaged, "Metadata", 9, topics=[{"name": SINGLE}])["topics"]
            if {row["leader_id"] for row in topic["partitions"]} != {self.damaged.number}:
                return False
            offline = [number for (_, number), offset in self.offsets([SINGLE], -2).items() if offset < 0]
            accepted.update(offline)
            chosen = [{"topic": SINGLE, "partitions": offline}]
            send_request(self.damaged, "ElectLeaders", 2, election_type=1, topic_partitions=chosen, timeout_ms=30_000)
            return not offline

        wait_until(all_serve, TIMEOUT_S, "the losses are accepted")
        return {cell for number, cell in enumerate(self.cells) if number in accepted}

    # ---- Client-side checks

    def offsets(self, topics: Sequence[str], timestamp: int) -> dict[Key, int]:
        """Return the ListOffsets result of each cell's leader, or -1 where no leader responds."""
        found = {(topic, partition): -1 for topic in topics for partition in range(len(self.cells))}
        rows = [{"partition_index": partition, "timestamp": timestamp} for partition in range(len(self.cells))]
        for node in [node for node in self.cluster.nodes if node.process.alive]:
            requested = [{"name": topic, "partitions": rows} for topic in topics]
            for topic in send_request(node, "ListOffsets", 5, replica_id=-1, topics=requested)["topics"]:
                for row in topic["partitions"]:
                    if not row["error_code"]:
                        found[topic["name"], row["partition_index"]] = row["offset"]
        return found

    def consume(self, awaited: Sequence[str]) -> tuple[dict[Key, list[bytes | None]], set[Key]]:
        """Read all cells until those of the ``awaited`` topics are at their end or have an error.

        Returns the values, and the partitions with an error. This client does not check CRCs.
        """
        values: dict[Key, list[bytes | None]] = {(topic, n): [] for topic in TOPICS for n in range(len(self.cells))}
        waiting = {key for key in values if key[0] in awaited}
        waiting -= {(SINGLE, number) for number, cell in enumerate(self.cells) if cell in LOST}
        failed: set[Key] = set()
        settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer({**self.client(), **settings, "auto.offset.reset": "error", "fetch.wait.max.ms": 50})

        def poll() -> bool:
            for message in consumer.consume(1000, 0.05):
                key, error = (str(message.topic()), message.partition() or 0), message.error()
                if error is None:
                    values[key].append(message.value())
                elif key in waiting:
                    waiting.remove(key)
                    if error.code() != KafkaError._PARTITION_EOF:
                        failed.add(key)
            return not waiting

        try:
            consumer.assign([TopicPartition(*key, OFFSET_BEGINNING) for key in values])
            with contextlib.suppress(WaitTimeoutError):
                wait_until(poll, TIMEOUT_S, "the partitions are read")
        finally:
            consumer.close()
        assert not self.describe(waiting), "these have neither an end nor an error"
        for key in [(SINGLE, number) for number, cell in enumerate(self.cells) if cell in HEADLESS]:
            assert values[key], self.describe([key])
            values[key][:0] = self.expected[: -len(values[key])]
        assert not self.describe(key for key, found in values.items() if found != self.expected[: len(found)])
        return values, failed

    def check_replicated(self) -> None:
        values, failed = self.consume(TOPICS)
        assert not self.describe(
            key for key in values if key[0] != SINGLE and (key in failed or values[key] != self.expected)
        )

    def in_sync(self) -> bool:
        topics = send_request(self.damaged, "Metadata", 9, topics=[{"name": REPLICATED}, {"name": COMPACTED}])["topics"]
        return all(len(row["isr_nodes"]) == 3 for topic in topics for row in topic["partitions"])

    def metric(self, name: str) -> float:
        with urlopen(f"http://127.0.0.1:{self._metrics}/metrics", timeout=TIMEOUT_S) as response:
            (value,) = re.findall(rf"^{name} (\S+)$", response.read().decode(), re.MULTILINE)
        return float(value)

    def damaged_cells(self, topic: str) -> list[str]:
        """Return the cells in which a broker's files lack a committed record or have an invalid batch."""

        def is_intact(folder: Path) -> bool:
            found: dict[int, bytes | None] = {}
            try:
                for data in [path.read_bytes() for path in sorted(folder.glob("*.log"))]:
                    for at, batch in batches(data):
                        check_crc(data, at, batch)
                        found |= {record.offset: record.value for record in records(data, at, batch, 1 << 20)}
            except OSError, protocol.KafkaError:
                return False  # damaged, or being replaced
            return [found.get(2 * number) for number in range(ROUNDS) if number % 3 != 1] == self.expected

        folders = [node.folder / "data" for node in self.cluster.nodes]
        return self.describe(
            (topic, n) for n in range(len(self.cells)) if not all(is_intact(each / f"{topic}-{n}") for each in folders)
        )

    def wait_repaired(self) -> None:
        problems: list[str] = []

        def repaired() -> bool:
            problems[:] = (
                self.damaged_cells(REPLICATED) + self.damaged_cells(COMPACTED) if self.in_sync() else ["not in sync"]
            )
            return not problems

        with contextlib.suppress(WaitTimeoutError):
            wait_until(repaired, TIMEOUT_S, "all replicas are repaired")
        assert not problems


def send_request(node: Node, api: str, version: int, **fields: object) -> Fields:
    with Wire(node.host, node.port, TIMEOUT_S) as wire:
        return wire.request(api, version, **fields)


@pytest.fixture
def matrix(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Matrix]:
    matrix = Matrix(tmp_path, CELLS if request.node.get_closest_marker("soak") else CELLS_IN_CI)
    with matrix.cluster:
        yield matrix
        for node in matrix.cluster.nodes:
            assert "Traceback" not in node.log(), node.log()


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "end",
    [
        pytest.param("killed", id="killed, sliced"),
        *[pytest.param(end, marks=pytest.mark.soak) for end in ("killed", "stopped", "checkpointed")],
    ],
)
def test_damage_to_one_replica_loses_nothing(matrix: Matrix, end: str) -> None:
    """With ``checkpointed``, the broker is killed after all of its recovery points have passed the damaged places."""
    clean = end == "stopped"
    if end == "checkpointed":
        matrix.damaged.stop()
        matrix.configure("quorate.log.recovery.max.bytes=0")
        matrix.start(matrix.damaged)
    matrix.prepare(clean, end == "checkpointed")
    matrix.damage()

    # The scrubber is off, so only reads can detect the damage.
    matrix.start(matrix.damaged, matrix.lagging)
    accepted = matrix.accept_losses()
    assert "folder: deleted" in accepted
    assert all(cell in SHORTENED or "active segment" in cell or "last batch" in cell for cell in accepted), accepted
    values, failed = matrix.consume([SINGLE])
    if end != "killed":
        short = [key for key in values if key[0] == SINGLE and values[key] != matrix.expected and key not in failed]
        assert {name.partition(": ")[2] for name in matrix.describe(short)} <= {*SHORTENED, *accepted}, (
            "records are missing without an error"
        )
    assert re.search(r"single-\d+/0+\d\d\.log is damaged at byte \d+, offset \d+: .* checksum", matrix.damaged.log())

    matrix.start(matrix.complete)
    entry = ConfigEntry(LAG, "0", incremental_operation=AlterConfigOpType.SET)
    admin = AdminClient(matrix.client())
    for future in admin.incremental_alter_configs(
        [ConfigResource("topic", COMPACTED, incremental_configs=[entry])]
    ).values():
        future.result()
    matrix.check_replicated()
    for number in (0, 8, 9, 12, 17):
        wanted = {2 * number}
        wait_until(
            lambda: set(matrix.offsets([REPLICATED], matrix.times[number]).values()) == wanted,  # noqa: B023
            TIMEOUT_S,
            "times",
        )

    matrix.damaged.stop()
    matrix.configure("quorate.log.scrub.bytes.per.second=100000000")
    matrix.start(matrix.damaged)
    wait_until(lambda: matrix.metric("quorate_kafka_scrubber_passes_total") > 0, TIMEOUT_S, "the scrubber has read all")
    matrix.wait_repaired()
    assert 0 < matrix.metric("quorate_kafka_damaged_replicas") < len(matrix.cells), "only those without another replica"

    # Read from the repaired broker and the formerly lagging one alone.
    matrix.complete.stop()
    matrix.check_replicated()


def flip_digits(path: Path, old: Path) -> None:
    """Increase the offset in each entry by flipping a bit. For example, '0' becomes '8', and '3' becomes '7'."""
    content = path.read_bytes()
    for match in re.finditer(rb"^\S+ \d+ ([0-3])", content, re.MULTILINE):
        corruption.flip_bit(path, match.start(1), 3 if match[1] in b"01" else 2)


@pytest.mark.soak
@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "killed"])
@pytest.mark.parametrize(
    "damage", [flip_digits, flip(0), halve, delete, swap], ids=["offsets", "version", "cut", "deleted", "old"]
)
def test_damaged_checkpoints_lose_nothing(matrix: Matrix, clean: bool, damage: Damage) -> None:
    matrix.prepare(clean)
    for path in [matrix.data / name for name in CHECKPOINTS]:
        old = matrix.old / path.name
        if path.exists() and (damage is not swap or (old.exists() and old.read_bytes() != path.read_bytes())):
            damage(path, old)
    matrix.start(matrix.damaged, matrix.lagging)
    values, failed = matrix.consume([SINGLE])
    assert not matrix.describe(
        key for key in values if key[0] == SINGLE and (key in failed or values[key] != matrix.expected)
    )
    matrix.start(matrix.complete)
    matrix.check_replicated()
    matrix.wait_repaired()
