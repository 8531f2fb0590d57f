"""``quorate tool`` beside Apache's own tools, on the same servers."""

import json
import os
import re
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.support.commands import Commands
from tests.support.ensembles import OURS as OUR_ZOOKEEPER
from tests.support.ensembles import Ensemble
from tests.support.kafka import OURS, Cluster, Tools, why_no_apache
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

CLASSES = {
    "kafka-topics": "TopicCommand",
    "kafka-configs": "ConfigCommand",
    "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-console-consumer": "consumer.ConsoleConsumer",
    "kafka-broker-api-versions": "BrokerApiVersionsCommand",
    "kafka-cluster": "ClusterTool",
    "kafka-leader-election": "LeaderElectionCommand",
    "kafka-metadata-quorum": "MetadataQuorumCommand",
}
ONLY_APACHE = re.compile(r"UNSUPPORTED,?$|^The consumer rebalance protocol|^\[.*\] (INFO|WARN|ERROR) |^\tat |^org\.apa")
"""The requests that a broker lacks, an advertisement, and the log."""
ALL_FIELDS = " ".join(
    f"--formatter-property print.{name}=true" for name in ("timestamp", "partition", "offset", "headers", "key")
)


def tool(line: str) -> tuple[int, str]:
    """Return the exit status and both outputs of one of Quorate's tools."""
    status, output, errors = Commands().run("tool", *line.split())
    return status, output.decode() + errors


def lines(text: str) -> list[str]:
    """Return the lines that are compared, sorted, because Apache's tools print hash tables."""
    text = re.sub(r"(?<=Configs: ).*", lambda found: ",".join(sorted(found[0].split(","))), text)
    text = re.sub(r"(?<=HighWatermark:).*", "", text)
    return sorted(line.rstrip(", ") for line in text.splitlines() if line and not ONLY_APACHE.search(line))


class Both:
    """Runs a command line with Apache's tool and with Quorate's. ``@`` stands for the broker's address."""

    def __init__(self, tools: Tools) -> None:
        self._tools = tools
        self.address = tools.bootstrap

    def _complete(self, line: str) -> str:
        return line.replace("@", f"--bootstrap-server {self.address}")

    def ours(self, line: str) -> str:
        status, text = tool(self._complete(line))
        assert status == 0, text
        return text

    def compare(self, line: str, *, text: bool = True) -> str:
        """Compare the exit status and the output. ``%`` is a name that differs between the two runs."""
        status, ours = tool(self._complete(line).replace("%", "second"))
        name, *words = self._complete(line).replace("%", "first0").split()
        theirs = self._tools.run(f"org.apache.kafka.tools.{CLASSES[name]}", *words, status=status)
        assert not text or lines(ours.strip()) == lines(theirs.replace("first0", "second"))
        return ours


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Both]:
    if reason := why_no_apache():
        pytest.skip(reason)
    cluster = Cluster(OURS, tmp_path_factory.mktemp("tools"), settings={"offsets.topic.num.partitions": "1"})
    with cluster, Tools(cluster) as tools:
        both, quorate = Both(tools), Commands("--address", cluster.bootstrap, "--timeout", str(TIMEOUT_S))
        both.ours("kafka-topics @ --create --topic orders --partitions 2 --config retention.ms=-1")
        quorate.output("topic", "produce", "orders", "a", "b", "-p", "0", "-k", "k", "-H", "h=1")
        quorate.output("topic", "produce", "orders", "c", "-p", "0")
        quorate.output("group", "reset", "billing", "--topic", "orders:0", "--to-offset", "1")
        yield both


@pytest.mark.parametrize(
    "line",
    [
        "kafka-topics @ --list",
        "kafka-topics @ --list --exclude-internal --topic ord.*,__consumer_offsets",
        "kafka-topics @ --describe --topic orders",
        "kafka-topics @ --describe --under-replicated-partitions --unavailable-partitions",
        "kafka-topics @ --describe --topic missing",
        "kafka-topics @ --delete --topic missing",
        "kafka-topics @ --delete --topic missing --if-exists",
        "kafka-topics @ --create --topic orders",
        "kafka-topics @ --create --topic orders --if-not-exists --partitions 5",
        "kafka-topics @ --alter --topic orders --partitions 2",
        "kafka-configs @ --describe --topic orders",
        "kafka-configs @ --describe --entity-type topics --entity-name orders --all",
        "kafka-configs @ --describe --topic missing",
        "kafka-configs @ --describe --entity-type brokers",
        "kafka-consumer-groups @ --describe --group billing",
        "kafka-consumer-groups @ --reset-offsets --group billing --topic orders --to-latest --dry-run",
        "kafka-consumer-groups @ --reset-offsets --group billing --topic orders:0 --shift-by -1 --dry-run",
        "kafka-consumer-groups @ --reset-offsets --group billing --all-topics --to-latest --dry-run",
        f"kafka-console-consumer @ --topic orders --partition 0 --offset earliest --max-messages 3 {ALL_FIELDS}",
        "kafka-console-consumer @ --topic orders --partition 0 --offset 1 --max-messages 1",
        "kafka-console-consumer @ --topic orders --partition 0 --timeout-ms 300",
        "kafka-broker-api-versions @",
        "kafka-cluster cluster-id @",
        "kafka-leader-election @ --election-type unclean --all-topic-partitions",
        "kafka-metadata-quorum @ describe --status",
    ],
)
def test_output_and_status_are_apaches(both: Both, line: str) -> None:
    both.compare(line)


