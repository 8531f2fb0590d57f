"""Kafka's command-line tools print the same output for Apache Kafka 4.4.0 and for Quorate, including errors."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.support.kafka import APACHE, OURS, Cluster, Tools, why_no_apache
from tests.support.recordings import Original, Recording

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

TOPIC = "--entity-type topics --entity-name orders"
BROKER = "--entity-type brokers --entity-name 1"
BROKERS = "--entity-type brokers --entity-default"
GROUP = "--entity-type groups --entity-name g"
METRICS = "--entity-type client-metrics --entity-name m"

COMMANDS = f"""
0 TopicCommand --create --topic orders --partitions 2 --config retention.ms=100000
0 TopicCommand --create --topic kept --config cleanup.policy=compact
1 TopicCommand --create --topic orders
1 TopicCommand --create --topic bad --config segment.bytes=1
1 TopicCommand --create --topic bad --replication-factor 3
1 TopicCommand --create --topic or/ders
1 TopicCommand --alter --topic orders --partitions 1
0 TopicCommand --alter --topic orders --partitions 3
0 TopicCommand --describe
1 TopicCommand --describe --topic nosuch
0 ConfigCommand --describe --all {TOPIC}
0 ConfigCommand --alter {TOPIC} --add-config cleanup.policy=[compact,delete],max.message.bytes=5000
1 ConfigCommand --alter {TOPIC} --add-config nope=1
1 ConfigCommand --alter {TOPIC} --add-config cleanup.policy=nope
1 ConfigCommand --alter {TOPIC} --add-config retention.ms=-7
1 ConfigCommand --alter {TOPIC} --add-config compression.gzip.level=10
1 ConfigCommand --alter {TOPIC} --add-config min.compaction.lag.ms=100,max.compaction.lag.ms=50
1 ConfigCommand --alter {TOPIC} --add-config remote.storage.enable=true
1 ConfigCommand --alter {TOPIC} --add-config follower.replication.throttled.replicas=abc
0 ConfigCommand --alter {TOPIC} --delete-config retention.ms
0 ConfigCommand --alter {TOPIC} --delete-config retention.bytes
1 ConfigCommand --alter --entity-type topics --entity-name nosuch --add-config retention.ms=7
0 ConfigCommand --describe {TOPIC}
0 ConfigCommand --describe --all {BROKER}
0 ConfigCommand --alter {BROKER} --add-config max.connections=500,log.retention.ms=70000
0 ConfigCommand --alter {BROKER} --add-config nobody.knows=1
1 ConfigCommand --alter {BROKER} --add-config num.partitions=2
1 ConfigCommand --alter {BROKER} --add-config message.max.bytes=many
1 ConfigCommand --alter {BROKER} --add-config min.insync.replicas=3
0 ConfigCommand --describe {BROKER}
0 ConfigCommand --alter {BROKERS} --add-config log.flush.interval.messages=50000
1 ConfigCommand --alter {BROKERS} --add-config log.cleanup.policy=nope
1 ConfigCommand --alter {BROKERS} --delete-config min.insync.replicas
0 ConfigCommand --describe {BROKERS}
0 ConfigCommand --describe --all {TOPIC}
0 ConfigCommand --alter {GROUP} --add-config consumer.session.timeout.ms=50000
1 ConfigCommand --alter {GROUP} --add-config consumer.session.timeout.ms=1000
0 ConfigCommand --describe --all {GROUP}
0 ConfigCommand --alter {METRICS} --add-config interval.ms=1000
1 ConfigCommand --alter {METRICS} --add-config interval.ms=1
0 ConfigCommand --describe --all {METRICS}
0 ConfigCommand --alter --entity-type users --entity-name bob --add-config producer_byte_rate=1024
0 ConfigCommand --alter --entity-type users --entity-name bob --add-config SCRAM-SHA-256=[iterations=8192,password=x]
0 ConfigCommand --alter --entity-type users --entity-name bob --entity-type clients --entity-default \
--add-config request_percentage=20
0 ConfigCommand --describe --entity-type users --entity-name bob
0 ConfigCommand --describe --entity-type users --entity-name bob --entity-type clients --entity-default
0 ConfigCommand --alter --entity-type ips --entity-name 1.2.3.4 --add-config connection_creation_rate=5
0 ConfigCommand --describe --entity-type ips
0 LogDirsCommand --describe
0 GetOffsetShell --topic orders
0 TransactionsCommand list
0 TransactionsCommand describe-producers --topic orders --partition 0
0 ClientMetricsCommand --list
0 LeaderElectionCommand --election-type preferred --all-topic-partitions
0 GroupsCommand --list
0 consumer.group.ConsumerGroupCommand --list
1 AclCommand --list
0 reassign.ReassignPartitionsCommand --list
1 FeatureCommand downgrade --feature metadata.version=7
1 FeatureCommand upgrade --feature transaction.version=9
1 TopicCommand --delete --topic nosuch
0 TopicCommand --delete --topic kept
""".strip().split("\n")


@contextmanager
def running(kind: str, folder: Path) -> Iterator[Tools]:
    with Cluster(kind, folder) as cluster, Tools(cluster) as tools:
        yield tools


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tools]:
    with running(OURS, tmp_path_factory.mktemp(OURS)) as tools:
        yield tools


@pytest.fixture(scope="module")
def apache(recording: Recording, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original[Tools]]:
    with Original(recording, lambda: running(APACHE, tmp_path_factory.mktemp(APACHE))) as original:
        yield original


def printed(tools: Tools, command: str) -> list[str]:
    """Return the tool's output without cluster-specific values and stack traces."""
    status, tool, *arguments = command.split()
    text = tools.admin(tool, *arguments, status=int(status))
    node = tools.cluster.nodes[0]
    for own, name in ((str(node.folder), "FOLDER"), (f":{node.port}", ":PORT"), (f":{node.controller_port}", ":PORT")):
        text = text.replace(own, name)
    text = re.sub(r"TopicId: \S+", "TopicId: ID", text)
    text = re.sub(r"\[\d{4}-\d\d-\d\d [\d:,]+\]", "TIME", text)
    return [line for line in text.split("\n") if not line.startswith(("\tat ", "SLF4J"))]


@pytest.mark.parametrize("command", COMMANDS)
def test_tool_output_matches(ours: Tools, apache: Original[Tools], command: str) -> None:
    assert printed(ours, command) == apache.responses(lambda tools: printed(tools, command))


def test_delete_records_output_matches(ours: Tools, apache: Original[Tools], tmp_path: Path) -> None:
    file = tmp_path / "offsets.json"
    file.write_text(
        '{"partitions":[{"topic":"orders","partition":0,"offset":-1},{"topic":"orders","partition":1,"offset":5}]}'
    )
    command = f"0 DeleteRecordsCommand --offset-json-file {file}"
    assert sorted(printed(ours, command)) == apache.responses(lambda tools: sorted(printed(tools, command)))
