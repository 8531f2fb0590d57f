"""The Containerfile's images, built and run by buildah on the base from ``scripts/deps/base-image``. Requires root.

buildah isolates with chroot and stores with vfs, which need nothing of the kernel but namespaces. Each server runs in a
network namespace, so that it can use its standard ports.

CI builds no image. There, ``tests/servers/compat/node/test_compose.py`` runs the instructions of the Kafka and
ZooKeeper images, and ``test_requirements.py`` checks the files of the build stage.
"""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from kazoo.client import KazooClient
from tests.libraries.support.outboxes import Database
from tests.support import databases
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import Network, network_or_skip
from tests.support.processes import ROOT, ServerProcess, wait_until

from quorate.cli.commands.tool import TOOLS
from quorate.testing import Cluster

BASE = ROOT / ".deps/base-image"

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(
        os.geteuid() != 0 or not (BASE / "stamp").exists() or not shutil.which("buildah"),
        reason="buildah or the base image is missing (they need root on Debian)",
    ),
    pytest.mark.timeout(1800),
]


class Buildah:
    """Runs buildah with a store of its own."""

    def __init__(self, folder: Path) -> None:
        self.command = ["buildah", f"--root={folder}/store", f"--runroot={folder}/run", "--storage-driver=vfs"]

    def __call__(self, *words: str) -> str:
        done = subprocess.run([*self.command, *words], capture_output=True, text=True, stdin=subprocess.DEVNULL)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout.strip()

    def build(self, tag: str, *options: str) -> None:
        self(
            *("build", "--isolation=chroot", "--format=docker", "--pull-never", f"--volume={BASE}/packages:/srv:ro"),
            *("--build-arg=BASE=localhost/base", "--build-arg=BUILD=default", f"--tag={tag}", *options, str(ROOT)),
        )


@pytest.fixture(scope="module")
def buildah(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Buildah]:
    folder = tmp_path_factory.mktemp("buildah")
    try:
        buildah = Buildah(folder)
        base = buildah("from", "scratch")
        buildah("add", "--quiet", base, str(BASE / "root.tar"), "/")
        buildah("config", "--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", base)
        buildah("commit", "--quiet", "--rm", base, "localhost/base")
        yield buildah
    finally:
        shutil.rmtree(folder)