@pytest.mark.parametrize(
    "line",
    [
        "kafka-topics @",
        "kafka-topics @ --create",
        "kafka-topics @ --create --topic wide --replication-factor 3",
        "kafka-topics @ --create --topic wrong --config no.such=1",
        "kafka-topics @ --alter --topic orders --partitions 1",
        "kafka-topics @ --create --topic one --topic two",
        "kafka-configs @ --alter --topic orders --add-config retention.ms=-1 --add-config retention.ms=-1",
        "kafka-topics @ --delete --topic missing --if-exists --if-not-exists",
        "kafka-topics @ --delete --topic missing --if-exists --exclude-internal",
        "kafka-topics @ --create --topic orders --if-not-exists --if-exists",
        "kafka-configs @ --alter --topic orders --add-config retention.ms=-1 --delete-config retention.ms",
        "kafka-consumer-groups @ --reset-offsets --group billing --topic orders --shift-by 1 --execute",
        "kafka-configs @ --alter --topic missing --add-config retention.ms=1",
        "kafka-configs @ --alter --broker 1 --add-config log.retention.ms=soon",
        "kafka-consumer-groups @ --describe --group missing",
        "kafka-consumer-groups @ --delete --group missing",
    ],
)
def test_status_of_an_error_is_apaches(both: Both, line: str) -> None:
    assert both.compare(line, text=False).strip()


def test_topics_are_created_changed_and_deleted(both: Both) -> None:
    both.compare("kafka-topics @ --create --topic %.new --partitions 3 --replication-factor 1 --config segment.ms=99")
    assert re.search(r"PartitionCount: 3\t.*segment.ms=99", both.ours("kafka-topics @ --describe --topic second.new"))
    both.ours("kafka-topics @ --create --topic first0")
    both.ours("kafka-topics @ --create --topic second")
    both.compare("kafka-topics @ --alter --topic % --partitions 4")
    both.compare("kafka-configs @ --alter --topic % --add-config retention.ms=7,cleanup.policy=[compact,delete],")
    both.compare("kafka-configs @ --alter --topic % --delete-config no.such,retention.ms,")
    described = both.compare("kafka-topics @ --describe --topic second")
    assert re.search(r"PartitionCount: 4\t.*Configs: cleanup.policy=compact,delete,min.insync.replicas=1\n", described)
    both.compare("kafka-topics @ --delete --topic %")
    assert both.ours("kafka-topics @ --list --topic second") == "\n"
    # The other tests compare lists of topics, which must not change meanwhile.
    wait_until(lambda: both.ours("kafka-topics @ --list --topic first0.*") == "first0.new\n", TIMEOUT_S, "deletion")


def test_a_topic_that_cannot_be_extended_does_not_stop_the_others(both: Both) -> None:
    for name, count in {"a": 3, "b": 2, "c": 1}.items():
        both.ours(f"kafka-topics @ --create --topic grown-{name} --partitions {count}")
    assert tool(f"kafka-topics -b {both.address} --alter --topic grown-.* --partitions 2")[0] == 1
    line = "kafka-topics @ --describe --topic grown-c"
    wait_until(lambda: "PartitionCount: 2" in both.ours(line), TIMEOUT_S, "the new partition")


def test_brokers_and_users_are_configured(both: Both) -> None:
    for entity in ("--broker 1", "--entity-type brokers --entity-default"):
        both.compare(f"kafka-configs @ --alter {entity} --add-config log.retention.ms=987654321")
        line = f"kafka-configs @ --describe {entity}"
        wait_until(lambda: "=987654321 " in both.ours(line), TIMEOUT_S, "the broker has the setting")  # noqa: B023
        both.compare(line)
    both.compare("kafka-configs @ --alter --user % --add-config SCRAM-SHA-512=[iterations=8192,password=secret]")


