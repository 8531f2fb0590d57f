"""The random operator's driver for Kafka, ours or Apache's.

Each write is a topic, a record that all brokers replicate, and a record on each broker that only this one has.
"""

import base64
import contextlib
import enum
import re
import shutil
import socket
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

from tests.support.kafka import CLUSTER_ID, java
from tests.support.kafka_logs import all_records
from tests.support.processes import SMALL_JAVA
from tests.support.random_operator.servers import ATTEMPT_S, HOST, Servers
from tests.support.random_operator.system import System

from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.batches import Record, batches, build

_REPLICATED, _SINGLE = "replicated", "unreplicated"
"""The topics with the records. The second has one partition for each of the first members."""
METADATA = "__cluster_metadata-0"
_OFFSETS = "__consumer_offsets"
_DUPLICATES = re.compile(r"(\S+) \(offsets \d+ to (\d+)\) and (\S+) \(offsets \d+ to (\d+)\)")
_LINK_BYTES_PER_S = 1 << 17
_SETTINGS = (
    "controller.listener.names=CONTROLLER",
    "listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "group.initial.rebalance.delay.ms=0",
    "transaction.state.log.replication.factor=1",
    "replica.fetch.max.bytes=16384",
    "auto.create.topics.enable=false",
    "metadata.log.max.record.bytes.between.snapshots=4096",
    "log.index.size.max.bytes=4096",
    "log.cleaner.dedupe.buffer.size=2097152",
)


class Quorum(enum.Enum):
    """How the controllers are listed, and who formats their directories."""

    STATIC = "static"
    DYNAMIC = "dynamic"
    IMAGE = "image"
    """A static quorum whose start script formats every empty directory, as the container images do."""


