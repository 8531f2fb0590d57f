"""Kafka clusters on free ports, for tests and benchmarks: Apache Kafka 4.4.0 (scripts/deps/kafka) or Quorate.

    with Cluster(OURS, tmp_path, size=3) as cluster:
        Producer({"bootstrap.servers": cluster.bootstrap})

Every node is both a broker and a controller, unless ``controllers`` is given. Both kinds have the same interface and
the same server.properties.
"""

import contextlib
import fcntl
import hashlib
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from types import TracebackType

from tests.support.limits import TIMEOUT_S
from tests.support.processes import QUICK_JAVA, ROOT, SMALL_JAVA, ServerProcess, free_ports, wait_until

from quorate.errors import QuorateError

OURS, APACHE = "quorate", "apache"
LIBRARY = ROOT / ".deps" / "kafka" / "lib"
SOURCES = Path(__file__).with_name("kafka_java")
CLUSTER_ID = "q1Z3aUprQ2mPq5ZJ3wYt7A"
TOOL_JAVA = ("-Xmx160m", *QUICK_JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error")


def why_no_apache() -> str:
    """Return the reason why Apache Kafka and its tools cannot run here, or an empty string."""
    if shutil.which("javac") is None:
        return "no Java compiler is installed"
    return "" if LIBRARY.exists() else "no Apache Kafka: scripts/deps/kafka fetches it"


@cache
def classpath() -> str:
    """Return the classpath of Kafka's jars and the test programs, which are compiled once for all test processes."""
    files = sorted(SOURCES.glob("*.java"))
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:16]
    classes = LIBRARY.parent / f"classes-{digest}"
    with (LIBRARY.parent / "compiling").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not classes.exists():
            new = classes.with_suffix(".new")
            shutil.rmtree(new, ignore_errors=True)
            subprocess.run(["javac", "-nowarn", "-cp", f"{LIBRARY}/*", "-d", new, *files], check=True)
            new.rename(classes)
    return f"{classes}:{LIBRARY}/*"


def java(main: str, *arguments: str, options: Sequence[str] = TOOL_JAVA) -> list[str]:
    """Return the command that runs a Kafka tool or a test program."""
    return ["java", *options, "-cp", classpath(), main, *arguments]


def format_file(file: Path, *, joins: bool = False, cluster_id: str = CLUSTER_ID) -> None:
    """Format the unformatted directories of a server.properties in this process, which is faster than the command.

    Formatted directories decide the cluster id.
    """
    from quorate.node.kafka import directories
    from quorate.node.maintenance.format_kafka import load
    from quorate.servers.kafka.storage_format import FormatPlan

    config = load(str(file))
    plan = FormatPlan(directories.survey(config).cluster_id or cluster_id, joins)
    directories.format_directories(config, plan if joins else directories.as_image(config, plan))


class Node:
    """A broker, a controller, or both. ``number`` is its node.id."""

    def __init__(self, folder: Path, number: int, kind: str, host: str, prefix: Sequence[str]) -> None:
        self.number = number
        self.kind = kind
        self.host = host
        self.port, self.controller_port = free_ports(2)
        self.folder = folder / str(number)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.config = folder / f"{number}.properties"
        self._log = folder / f"{number}.log"
        self._prefix = list(prefix)
        self.formats = True
        """Whether ``start`` formats empty directories as those of a founder, as Bitnami's image does."""
        self._options: Sequence[str] = ()
        self.process = ServerProcess([], self._log, self._prefix)

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def configure(self, settings: Mapping[str, str], options: Sequence[str]) -> None:
        self.config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self._options = options

    def format(self, *, joins: bool = False, cluster_id: str = CLUSTER_ID) -> None:
        """Format the directories that are not formatted."""
        format_file(self.config, joins=joins, cluster_id=cluster_id)

    def start(self, *arguments: str) -> None:
        """Start the node. ``arguments`` are options of ``quorate kafka``."""
        if self.kind == OURS:
            if self.formats:
                with contextlib.suppress(QuorateError):  # The node reports it.
                    self.format()
            command = [sys.executable, "-m", "quorate", "kafka", *arguments, str(self.config)]
        elif (self.folder / "data" / "meta.properties").exists():
            command = java("kafka.Kafka", str(self.config), options=self._options)
        else:
            command = java("Broker", str(self.config), CLUSTER_ID, options=self._options)
        self.process = ServerProcess(command, self._log, self._prefix)
        self.process.start()

    def kill(self) -> None:
        self.process.kill()

    def stop(self) -> int:
        """Perform a controlled shutdown, and return the exit status."""
        return self.process.stop()

    def pause(self) -> None:
        self.process.signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.signal(signal.SIGCONT)

    def wipe(self) -> None:
        """Delete the data directory of a stopped node, as if its disk were replaced. The metadata directory stays."""
        assert not self.process.alive
        shutil.rmtree(self.folder / "data")

    def log(self) -> str:
        return self.process.output()

    def known_brokers(self) -> set[int]:
        """Return the broker IDs that this node reports. The set is empty until it serves and knows a controller."""
        from tests.support.kafka_wire import Wire

        with contextlib.suppress(OSError), Wire(self.host, self.port, 5) as wire:
            response = wire.request("Metadata", 9, topics=[])
            if response["controller_id"] >= 0:
                return {broker["node_id"] for broker in response["brokers"]}
        return set()