def test_groups_are_described_reset_and_deleted(both: Both) -> None:
    both.compare("kafka-consumer-groups @ --reset-offsets --group % --topic orders --to-offset 2 --execute")
    assert re.search(r"orders +0 +2 +3 +1 ", both.compare("kafka-consumer-groups @ --describe --group second"))
    both.compare("kafka-consumer-groups @ --delete --group %")
    assert "second" not in both.compare("kafka-consumer-groups @ --list")
    settings = {"bootstrap.servers": both.address, "group.id": "live", "enable.auto.commit": False}
    with closing(Consumer(settings | {"session.timeout.ms": 300_000})) as consumer:
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(0.1) is None and bool(consumer.assignment()), TIMEOUT_S, "an assignment")
        consumer.commit(offsets=[TopicPartition("orders", 0, 3)], asynchronous=False)
        assert "rdkafka" in both.compare("kafka-consumer-groups @ --describe --group live")
        # An active group does not keep the later ones from being changed.
        both.compare("kafka-consumer-groups @ --reset-offsets --group % --topic orders --to-offset 1 --execute")
        line = "kafka-consumer-groups @ --group live --group %"
        reset = both.compare(f"{line} --reset-offsets --topic orders:0 --to-offset 2 --execute", text=False)
        assert re.search(r"(?s)Error: .*group live: it has members.*second +orders +0 +2", reset)
        assert "Error: " in both.compare(f"{line} --delete", text=False)
        assert both.compare("kafka-consumer-groups @ --list") == "billing\nlive\n"


def test_all_groups_are_only_those_of_consumers(both: Both) -> None:
    host, port = both.address.split(":")
    with Wire(host, int(port), TIMEOUT_S) as wire:
        timeouts = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000}
        protocols = [{"name": "default", "metadata": b""}]
        joined = wire.request(
            "JoinGroup", 3, group_id="workers", protocol_type="connect", protocols=protocols, **timeouts
        )
        assert joined["error_code"] == 0
    assert "workers" not in both.compare("kafka-consumer-groups @ --list")
    assert "workers" not in both.ours("kafka-consumer-groups @ --reset-offsets --all-groups --topic orders --to-latest")


def test_the_producer_creates_its_topic_and_splits_keys(both: Both) -> None:
    words = f"tool kafka-console-producer --broker-list PLAINTEXT://{both.address} --topic typed"
    Commands().piped(
        b"k:a:b\r\n:c\rd:", *words.split(), "--property", "parse.key=true", "--property", "key.separator=:"
    )
    line = "kafka-console-consumer @ --topic typed --from-beginning --max-messages 3 --property print.key=true"
    assert both.ours(line) == "k\ta:b\n\tc\nd\t\nProcessed a total of 3 messages\n"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("kafka-topics -b k:1 --create --topic t --replica-assignment 1:2", "unrecognized arguments: --replica-assig"),
        ("kafka-topics -b k:1 --alter --topic t --config a=b", "--config cannot be used with --alter"),
        ("kafka-console-consumer -b k:1 --topic t --group g", "unrecognized arguments: --group g; --help lists"),
        ("kafka-console-consumer -b k:1 --topic t --property print.epoch=true", "print.epoch is not supported"),
        ("kafka-configs -b k:1 --alter --user u --add-config producer_byte_rate=1", "for users, only"),
        ("kafka-storage format -t id -c file --feature x", "unrecognized arguments: --feature"),
        ("zkCli ls -R /", "supports only these commands"),
    ],
)
def test_what_is_not_carried_out_is_an_error(line: str, message: str) -> None:
    status, text = tool(line)
    assert (status, message in text) == (1, True), text


def test_tools_fail_without_a_server(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    (tmp_path / "client").write_text("default.api.timeout.ms=300\n")
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}\nclientPort={port}\n")
    for line, message in {
        f"kafka-topics --list --bootstrap-server :{port} --command-config {tmp_path}/client": "timed out after 0.3 s",
        f"kafka-broker-api-versions --bootstrap-server :{port}": "cannot reach Kafka",
        f"cub zk-ready localhost:{port} 1": "timed out after 1 s",
        f"cub sr-ready localhost {port} 1": "timed out after 1 s",
        f"zkServer status {tmp_path}/zoo.cfg": "Error contacting service. It is probably not running.",
    }.items():
        status, text = tool(line)
        assert (status, message in text) == (1, True), text


