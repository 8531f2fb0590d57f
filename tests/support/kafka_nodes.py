"""Quorate's Kafka nodes in virtual time: real nodes on simulated machines, disks and network, and a blocking client."""

from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import partial
from random import Random
from typing import Any

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.network import Network, NetworkConditions
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.engine.trace import Trace
from lab.simulation.kafka.formatting import format_files
from quorate.common.disk import LogDisk
from quorate.common.environment import Connection
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.log.meta_properties import PROPERTIES
from quorate.servers.kafka.node import KafkaNode
from quorate.servers.kafka.protocol import Api, Message, decode_response, encode_request
from quorate.servers.kafka.protocol.frames import FrameReader
from quorate.servers.kafka.storage_format import FormatPlan

PORT = 9092
CONTROLLER_PORT = 9093
CLUSTER_ID = "q1Z3aUprQ2mPq5ZJ3wYt7A"


class Client:
    """A client connection to one node. It implements ``common.environment.Handler``."""

    def __init__(self, nodes: Nodes, node: int, port: int = PORT) -> None:
        self.nodes = nodes
        self._frames = FrameReader(1 << 30)
        self._connection: Connection | None = None
        self._correlation = 0
        self.close_reason = ""
        self.responses: dict[int, bytes] = {}
        """The response frames, by correlation id."""
        nodes.client_env.connect(nodes.address(node), port, self, 1 * SECOND)
        nodes.until(lambda: self._connection is not None or bool(self.close_reason))

    def connected(self, connection: Connection) -> None:
        self._connection = connection

    def received(self, data: bytes) -> None:
        self._frames.add(data)
        while self._frames.complete:
            frame = self._frames.complete.popleft()
            self.responses[int.from_bytes(frame[:4])] = frame

    def writing_paused(self) -> None: ...

    def writing_resumed(self) -> None: ...

    def closed(self, reason: str) -> None:
        self._connection = None
        self.close_reason = reason

    def close(self) -> None:
        assert self._connection is not None
        self._connection.close()

    def send(self, frame: bytes) -> None:
        assert self._connection is not None, self.close_reason
        self._connection.write(frame)

    def begin(self, api: Api, version: int, **message: Any) -> Callable[[], Message | None]:
        """Send a request. Return a function that returns the response, or None until it has arrived."""
        self._correlation += 1
        correlation = self._correlation
        self.send(encode_request(api, version, correlation, "test", message))

        def response() -> Message | None:
            frame = self.responses.get(correlation)
            return None if frame is None else decode_response(api, version, frame)[1]

        return response

    def request(self, api: Api, version: int, **message: Any) -> Message:
        response = self.begin(api, version, **message)
        self.nodes.until(lambda: response() is not None or bool(self.close_reason))
        found = response()
        assert found is not None, f"the connection ended: {self.close_reason}"
        return found


