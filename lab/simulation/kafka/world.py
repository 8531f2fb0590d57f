"""The Kafka nodes: production brokers and controllers, combined or dedicated, each with its own machine and disks.

With three replicas, ``min.insync.replicas=2`` and acks=all, no acknowledged record may be lost under these faults:

- With ``flush.messages=1``: any fault of processes, machines or the network. One broker may also lose its log disk, if
  no other broker stops uncleanly between the last and the next time that all replicas are in sync. Controllers cannot
  distinguish a killed process from a machine that lost its records, and trust neither.
- Without it, which is Kafka's default: the same, but a power loss counts as a lost disk, because unsynced data is gone.

A broker with damaged files counts as having lost its disk until its scrubber has read all of them.

The nemesis stays within these limits (``may_lose``, ``may_stop_uncleanly``), so every loss is a bug.
"""

from functools import partial
from random import Random
from typing import Any, Final

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.byzantine import ABSURD_64
from lab.simulation.engine.cluster import Cluster
from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.disk.volumes import Volumes
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.network import ConnectionEnd
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.kafka.byzantine import FetchForger
from lab.simulation.kafka.formatting import format_files
from lab.simulation.kafka.trace_format import kafka_formatters
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.apis.busy_thresholds import DEFAULT_THRESHOLDS, BusyThresholds
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.controller.result_builder import SWEEP_MAX
from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, partition_of
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.node import KafkaNode
from quorate.servers.kafka.quorum import kraft_import
from quorate.servers.kafka.quorum.member import FOLDER
from quorate.servers.kafka.storage_format import FormatPlan

TOPIC: Final = "t"
PORT: Final = 9092
CONTROLLER_PORT: Final = 9093
LOGS: Final = "logs"
METADATA: Final = "metadata"
STOPPED: Final = "stopped"
"""The reason for the end of a process that was stopped cleanly."""
_SCRUBBING: Final = {"log.initial.task.delay.ms": 300, "replica.high.watermark.checkpoint.interval.ms": 1000}
_DAY_MS: Final = 86_400_000
_RETENTION: Final = {
    "log.retention.ms": 7 * _DAY_MS,
    "log.initial.task.delay.ms": 300,
    "log.retention.check.interval.ms": 500,
    "offsets.retention.minutes": 7 * 24 * 60,
    "offsets.retention.check.interval.ms": 500,
}
_ALWAYS_BUSY: Final = BusyThresholds(appends_per_second=0, producers=2, responses_per_second=1, commits=1)
_DISKS: Final = 6
"""The number of disks that a process may open on one directory."""


class NodeVolumes(Volumes):
    """One volume for each directory that a node opens."""

    def __init__(self, world: World, sid: int, machine: Machine) -> None:
        folders = (LOGS, METADATA, f"{METADATA}/{FOLDER}", f"{METADATA}/{kraft_import.FOLDER}")
        files = {folder: VirtualFiles(RandomStream(world.seed, f"{folder} {sid}"), folder) for folder in folders}
        self._by_folder = {
            name: [
                VirtualDisk(
                    world.scheduler,
                    RandomStream(world.seed, f"{name} {sid} {n}"),
                    volume,
                    world.options["disk_latency"],
                )
                for n in range(_DISKS)
            ]
            for name, volume in files.items()
        }
        self._opened = dict.fromkeys(files, 0)
        self.by_folder = files
        self.logs = files[LOGS]
        super().__init__(machine, list(files.values()), [disk for disks in self._by_folder.values() for disk in disks])

    def open(self, env: SimulatedEnvironment) -> None:
        super().open(env)
        self._opened = dict.fromkeys(self._opened, 0)

    def slow_logs(self, slow: bool) -> None:
        """Make the log disks so slow that no follower keeps up, or restore their speed.

        Metadata disks are unaffected.
        """
        for disk in self._by_folder[LOGS]:
            if slow:
                disk.slowdown = 1 + 20 * SECOND // disk.latency
            else:
                disk.restore_speed()

    def open_disk(self, folder: str) -> VirtualDisk:
        """Return an unused disk on ``folder``. This implements ``kafka.log_dir_checks.Disks``."""
        self._opened[folder] += 1
        return self._by_folder[folder][self._opened[folder] - 1]


class NodeIncarnation:
    """One process of a node. ``node`` is None until it has started."""

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        self.sid = sid
        self.env = env
        self.node: KafkaNode | None = None
        self.stopping = False
        self._world = world

    def begin(self) -> None:
        world = self._world
        self.node = KafkaNode(
            self.env,
            world.disks[self.sid].open_disk,
            world.config(self.sid),
            lambda reason: world.stopped(self, reason),
            lambda: world.note(kinds.ROLE, self.sid, "ready"),
            thresholds=_ALWAYS_BUSY if world.options["busy"] else DEFAULT_THRESHOLDS,
            sweep_max=1 if world.options["small_sweeps"] else SWEEP_MAX,
        )
        self.node.start()