class Kafka(Servers):
    """Nodes with both roles, two log directories, a metadata snapshot, and slow links between the controllers."""

    volumes = ("first", "second")
    first_port = "controller"
    has_partitions = True
    lost_quorum = r"If most voters are lost for good"

    def __init__(self, root: Path, system: System, quorum: Quorum, size: int = 3, *, apache: bool = False) -> None:
        super().__init__(root, system, size)
        self._quorum, self._apache, self._first_size = quorum, apache, size
        self.unsupported = frozenset(("grow", "shrink") if apache and quorum is not Quorum.DYNAMIC else ())
        self._groups = 0
        if not apache:
            self.optional_volumes, self.deletable, self.reports_losses = ("second",), ("offsets", "records"), True

    @property
    def controllers(self) -> list[int]:
        """The members that the files list as controllers."""
        return self.members

    def empty_members_vote(self, count: int) -> bool:
        return self._quorum is Quorum.IMAGE and 2 * count > len(self.members)

    def fewest_copies(self) -> int:
        return min(2, self._first_size)

    # ---- Files and commands

    def file(self, node: int) -> Path:
        return self.root / f"{node}.properties"

    def _controller(self, node: int) -> str:
        return self.slow_address(node, "controller", _LINK_BYTES_PER_S)

    def _advertised(self, node: int) -> str:
        return self.address(node)

    def write_file(self, node: int) -> None:
        folders = [str(self.volume(node, name)) for name in self.volumes if (node, name) not in self.omitted]
        lines = [*_SETTINGS, f"node.id={node}", f"log.dirs={','.join(folders)}"]
        roles, bound = "broker", f"PLAINTEXT://{self.address(node)}"
        advertised = f"PLAINTEXT://{self._advertised(node)}"
        if node in self.controllers:
            roles += ",controller"
            bound += f",CONTROLLER://{self.address(node, 'controller')}"
            advertised += f",CONTROLLER://{self._controller(node)}"
        lines += [f"process.roles={roles}", f"listeners={bound}", f"advertised.listeners={advertised}"]
        lines.append(f"offsets.topic.replication.factor={min(self._first_size, 2)}")
        if self._quorum is Quorum.DYNAMIC:
            lines.append(f"controller.quorum.bootstrap.servers={','.join(map(self._controller, self.controllers))}")
            lines += ["controller.quorum.auto.join.enable=true"] * (node in self.controllers)
        else:
            voters = ",".join(f"{voter}@{self._controller(voter)}" for voter in self.controllers)
            lines.append(f"controller.quorum.voters={voters}")
        self.file(node).write_text("\n".join([*lines, ""]))

    def translate(self, command: list[str]) -> list[str]:
        """Also fill in the cluster's id, which a node with empty directories cannot know."""
        if command[0] == "quorate":
            return [CLUSTER_ID if word == "ID" else word for word in command]
        return java("kafka.tools.StorageTool", *command[1:]) if self._apache else ["quorate", "tool", *command]

    def _format(self, node: int, *options: str) -> list[str]:
        file = str(self.file(node))
        return ["kafka-storage", "format", "--ignore-formatted", "-t", CLUSTER_ID, "-c", file, *options]

    def _is_formatted(self, node: int) -> bool:
        return all((self.volume(node, name) / "meta.properties").exists() for name in self.volumes)

    def command(self, node: int) -> list[str]:
        """In an image, format the directories first."""
        if self._quorum is Quorum.IMAGE and not self._is_formatted(node):
            self.execute(*self.translate(self._format(node)))
        file = str(self.file(node))
        return java("kafka.Kafka", file, options=SMALL_JAVA) if self._apache else ["quorate", "kafka", file]

    def messages(self, node: int) -> str:
        """For Apache's nodes, add the command that its documentation has for a replaced disk."""
        if self._apache and not self._is_formatted(node):
            options = ["--no-initial-controllers"] * (self._quorum is Quorum.DYNAMIC)
            return f"{self.output(node)}`{' '.join(self._format(node, *options))}`"
        # That command is only a step of ``recover``.
        return super().messages(node).replace("`quorate member force", "")

    def found(self) -> None:
        self.configure()
        ids = {node: base64.urlsafe_b64encode(b"directory id %03d" % node).decode()[:22] for node in self.members}
        voters = ",".join(f"{node}@{self._controller(node)}:{ids[node]}" for node in self.controllers)
        options = ["--initial-controllers", voters] * (self._quorum is Quorum.DYNAMIC)
        for node in self.members:
            self.execute(*self.translate(self._format(node, *options * (node in self.controllers))))
            self.launch(node)
        self.must(self.green, "the new cluster is green")
        self.must(lambda: self._create(_REPLICATED, [self.members], self.fewest_copies()), _REPLICATED)
        self.must(lambda: self._create(_SINGLE, [[node] for node in self.members]), _SINGLE)
        self.must(lambda: self._create(_OFFSETS, [self.members]), _OFFSETS)
        for _ in range(3):
            self.must(self.serves_a_new_client, "a group has committed")
            time.sleep(0.01)
        # Enough metadata for a snapshot.
        self.must(lambda: self._create("ballast", [self.members[:1]], padding=8192), "the ballast")

    # ---- Requests

    def _request(self, node: int, api: Api, version: int, timeout_s: float = ATTEMPT_S, **fields: Any) -> Message:
        """Return the response, or an empty one after a failure."""
        with contextlib.suppress(OSError), socket.create_connection((HOST, self.port(node)), timeout_s) as connection:
            connection.sendall(encode_request(api, version, 1, "operator", fields))
            with connection.makefile("rb") as stream:
                size = int.from_bytes(stream.read(4), "big")
                if size and len(frame := stream.read(size)) == size:
                    return decode_response(api, version, frame)[1]
        return {}

    def _topics(self, node: int) -> dict[str, list[Message]] | None:
        """Return the partitions of each topic, or None if the broker does not respond."""
        response = self._request(node, Api.METADATA, 9, topics=None)
        if not response:
            return None
        return {t["name"]: sorted(t["partitions"], key=lambda p: p["partition_index"]) for t in response["topics"]}

    def _any_broker(self) -> tuple[int, dict[str, list[Message]]]:
        for node in filter(self.running, self.members):
            if (topics := self._topics(node)) is not None:
                return node, topics
        return self.members[0], {}

    def _create(self, name: str, replicas: list[list[int]], min_isr: int = 1, padding: int = 0) -> bool:
        configs = [{"name": "min.insync.replicas", "value": str(min_isr)}]
        if name == _OFFSETS:
            # Each commit gets a segment, which stays.
            more = {"cleanup.policy": "compact", "segment.ms": "1", "min.compaction.lag.ms": "86400000"}
            configs += [{"name": key, "value": value} for key, value in more.items()]
        if padding:
            configs.append(
                {"name": "leader.replication.throttled.replicas", "value": ",".join(["0:9"] * (padding // 4))}
            )
        assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(replicas)]
        topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        response = self._request(
            self._any_broker()[0], Api.CREATE_TOPICS, 5, topics=[{**topic, "configs": configs}], timeout_ms=1000
        )
        return bool(response) and response["topics"][0]["error_code"] in (0, ErrorCode.TOPIC_ALREADY_EXISTS)

    def _produce(self, topic: str, partition: Message, item: str) -> bool:
        batch = build([Record(item.encode(), b"", time.time_ns() // 1_000_000)])
        data = [{"name": topic, "partition_data": [{"index": partition["partition_index"], "records": batch}]}]
        response = self._request(partition["leader_id"], Api.PRODUCE, 8, acks=-1, timeout_ms=1000, topic_data=data)
        return bool(response) and response["responses"][0]["partition_responses"][0]["error_code"] == 0

    def _keys(self, topic: str, partition: Message) -> set[str] | None:
        """Return the keys of a partition's records, or None if its leader does not know all committed ones."""
        index, leader = partition["partition_index"], partition["leader_id"]
        # A new leader refuses this request until its high watermark has caught up.
        latest = [{"name": topic, "partitions": [{"partition_index": index, "timestamp": -1}]}]
        offsets = self._request(leader, Api.LIST_OFFSETS, 5, replica_id=-1, topics=latest)
        if not offsets or offsets["topics"][0]["partitions"][0]["error_code"]:
            return None
        end, keys = offsets["topics"][0]["partitions"][0]["offset"], list[str]()
        offset = 0
        while offset < end:
            rows = [{"partition": index, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
            response = self._request(
                leader, Api.FETCH, 11, replica_id=-1, topics=[{"topic": topic, "partitions": rows}]
            )
            if not response or not (data := response["responses"][0]["partitions"][0]["records"]):
                return None
            keys += [bytes(record.key or b"").decode() for record in all_records(bytes(data))]
            offset = max(batch.next_offset for _, batch in batches(data))
        return set(keys)

    def serves_a_new_client(self) -> bool:
        """Write to every partition with records, commit an offset, and join a group."""
        node, topics = self._any_broker()
        rows = [(topic, row) for topic in (_REPLICATED, _SINGLE) for row in topics.get(topic, ())]
        if not rows or not all(row["leader_id"] >= 0 and self._produce(topic, row, "probe") for topic, row in rows):
            return False
        self._groups += 1
        group = f"group {self._groups}"
        if (node := self._request(node, Api.FIND_COORDINATOR, 2, key=group).get("node_id", -1)) < 0:
            return False
        offsets = [{"name": _REPLICATED, "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        committed = self._request(node, Api.OFFSET_COMMIT, 5, group_id=group, topics=offsets)
        if not committed or committed["topics"][0]["partitions"][0]["error_code"]:
            return False
        member: Message = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000, "protocol_type": "probe"}
        protocols = [{"name": "probe", "metadata": b""}]
        joined = self._request(node, Api.JOIN_GROUP, 3, group_id=group, member_id="", protocols=protocols, **member)
        return joined.get("error_code") == 0

    def _single(self, number: int, partition: int) -> str:
        return f"single-{number:03}{partition}"

    def create_topic(self, number: int) -> bool:
        return self._create(f"topic-{number:04}", [[self._any_broker()[0]]])

    def write(self, number: int) -> set[str]:
        _, topics = self._any_broker()
        items = {f"topic-{number:04}"} if topics and self.create_topic(number) else set()
        for topic in (_REPLICATED, _SINGLE):
            for partition in topics.get(topic, ()):
                item = self._single(number, partition["partition_index"]) if topic == _SINGLE else f"item-{number:04}"
                if partition["leader_id"] >= 0 and self._produce(topic, partition, item):
                    items.add(item)
        return items

    def read(self, node: int, items: Collection[str]) -> dict[str, bool]:
        """A broker's metadata may be stale, so a topic that it does not list counts as no response."""
        topics = self._topics(node) or {}
        found = dict.fromkeys(topics.keys() & items, True)
        for topic, prefix in ((_REPLICATED, "item"), (_SINGLE, "single")):
            for partition in topics.get(topic, ()):
                if partition["leader_id"] >= 0 and (keys := self._keys(topic, partition)) is not None:
                    suffix = str(partition["partition_index"]) * (topic == _SINGLE)
                    found |= {item: item in keys for item in items if item.startswith(prefix) and item.endswith(suffix)}
        return found

    def green(self) -> bool:
        """Also wait for the replicas, as the documentation of rolling restarts says."""

        def is_in_sync(node: int) -> bool:
            topics = self._topics(node)
            rows = [row for partitions in (topics or {}).values() for row in partitions]
            complete = (row["leader_id"] >= 0 and {*row["isr_nodes"]} == {*row["replica_nodes"]} for row in rows)
            return topics is not None and all(complete)

        return super().green() and all(map(is_in_sync, self.members))

    # ---- Losses

    def delete_oldest(self, node: int, kind: str) -> None:
        """Delete the oldest of several segments of the offsets, or the only one of the unreplicated records."""
        for folder in self.machine(node).glob(f"*/{_OFFSETS if kind == 'offsets' else _SINGLE}-?"):
            segments = sorted(path for path in folder.glob("*.log") if path.stat().st_size)
            if len(segments) > (kind == "offsets"):
                segments[0].unlink()

    def _is_ready(self, *nodes: int) -> bool:
        probe = ["quorate", "status", "--members-only", "--timeout", "1", *map(self.address, nodes)]
        return all(map(self.running, nodes)) and self.system.run(probe).returncode == 0

    def _format_replaced(self, node: int) -> None:
        if self._apache or self._quorum is Quorum.IMAGE:
            options = ["--no-initial-controllers"] * (self._quorum is Quorum.DYNAMIC)
            self.execute(*self.translate(self._format(node, *options)))
        else:
            self.execute("quorate", "format", "kafka", self.file(node), "--join", "--cluster-id", CLUSTER_ID)

    def move_partitions(self, node: int) -> None:
        old = self.machine(node).rename(self.root / "old disks")
        for name in self.volumes:
            self.volume(node, name).mkdir(parents=True)
        self._format_replaced(node)
        for folder in sorted(old.glob("*/*-[0-9]")):
            if folder.name != METADATA:
                folder.rename(self.machine(node) / folder.relative_to(old))
        shutil.rmtree(old)

    def start_replaced(self, node: int) -> None:
        self._format_replaced(node)
        self.start(node)
        self.must(lambda: self._is_ready(node), f"member {node} is ready")

    def _move_away(self, path: Path) -> None:
        """Keep a file or folder on its volume, where the broker does not look."""
        node, volume, *_ = path.relative_to(self.root).parts
        folder = self.volume(int(node), volume) / "examined"
        folder.mkdir(exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            path.rename(folder / str(len([*folder.iterdir()])))

    def accept_losses(self) -> bool:
        if self._apache:
            return False
        for node in self.members:
            for first, first_end, second, second_end in _DUPLICATES.findall(self.output(node)):
                self._move_away(Path(first if int(first_end) < int(second_end) else second))
        if not self._is_ready(*self.members):
            return False
        done = self.system.run(["quorate", "status", "--timeout", "1", *map(self.address, self.members)])
        text = " ".join((done.stdout + done.stderr).split())
        if election := re.search(r"`(kafka-leader-election [^`]+)`", text):
            self.run(election[1].replace("HOST:PORT", self.address(self.members[0])))
        folders = re.findall(r"\*\.damaged in (\S+),", text)
        for folder in map(Path, folders):
            for path in sorted([*folder.glob("*-stray"), *folder.glob("*/*.damaged")]):
                self._move_away(path)
        return bool(election or folders)

    # ---- Membership

    def rebalance(self) -> None:
        """Give every member a replica of the replicated topic, and move all partitions away from other nodes."""

        def is_done() -> bool:
            node, topics = self._any_broker()
            moves = []
            for name, partitions in topics.items():
                for row in partitions:
                    kept = [replica for replica in row["replica_nodes"] if replica in self.members]
                    wanted = self.members if name in (_REPLICATED, _OFFSETS) else kept or self.members[:1]
                    if set(wanted) != set(row["replica_nodes"]):
                        move = {"partition_index": row["partition_index"], "replicas": wanted}
                        moves.append({"name": name, "partitions": [move]})
            for move in moves:
                self._request(node, Api.ALTER_PARTITION_REASSIGNMENTS, 0, timeout_ms=1000, topics=[move])
            return bool(topics) and not moves

        self.must(is_done, "the partitions are reassigned")

    def _voters(self) -> dict[int, bytes]:
        topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
        response = self._request(self.members[0], Api.DESCRIBE_QUORUM, 2, topics=topics)
        rows = [row for topic in response.get("topics", ()) for row in topic["partitions"][0]["current_voters"]]
        return {row["replica_id"]: row["replica_directory_id"] for row in rows}

    def recover(self, survivor: int) -> None:
        self.execute("quorate", "member", "force", self.file(survivor))

    def _roll(self) -> None:
        """Restart the members of a static quorum with their edited files."""
        self.configure()
        for node in self.members:
            self.restart(node)
        self.must(self.green, "the edit is applied")

    def grow(self, node: int) -> None:
        self.configure()
        is_dynamic = self._quorum is Quorum.DYNAMIC
        self.execute(*self.translate(self._format(node, *["--no-initial-controllers"] * is_dynamic)))
        self.start(node)
        if not is_dynamic:
            self._roll()
        self.must(lambda: node in self._voters(), "the new controller votes")
        self.rebalance()

    def shrink(self, node: int) -> None:
        def is_removed() -> bool:
            if node in (voters := self._voters()):
                voter = {"voter_id": node, "voter_directory_id": voters[node]}
                self._request(self.members[0], Api.REMOVE_RAFT_VOTER, 0, 10, cluster_id=CLUSTER_ID, **voter)
            return voters.keys() == set(self.members)

        def is_unregistered() -> bool:
            code = self._request(self.members[0], Api.UNREGISTER_BROKER, 0, broker_id=node).get("error_code")
            return code in (0, ErrorCode.BROKER_ID_NOT_REGISTERED)

        self.rebalance()
        # The node must run while it is removed from a quorum of two, and must not add itself again.
        self.file(node).write_text(self.file(node).read_text().replace("join.enable=true", "join.enable=false"))
        self.restart(node)
        if self._quorum is not Quorum.DYNAMIC:
            self._roll()
        self.must(is_removed, "the controller is removed")
        self.stop(node)
        self.must(is_unregistered, "the broker is unregistered")
        self.configure()


class DefaultKafka(Kafka):
    """Brokers with Kafka's default of ``min.insync.replicas=1``."""

    def fewest_copies(self) -> int:
        return 1


class SlowKafka(Kafka):
    """Brokers that need 20 s to copy the replicated topic, which is longer than a restart takes."""

    def _advertised(self, node: int) -> str:
        return self.slow_address(node, "client", 30_000)

    def found(self) -> None:
        super().found()
        for _ in range(60):
            self.must(
                lambda: self._produce(_REPLICATED, self._any_broker()[1][_REPLICATED][0], "x" * 10_000), "ballast"
            )