class Container:
    """Builds an image, and is a container of it. ``config`` is the image's configuration."""

    def __init__(self, buildah: Buildah, image: str, network: Network, options: Sequence[str]) -> None:
        buildah.build(image, *([] if image == "default" else [f"--target={image}"]))
        self.name = buildah("from", "--pull-never", f"localhost/{image}")
        self.config: dict[str, Any] = json.loads(buildah("inspect", "--type=image", image))["Docker"]["config"]
        self.host = network.host(0)
        self._namespace = network.prefix(0)[-1]
        self._prefix = [*network.prefix(0), *buildah.command, "run", "--isolation=chroot", *options, self.name, "--"]

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([*self._prefix, *command], capture_output=True, text=True, stdin=subprocess.DEVNULL)

    def shell(self, script: str) -> str:
        done = self.run("bash", "-e", "-c", script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def _processes(self) -> list[int]:
        listed = subprocess.run(["ip", "netns", "pids", self._namespace], capture_output=True, text=True, check=True)
        return [int(pid) for pid in listed.stdout.split()]

    def _kill(self) -> None:
        for pid in self._processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    @contextmanager
    def serving(self, log: Path, health_check: Sequence[str], user: int, *command: str) -> Iterator[None]:
        """Start the entry point as an engine does, and wait for the health check. SIGTERM must end the server."""
        words = [*(self.config["Entrypoint"] or ()), *(command or self.config["Cmd"])]
        process = ServerProcess(words, log, self._prefix)

        def healthy() -> bool:
            assert process.alive, process.output()
            return self.run(*health_check).returncode == 0

        with ExitStack() as stack:
            stack.callback(process.kill)
            stack.callback(self._kill)
            process.start()
            wait_until(healthy, TIMEOUT_S, "the health check passes")
            yield
            # An engine signals only the first process, so no shell may stand between buildah and the server.
            first = process.pid
            while Path(f"/proc/{first}/cmdline").read_bytes().startswith(b"buildah"):
                (first,) = (pid for pid in self._processes() if status_of(pid, "PPid") == first)
            assert status_of(first, "Uid") == user
            os.kill(first, signal.SIGTERM)
            wait_until(lambda: not process.alive, TIMEOUT_S, "the server exits")
            assert process.stop() == 0, process.output()


def status_of(pid: int, field: str) -> int | None:
    with suppress(OSError):
        return int(Path(f"/proc/{pid}/status").read_text().partition(f"\n{field}:")[2].split()[0])
    return None


@pytest.fixture
def network() -> Iterator[Network]:
    with network_or_skip(1) as network:
        yield network


def test_the_kafka_image_serves_and_has_the_originals_commands(
    buildah: Buildah, network: Network, tmp_path: Path
) -> None:
    address = f"{network.host(0)}:9092"
    kafka = Container(buildah, "kafka", network, [f"--env=KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://{address}"])
    server = f"--bootstrap-server {address}"
    check = ["kafka-broker-api-versions", *server.split()]
    assert kafka.run(*check).returncode == 1
    # Compose files for Confluent's image format the directory in this way.
    start = (
        "sed -i /KAFKA_ZOOKEEPER_CONNECT/d /etc/confluent/docker/configure && echo kafka-storage format -g -t "
        "$(kafka-storage random-uuid | tee /tmp/id) -c /etc/kafka/kafka.properties >>/etc/confluent/docker/ensure "
        "&& exec /etc/confluent/docker/run"
    )
    with kafka.serving(tmp_path / "first.log", check, 1000, "bash", "-c", start):
        created = kafka.shell(f"cub kafka-ready -b {address} 1 180; /usr/bin/kafka-topics {server} --create --topic t")
        assert created == "Created topic t.\n"
        assert kafka.shell(f"kafka-cluster.sh cluster-id {server}") == f"Cluster ID: {kafka.shell('cat /tmp/id')}"
        producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
        producer.produce("t", b"apples")
        assert producer.flush(TIMEOUT_S) == 0
        del producer
    consume = f"/opt/kafka/bin/kafka-console-consumer.sh {server} --topic t --from-beginning --max-messages 1"
    with kafka.serving(tmp_path / "second.log", check, 1000):
        assert kafka.shell(f"{consume} --timeout-ms 180000") == "apples\n"
    with kafka.serving(tmp_path / "third.log", check, 1000, "bin/kafka-server-start.sh", "config/server.properties"):
        assert kafka.shell(f"/opt/bitnami/kafka/bin/kafka-topics.sh {server} --list") == "t\n"
    kafka.shell(f"for name in {' '.join(TOOLS)}; do command -v $name || command -v $name.sh; done; ! command -v gcc")


def test_the_zookeeper_image_serves_and_has_the_originals_commands(
    buildah: Buildah, network: Network, tmp_path: Path
) -> None:
    (tmp_path / "data").mkdir()
    # buildah 1.28 may prefer its own volume to a bind mount. Bitnami's folder has none.
    options = [f"--volume={tmp_path}/data:/bitnami/zookeeper/data", "--env=ZOO_4LW_COMMANDS_WHITELIST=ruok"]
    zookeeper = Container(buildah, "zookeeper", network, options)
    assert zookeeper.run("zkServer.sh", "status").returncode == 1
    with zookeeper.serving(tmp_path / "log", ["zkServer.sh", "status"], 1000):
        client = KazooClient(f"{zookeeper.host}:2181", timeout=40)
        client.start(TIMEOUT_S)
        try:
            client.create("/app")
        finally:
            client.stop()
            client.close()
        assert zookeeper.shell("echo ruok | nc 127.0.0.1 2181") == "imok"
        assert zookeeper.shell("zookeeper-shell 127.0.0.1 <<<'ls /'").endswith("\n[app, zookeeper]\n")
    assert (tmp_path / "data/version-2").stat().st_uid == 1000


def test_the_default_image_has_a_health_check(buildah: Buildah, network: Network, tmp_path: Path) -> None:
    (tmp_path / "zoo.cfg").write_text("dataDir=/data\nclientPort=2181\n")
    server = Container(buildah, "default", network, [f"--volume={tmp_path}/zoo.cfg:/conf/zoo.cfg:ro"])
    kind, *check = server.config["Healthcheck"]["Test"]
    assert (kind, server.run(*check).returncode) == ("CMD", 1)
    with server.serving(tmp_path / "log", check, 10001, "zookeeper", "/conf/zoo.cfg"):
        assert server.shell("quorate --version").endswith("(default build)\n")


def test_the_default_image_runs_the_relay(buildah: Buildah, tmp_path: Path) -> None:
    """The container shares this machine's network, because the databases listen on the loopback address."""
    if reason := databases.why_no_postgres() or databases.why_no_mariadb():
        pytest.skip(reason)
    buildah.build("relay")
    run = [*buildah.command, "run", "--isolation=chroot", buildah("from", "--pull-never", "localhost/relay"), "--"]

    def publish_one_event(server: databases.Postgres | databases.XaServer, kafka: str) -> None:
        with server, Database(server).tables() as database:
            database.add("order", (17, "apples"))
            command = ["quorate", "outbox", "relay", "--database", database.url, "--bootstrap-server", kafka]
            relay = ServerProcess(command, tmp_path / f"{database.dialect}.log", run)

            def is_published() -> bool:
                assert relay.alive, relay.output()
                return not database.payloads()

            relay.start()
            try:
                wait_until(is_published, TIMEOUT_S, "the relay publishes the event")
            finally:
                relay.stop()

    with Cluster(kafka=1) as cluster:
        publish_one_event(databases.Postgres(tmp_path / "postgres"), cluster.kafka.hosts)
        publish_one_event(databases.xa_server(tmp_path / "mysql"), cluster.kafka.hosts)