class Cluster:
    """A cluster. ``nodes`` are its brokers, and ``controllers`` are the nodes that are only controllers.

    Args:
        settings: Entries for every node's server.properties.
        hosts: The address and command prefix of each node, for network namespaces.
        first: The node.id of the first node.
        controllers: The number of separate controllers, with IDs from 100 on. With 0, each broker is a controller.
    """

    def __init__(
        self,
        kind: str,
        folder: Path,
        size: int = 1,
        settings: Mapping[str, str] | None = None,
        hosts: Sequence[tuple[str, Sequence[str]]] = (),
        options: Sequence[str] = SMALL_JAVA,
        first: int = 1,
        controllers: int = 0,
    ) -> None:
        self.kind = kind
        self._first = first
        locations = hosts or [("127.0.0.1", ())] * size
        self.nodes = [Node(folder, number, kind, *place) for number, place in enumerate(locations, first)]
        self.controllers = [Node(folder, 100 + index, kind, *locations[0]) for index in range(controllers)]
        voters = self.controllers or self.nodes
        quorum = ",".join(f"{node.number}@{node.host}:{node.controller_port}" for node in voters)
        replication_factor = str(min(3, len(self.nodes)))
        for node in (*self.controllers, *self.nodes):
            listeners = {"broker": f"PLAINTEXT://{node.address}"} if node in self.nodes else {}
            advertised = {"advertised.listeners": listeners["broker"]} if listeners else {}
            if node in voters:
                listeners["controller"] = f"CONTROLLER://{node.host}:{node.controller_port}"
            own = {
                "process.roles": ",".join(listeners),
                "node.id": str(node.number),
                "controller.quorum.voters": quorum,
                "listeners": ",".join(listeners.values()),
                **advertised,
                "controller.listener.names": "CONTROLLER",
                "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
                "log.dirs": str(node.folder / "data"),
                "metadata.log.dir": str(node.folder / "metadata"),
                "default.replication.factor": replication_factor,
                "offsets.topic.replication.factor": replication_factor,
                "transaction.state.log.replication.factor": replication_factor,
                "group.initial.rebalance.delay.ms": "0",
            }
            node.configure({**own, **(settings or {})}, options)

    @property
    def bootstrap(self) -> str:
        return ",".join(node.address for node in self.nodes)

    def node(self, number: int) -> Node:
        return self.nodes[number - self._first]

    def start(self) -> None:
        for node in (*self.controllers, *self.nodes):
            node.start()

    def serving(self) -> None:
        """Wait until all running nodes know one another."""
        running = {node.number for node in self.nodes if node.process.alive}

        def condition() -> bool:
            for node in self.nodes:
                if node.number in running:
                    assert node.process.alive, f"node {node.number} exited: {node.log()[-3000:]}"
                    if not node.known_brokers() >= running:
                        return False
            return True

        wait_until(condition, TIMEOUT_S, "the nodes know one another")

    def wait_for_topic(self, name: str) -> None:
        """Wait until all running nodes know the topic and agree on its partitions.

        Brokers apply a metadata change at different times, and a client may query any of them.
        """
        from tests.support.kafka_wire import Wire

        def partitions(node: Node) -> list[tuple[int, int, list[int]]]:
            with Wire(node.host, node.port, TIMEOUT_S) as wire:
                (topic,) = wire.request("Metadata", 9, topics=[{"name": name}], allow_auto_topic_creation=False)[
                    "topics"
                ]
            return sorted(
                (row["partition_index"], row["leader_id"], row["replica_nodes"]) for row in topic["partitions"]
            )

        def agreed() -> bool:
            first, *others = (partitions(node) for node in self.nodes if node.process.alive)
            return bool(first) and all(other == first for other in others)

        wait_until(agreed, TIMEOUT_S, f"every broker knows {name}")

    def __enter__(self) -> Cluster:
        try:
            self.start()
            self.serving()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        for node in (*self.controllers, *self.nodes):
            # A clean shutdown is unnecessary: the data is discarded, and no client is connected.
            node.kill()


class Tools:
    """Runs Kafka's command-line tools in one long-lived JVM."""

    def __init__(self, cluster: Cluster, options: Sequence[str] = TOOL_JAVA) -> None:
        self.cluster = cluster
        self.bootstrap = cluster.bootstrap
        command = java("Tools", options=options)
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, encoding="utf-8"
        )

    def __enter__(self) -> Tools:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.communicate()

    def run(self, main: str, *arguments: str, status: int = 0) -> str:
        """Run a tool, check that it exits with ``status``, and return its stdout and stderr."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(main, *arguments, sep="\t", file=self._process.stdin, flush=True)
        printed = list(self._read_output())
        found = int(printed.pop()[1:])
        text = "\n".join(printed).strip()
        assert found == status, f"{main} {' '.join(arguments)} exited with {found}, expected {status}: {text}"
        return text

    def _read_output(self) -> Iterator[str]:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            yield line.rstrip("\n")
            if line.startswith("\0"):
                return
        raise AssertionError("the JVM that runs the tools has exited")

    def admin(self, tool: str, *arguments: str, status: int = 0) -> str:
        """Run a tool of org.apache.kafka.tools that takes ``--bootstrap-server``."""
        return self.run(
            f"org.apache.kafka.tools.{tool}", "--bootstrap-server", self.bootstrap, *arguments, status=status
        )