class Nodes:
    """A cluster of ``count`` nodes with both roles, numbered from 1, and ``brokers`` further broker-only nodes.

    With ``separate``, the first ``count`` nodes are only controllers. ``values`` are settings under Kafka's names, with
    ``_`` in place of ``.``.
    """

    def __init__(
        self,
        count: int = 1,
        seed: int = 1,
        log_dirs: Sequence[str] = ("data",),
        brokers: int = 0,
        separate: bool = False,
        **values: Any,
    ) -> None:
        self.seed = seed
        self.log_dirs = log_dirs
        self.scheduler = Scheduler()
        self.network = Network(
            self.scheduler, RandomStream(seed, "network"), NetworkConditions(MILLISECOND // 10, 0.0, 0.0), Trace(False)
        )
        self.values = {"offsets.topic.replication.factor": min(count, 3), "group.initial.rebalance.delay.ms": 0}
        self.values |= {name.replace("_", "."): value for name, value in values.items()}
        self.machines: dict[int, Machine] = {}
        self.nodes: dict[int, KafkaNode] = {}
        self.ready: set[int] = set()
        self.stopped: dict[int, str] = {}
        """The reason for each node that stopped by itself."""
        self._count = count
        self._first_broker = count + 1 if separate else 1
        self._starts = self._formats = 0
        self._files: dict[tuple[int, str], VirtualFiles] = {}
        self._disks: dict[int, list[VirtualDisk]] = {}
        self._client = Machine("client", "10.0.1.1", self.scheduler, self.network, RandomStream(seed, "client"), self)
        self.client_env = self._client.start(Random(seed))
        for node in range(1, count + brokers + 1):
            self.machines[node] = Machine(
                f"n{node}",
                self.address(node),
                self.scheduler,
                self.network,
                RandomStream(seed, f"machine {node}"),
                self,
            )
        for node in self.machines:
            self.start(node)

    def address(self, node: int) -> str:
        return f"10.0.0.{node}"

    # ---- node lifecycle

    def config(self, node: int) -> ServerConfig:
        host = self.address(node)
        return ServerConfig(
            node,
            listeners=[Listener("PLAINTEXT", host, PORT, advertised=(host, PORT))]
            if node >= self._first_broker
            else (),
            controller_listeners=[Listener("CONTROLLER", host, CONTROLLER_PORT)] if node <= self._count else (),
            voters={number: (self.address(number), CONTROLLER_PORT) for number in range(1, self._count + 1)},
            log_dirs=self.log_dirs,
            rack=f"rack{node}",
            values=self.values,
        )

    def format(self, node: int, plan: FormatPlan) -> None:
        """Format those directories of a stopped node that are not formatted."""
        self._formats += 1
        format_files(self.config(node), plan, partial(self.files, node), Random(f"{self.seed} {self._formats}"))

    def start(self, node: int) -> None:
        """Start a node. As Bitnami's image does, first format its empty directories as those of a founder."""
        if not all(self.files(node, folder).exists(PROPERTIES) for folder in self.config(node).directories):
            self.format(node, FormatPlan(CLUSTER_ID))
        self._starts += 1
        machine = self.machines[node]
        env = machine.start(Random(f"{self.seed} {self._starts}"))
        machine.enter(env, self._begin, node, env)

    def _begin(self, node: int, env: SimulatedEnvironment) -> None:
        started = self.nodes[node] = KafkaNode(
            env,
            partial(self._disk, node, env),
            self.config(node),
            partial(self.stopped.__setitem__, node),
            lambda: self.ready.add(node),
        )
        started.start()

    def files(self, node: int, folder: str = "data") -> VirtualFiles:
        """Return the files of a directory that the node opens as a disk."""
        if (node, folder) not in self._files:
            self._files[node, folder] = VirtualFiles(RandomStream(self.seed, f"files {node} {folder}"), folder)
        return self._files[node, folder]

    def copy_volume(self, node: int, folder: str = "data") -> dict[str, VirtualFiles]:
        """Return a copy of a stopped node's directory and those below it, for ``mount``."""
        found = {name: files for (owner, name), files in self._files.items() if owner == node}
        return deepcopy({name: files for name, files in found.items() if f"{name}/".startswith(f"{folder}/")})

    def mount(self, node: int, copy: dict[str, VirtualFiles], folder: str = "data") -> None:
        """Replace a stopped node's directory with a copy. An empty copy is a mount point without its volume."""
        for name in self.copy_volume(node, folder):
            del self._files[node, name]
        self._files |= {(node, name): files for name, files in deepcopy(copy).items()}

    def _disk(self, node: int, env: SimulatedEnvironment, folder: str) -> LogDisk:
        files = self.files(node, folder)
        disks = self._disks.setdefault(node, [])
        disk = VirtualDisk(self.scheduler, RandomStream(self.seed, f"disk {node} {len(disks)}"), files, MILLISECOND)
        disks.append(disk)
        machine = self.machines[node]
        disk.open(lambda call: machine.enter(env, call))
        return disk

    def kill(self, node: int) -> None:
        self.nodes.pop(node)
        self.ready.discard(node)
        self.machines[node].end(powered=True)
        for disk in self._disks.pop(node):
            disk.crash()

    def stop(self, node: int) -> None:
        """Shut the node down cleanly."""
        done: list[int] = []
        self.machines[node].enter(self.nodes[node].env, self.nodes[node].stop, lambda: done.append(1))  # type: ignore[arg-type]
        self.until(lambda: bool(done))
        self.kill(node)

    # ---- time

    def until(self, condition: Callable[[], bool], seconds: float = 60) -> None:
        """Advance virtual time until ``condition()`` is true."""
        end = self.scheduler.now + int(seconds * SECOND)
        while not condition():
            assert self.scheduler.now < end, f"the condition was not met within {seconds} s"
            assert self.scheduler.step()

    def advance(self, seconds: float) -> None:
        end = self.scheduler.now + int(seconds * SECOND)
        self.scheduler.at(end, lambda: None)
        while self.scheduler.now < end:
            self.scheduler.step()

    def serve(self) -> None:
        """Advance virtual time until all nodes are ready."""
        self.until(lambda: len(self.ready) == len(self.nodes))

    # ---- machine.MachineObserver

    def crashed(self, machine: Machine) -> None:
        raise AssertionError(f"{machine.name} crashed")

    def failed(self, machine: Machine, error: Exception) -> None:
        raise error

    def stepped(self, machine: Machine) -> None: ...