class World(Cluster[NodeIncarnation, NodeVolumes]):
    """A Kafka cluster."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace, options["session"])
        self.network.formatters = {PORT: kafka_formatters, CONTROLLER_PORT: kafka_formatters}
        self.nodes = tuple(range(1, options["nodes"] + 1))
        """The ids of the brokers."""
        self.controllers = (11, 12, 13) if options["apart"] else self.nodes
        self.producer_ids: set[int] = set()
        self.lossy = 0
        """The broker that may have lost records, until all replicas are in sync again; 0 for none."""
        self.unscrubbed = 0
        """The broker whose files may have undetected damage; 0 for none."""
        self._unclean: dict[int, int] = {}
        """The brokers that were killed since all replicas were last in sync, with their broker epochs at that time."""
        # The fault "clock" could move a second clock, and two are enough to delete records.
        self._wrong_clock = options["wrong_clock"] and "clock" not in options["enabled"]
        for sid in self.member_ids:
            machine = self.machine(f"n{sid}", self.address(sid)[0], f"machine {sid}")
            if self._wrong_clock and sid == self.nodes[seed % len(self.nodes)]:
                machine.wall_offset_ms = 8 * _DAY_MS
            self.register_member(sid, machine, NodeVolumes(self, sid, machine))
            self.format(sid, joins=False)
        if "liar" in options["enabled"]:
            self.network.on_connection = self._on_connection

    @property
    def member_ids(self) -> tuple[int, ...]:
        return (*self.nodes, *self.controllers) if self.options["apart"] else self.nodes

    def address(self, sid: int) -> tuple[str, int]:
        return f"10.0.0.{sid}", PORT

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> NodeIncarnation:
        return NodeIncarnation(self, sid, env)

    def format(self, sid: int, *, joins: bool) -> None:
        """Format a stopped node's empty directories."""
        random = Random(f"{self.seed} {sid} {self.scheduler.now}")
        format_files(self.config(sid), FormatPlan("cluster", joins), self.disks[sid].by_folder.__getitem__, random)

    def config(self, sid: int) -> ServerConfig:
        options = self.options
        host, session = self.address(sid)[0], options["session"] // MILLISECOND
        return ServerConfig(
            sid,
            listeners=[Listener("PLAINTEXT", host, PORT)] if sid in self.nodes else (),
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)] if sid in self.controllers else (),
            voters={node: (self.address(node)[0], CONTROLLER_PORT) for node in self.controllers},
            log_dirs=[LOGS],
            metadata_dir=METADATA,
            values={
                "broker.session.timeout.ms": session,
                "broker.heartbeat.interval.ms": session // 5,
                "controller.quorum.election.timeout.ms": 300,
                "controlled.shutdown.timeout.ms": 2 * session,
                "replica.lag.time.max.ms": options["lag"] // MILLISECOND,
                "replica.socket.timeout.ms": 3000,
                "offsets.topic.replication.factor": 3,
                "offsets.topic.num.partitions": 2,
                "group.min.session.timeout.ms": 1000,
                "group.consumer.min.session.timeout.ms": 1000,
                "group.consumer.session.timeout.ms": 1500,
                "group.consumer.min.heartbeat.interval.ms": 100,
                "group.consumer.heartbeat.interval.ms": 300,
                "group.consumer.assignment.interval.ms": 300,
                "group.initial.rebalance.delay.ms": 0,
                "transaction.state.log.num.partitions": 2,
                "transaction.abort.timed.out.transaction.cleanup.interval.ms": 500,
                "min.insync.replicas": 2,
                "log.flush.interval.messages": 1 if options["fsync"] else (1 << 63) - 1,
                "log.flush.offset.checkpoint.interval.ms": 400,
                "quorate.log.recovery.max.bytes": options["recovery_bytes"],
                # A fault may move the wall clock by a year. Nothing may expire then, so that every loss is a bug.
                "log.retention.ms": -1,
                "offsets.retention.minutes": (1 << 31) - 1,
                **(_RETENTION if self._wrong_clock else {}),
                **(_SCRUBBING if "bit_rot" in options["enabled"] else {}),
            },
        )

    # ---- Byzantine faults

    def _on_connection(self, caller: ConnectionEnd, callee: ConnectionEnd) -> None:
        if caller.machine in self._names and callee.local[1] == PORT:
            forger = FetchForger(
                *[partial(self.byzantine_stream, self._names[end.machine]) for end in (caller, callee)]
            )
            caller.forge, callee.forge = forger.forge_requests, forger.forge_responses

    def stepped(self, machine: Machine) -> None:
        """Check that no log has taken a forged offset. A corrupt batch shows up in the final read of every replica."""
        incarnation = None if self.faulty_peer is None else self.incarnations.get(self._names.get(machine, 0))
        if incarnation is None or incarnation.node is None or incarnation.node.broker is None:
            return
        for replica in incarnation.node.broker.replicas.all.values():
            if not 0 <= replica.log.end_offset < ABSURD_64[0]:
                self.report_violation(
                    f"lies: {replica.log.folder} of broker {incarnation.sid} ends at {replica.log.end_offset}"
                )

    # ---- cluster state

    def image(self) -> MetadataImage | None:
        """Return the newest metadata image of any node."""
        nodes = [incarnation.node for incarnation in self.incarnations.values() if incarnation.node is not None]
        return max((node.metadata.image for node in nodes), key=lambda image: image.offset, default=None)

    def leader(self) -> int:
        """Return the leader of the first partition, or 0 if there is none."""
        image = self.image()
        state = None if image is None else image.partition(TOPIC, 0)
        return 0 if state is None or state.leader < 0 else state.leader

    def coordinator(self, group: str) -> int:
        """Return the coordinator of a consumer group, or -1 if there is none."""
        image = self.image()
        topic = None if image is None else image.topics.get(OFFSETS_TOPIC)
        if topic is None:
            return -1
        return topic.partitions[partition_of(group, len(topic.partitions))].leader

    def health_problem(self) -> str:
        """Return the cluster's health problem, or "" if there is none.

        The cluster is healthy if every broker serves, and every partition has a leader and a full ISR.
        """
        image = self.image()
        if image is None:
            return "no node is up"
        for sid in self.nodes:
            broker = image.brokers.get(sid)
            if sid not in self.incarnations or broker is None or not broker.active:
                return f"broker {sid} does not serve"
            if problem := self._damage(sid):
                return problem
        for topic in image.topics.values():
            for number, state in enumerate(topic.partitions):
                if state.leader < 0 or sorted(state.isr) != sorted(state.replicas):
                    return f"{topic.name}-{number} is {state}"
        return ""

    def _damage(self, sid: int) -> str:
        incarnation = self.incarnations[sid]
        if incarnation.node is None or incarnation.node.broker is None:
            return ""
        (directory,) = incarnation.node.broker.directories
        if sid == self.unscrubbed and (incarnation.stopping or not directory.scrubber.passes):
            return f"broker {sid} has not verified its logs"
        return next((f"{log.folder} of broker {sid} is damaged" for log in directory.logs.values() if log.damaged), "")

    # ---- the limits of the nemesis

    def kill(self, sid: int, powered: bool, reason: str = "killed") -> None:
        if sid in self.incarnations and sid in self.nodes and reason != STOPPED:
            self._unclean[sid] = max(self._registration(sid), self._unclean.get(sid, -1))
        super().kill(sid, powered, reason)

    def _registration(self, sid: int) -> int:
        """Return the broker epoch of the current incarnation."""
        node = self.incarnations[sid].node
        if node is not None and node.broker is not None and node.broker.epoch() >= 0:
            return node.broker.epoch()
        return self._registered(sid)

    def _registered(self, sid: int) -> int:
        """Return the broker epoch in the metadata."""
        image = self.image()
        return image.brokers[sid].epoch if image is not None and sid in image.brokers else -1

    def _update_recovery_state(self) -> None:
        """Forget past losses and unclean stops once all committed records are fully replicated again.

        Until a broker has registered again, the metadata describes its previous incarnation.
        """
        if any(self._registered(sid) <= epoch for sid, epoch in self._unclean.items()):
            return
        if any(self.disks[sid].logs.syncs_to_fail or self.disks[sid].crashing for sid in self.nodes):
            return  # A data loss is still pending.
        if (self.lossy or self._unclean) and not self.health_problem():
            self.lossy = self.unscrubbed = 0
            self._unclean.clear()

    def may_lose(self, sid: int) -> bool:
        """Return whether a broker may lose records now. If so, record that it does."""
        if sid not in self.nodes:
            return True
        self._update_recovery_state()
        if self.lossy or self._unclean.keys() - {sid}:
            return False
        self.lossy = sid
        return True

    def may_stop_uncleanly(self, sid: int) -> bool:
        """Return whether a broker may be killed, now or soon. If so, record that it is."""
        if sid not in self.nodes:
            return True
        self._update_recovery_state()
        if self.lossy not in (0, sid):
            return False
        if sid in self.incarnations:
            self._unclean[sid] = max(self._registration(sid), self._unclean.get(sid, -1))
        return True