def test_cub_waits_for_a_schema_registrys_settings() -> None:
    responses = [(200, b'{"compatibilityLevel":"BACKWARD"}'), (200, b"another server"), (503, b"compatibilityLevel")]

    class Registry(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, body = responses.pop()
            self.wfile.write(b"HTTP/1.0 %d X\r\n\r\n%s" % (status, body))

    with HTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            assert (tool(f"cub sr-ready 127.0.0.1 {server.server_port} 180"), responses) == ((0, ""), [])
        finally:
            server.shutdown()


def test_sigterm_ends_a_tool_that_is_a_containers_first_process() -> None:
    first = ["unshare", "--pid", "--kill-child"]
    if subprocess.run(f"{' '.join(first)} true", shell=True, capture_output=True).returncode:
        pytest.skip("PID namespaces need root on Linux")
    with socket.create_server(("127.0.0.1", 0)) as silent, ExitStack() as stack:
        silent.settimeout(TIMEOUT_S)
        command = Commands().command("tool", "cub", "sr-ready", "127.0.0.1", str(silent.getsockname()[1]), "3600")
        parent = stack.enter_context(subprocess.Popen([*first, *command]))
        stack.callback(parent.kill)
        stack.enter_context(silent.accept()[0])
        os.kill(int(subprocess.check_output(["pgrep", "-P", str(parent.pid)])), signal.SIGTERM)
        assert parent.wait(TIMEOUT_S) == 128 + signal.SIGTERM


def test_an_init_container_waits_for_a_node_that_was_formatted(tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path)
    id = tool("kafka-storage random-uuid")[1].strip()
    format = f"kafka-storage format -t {id} -c {cluster.nodes[0].config}"
    status, text = tool(f"{format} --standalone")
    assert (status, "cannot specify controller.quorum.voters" in text) == (1, True)
    # The last line for a key counts.
    node = cluster.nodes[0]
    dynamic = f"controller.quorum.voters=\ncontroller.quorum.bootstrap.servers={node.host}:{node.controller_port}"
    (tmp_path / "dynamic").write_text(f"{node.config.read_text()}\n{dynamic}")
    assert tool(f"kafka-storage format -t {id} -c {tmp_path}/dynamic --standalone")[0] == 0
    status, text = tool(format)
    assert (status, "is already formatted. Use --ignore-formatted" in text) == (1, True)
    assert tool(f"{format} --ignore-formatted") == (0, "All of the log directories are already formatted.\n")
    assert f"the cluster id stays {id}" in tool(f"{format.replace(id, 'another')} -g")[1]
    (tmp_path / "client").write_text(f"default.api.timeout.ms={TIMEOUT_S * 1000:.0f}\n")
    options = ("--bootstrap-server", cluster.bootstrap, "--config", str(tmp_path / "client"))
    with ExitStack() as stack:
        command = Commands().command("tool", "kafka-cluster", "cluster-id", *options)
        waiting = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(waiting.kill)
        stack.enter_context(cluster)
        assert waiting.communicate(timeout=TIMEOUT_S)[0] == f"Cluster ID: {id}\n"
        assert tool(f"{format} -g") == (0, "All of the log directories are already formatted.\n")
        assert tool(f"cub kafka-ready -b {cluster.bootstrap} 1 180") == (0, "")
        assert tool(f"cub kafka-ready -b {cluster.bootstrap} 2 1")[0] == 1


def test_zookeeper_tools_and_brokers_that_are_registered_there(both: Both, tmp_path: Path) -> None:
    with Ensemble([OUR_ZOOKEEPER], tmp_path) as ensemble:
        member = ensemble.members[0]
        address = member.address
        assert tool(f"cub zk-ready {address}/chroot 180") == (0, "")
        assert tool(f"zkServer status {member.config}")[1].endswith("\nMode: standalone\n")
        broker = {
            "endpoints": ["OUTSIDE://localhost:1", f"INSIDE://{both.address}"],
            "listener_security_protocol_map": {"OUTSIDE": "SSL", "INSIDE": "PLAINTEXT"},
        }
        script = f"create /brokers\ncreate /brokers/ids\ncreate /brokers/ids/1 '{json.dumps(broker)}'"
        command = Commands().command("tool", "zookeeper-shell", address)
        subprocess.run(command, input=script, text=True, check=True, timeout=TIMEOUT_S)
        # As in Apache's shell, quotes count only around a word, and a backslash is an ordinary character.
        for typed, stored in {'{"a":"b"}': '{"a":"b"}', "it's\\n": "it's\\n", '"a  b"': "a  b", "''": ""}.items():
            data = f"set /brokers {typed}\nget /brokers".encode()
            assert Commands().piped(data, "tool", "zookeeper-shell", address).decode().endswith(f"\n{stored}\n")
        assert tool(f"kafka-topics --zookeeper {address} --list --topic orders") == (0, "orders\n")
        assert tool(f"cub kafka-ready -z {address} 1 180") == (0, "")
        for line, (status, text) in {
            "ls /": (0, "[brokers, zookeeper]\n"),
            "create /a b": (0, "Created /a\n"),
            "create /a": (1, "Node already exists: /a\n"),
            "get /brokers/ids": (0, "null\n"),
            "set /a c": (0, ""),
            "get /a": (0, "c\n"),
            "delete /brokers": (1, "Node not empty: /brokers\n"),
            "deleteall /brokers": (0, ""),
            "ls /brokers": (1, "Node does not exist: /brokers\n"),
        }.items():
            assert tool(f"zkCli -server {address} {line}") == (status, f"Connecting to {address}\n{text}")
