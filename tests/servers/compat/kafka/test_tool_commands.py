"""Kafka's command-line tools against a three-node cluster. CI runs the tests in ``test_separate_controllers``.

QUORATE_TEST_KIND=apache runs the tests against Apache Kafka, to validate the tests themselves.
"""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.kafka import OURS, Cluster, Tools, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = [pytest.mark.soak, pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())]


@pytest.fixture(scope="module")
def tools(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tools]:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with Cluster(kind, tmp_path_factory.mktemp("kafka"), 3) as cluster, Tools(cluster) as running:
        yield running


def topic(tools: Tools, name: str, *options: str) -> str:
    tools.admin("TopicCommand", "--create", "--topic", name, *options)
    tools.cluster.wait_for_topic(name)
    return name


def produce(tools: Tools, name: str, count: int) -> None:
    """Produce records with the values 0, 1, 2 and so on."""
    load = ("--topic", name, "--num-records", str(count), "--payload-monotonic", "--throughput", "-1")
    settings = ("--producer-props", f"bootstrap.servers={tools.bootstrap}", "acks=all")
    assert f"{count} records sent" in tools.run("org.apache.kafka.tools.ProducerPerformance", *load, *settings)


def fields(line: str) -> dict[str, str]:
    """Parse a line of tab-separated ``Name: value`` fields, as TopicCommand prints them."""
    return dict(re.findall(r"(\w+): ?([^\t]*?)\s*(?:\t|$)", line))


def test_topics(tools: Tools) -> None:
    assert tools.admin("TopicCommand", "--create", "--topic", "t", "--partitions", "3") == "Created topic t."
    tools.cluster.wait_for_topic("t")
    assert "t" in tools.admin("TopicCommand", "--list").splitlines()
    head, *partitions = tools.admin("TopicCommand", "--describe", "--topic", "t").splitlines()
    assert (fields(head)["PartitionCount"], fields(head)["ReplicationFactor"]) == ("3", "3")
    assert [fields(line)["Partition"] for line in partitions] == ["0", "1", "2"]
    assert all(sorted(fields(line)["Isr"].split(",")) == ["1", "2", "3"] for line in partitions)
    tools.admin("TopicCommand", "--alter", "--topic", "t", "--partitions", "4")
    assert "Topic 't' already exists" in tools.admin("TopicCommand", "--create", "--topic", "t", status=1)
    assert "does not exist as expected" in tools.admin("TopicCommand", "--describe", "--topic", "nope", status=1)
    tools.admin("TopicCommand", "--delete", "--topic", "t")
    wait_until(
        lambda: "t" not in tools.admin("TopicCommand", "--list").splitlines(), TIMEOUT_S, "the deleted topic is gone"
    )


def test_configs(tools: Tools) -> None:
    name = topic(tools, "configured")
    entity = ("--entity-type", "topics", "--entity-name", name)
    done = tools.admin(
        "ConfigCommand", *entity, "--alter", "--add-config", "retention.ms=60000,cleanup.policy=[compact,delete]"
    )
    assert done == f"Completed updating config for topic {name}."

    def described(*texts: str) -> set[bool]:
        """Return which texts are shown. The tool may query a broker that has not applied the last change yet."""
        shown = tools.admin("ConfigCommand", *entity, "--describe")
        return {text in shown for text in texts}

    retention = "retention.ms=60000 sensitive=false synonyms={DYNAMIC_TOPIC_CONFIG:retention.ms=60000"
    wait_until(lambda: described(retention, "cleanup.policy=compact,delete") == {True}, TIMEOUT_S, "both are shown")
    tools.admin("ConfigCommand", *entity, "--alter", "--delete-config", "retention.ms")
    wait_until(lambda: described("retention.ms") == {False}, TIMEOUT_S, "the deleted setting is gone")
    error = tools.admin("ConfigCommand", *entity, "--alter", "--add-config", "retention.ms=soon", status=1)
    assert "InvalidConfigurationException" in error
    assert "min.insync.replicas" in tools.admin(
        "ConfigCommand", "--entity-type", "brokers", "--entity-name", "1", "--describe", "--all"
    )


def test_consumer_groups_and_offsets(tools: Tools) -> None:
    name = topic(tools, "grouped", "--partitions", "1")
    produce(tools, name, 50)
    consumed = tools.admin(
        "consumer.ConsoleConsumer", "--topic", name, "--group", "g", "--from-beginning", "--max-messages", "50"
    )
    # The tool also prints notices and a record count.
    assert [line for line in consumed.splitlines() if line.isdigit()] == [str(number) for number in range(50)]
    assert "g" in tools.admin("consumer.group.ConsumerGroupCommand", "--list").splitlines()

    def lag() -> str:
        shown = tools.admin("consumer.group.ConsumerGroupCommand", "--describe", "--group", "g")
        (row,) = (line.split() for line in shown.splitlines() if line.startswith("g "))
        return " ".join(row[1:6])

    assert lag() == "grouped 0 50 50 0"
    reset = ("--reset-offsets", "--group", "g", "--topic", name, "--to-offset", "20", "--execute")
    assert "20" in tools.admin("consumer.group.ConsumerGroupCommand", *reset)
    assert lag() == "grouped 0 20 50 30"
    assert "GroupIdNotFoundException" in tools.admin(
        "consumer.group.ConsumerGroupCommand", "--describe", "--group", "nope"
    )
    deleted = tools.admin("consumer.group.ConsumerGroupCommand", "--delete", "--group", "g")
    assert deleted == "Deletion of requested consumer groups ('g') was successful."
    assert tools.admin("GetOffsetShell", "--topic", name) == f"{name}:0:50"


def test_log_directories(tools: Tools) -> None:
    name = topic(tools, "stored", "--partitions", "1")
    produce(tools, name, 10)
    shown = json.loads(tools.admin("LogDirsCommand", "--describe", "--topic-list", name).splitlines()[-1])
    sizes = {
        broker["broker"]: partition["size"]
        for broker in shown["brokers"]
        for directory in broker["logDirs"]
        for partition in directory["partitions"]
    }
    assert set(sizes) == {1, 2, 3}
    assert all(size > 0 for size in sizes.values())


def test_reassignment_and_election(tools: Tools, tmp_path: Path) -> None:
    name = topic(tools, "moving", "--replica-assignment", "1:2")
    produce(tools, name, 100)
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": name, "partition": 0, "replicas": [3, 1]}]}))
    file = ("--reassignment-json-file", str(plan))
    started = tools.admin("reassign.ReassignPartitionsCommand", *file, "--execute")
    assert "Successfully started partition reassignment for moving-0" in started
    wait_until(
        lambda: "is completed" in tools.admin("reassign.ReassignPartitionsCommand", *file, "--verify"),
        TIMEOUT_S,
        "the reassignment is completed",
    )
    elected = tools.admin("LeaderElectionCommand", "--election-type", "preferred", "--topic", name, "--partition", "0")
    assert "moving-0" in elected
    tools.cluster.wait_for_topic(name)
    line = tools.admin("TopicCommand", "--describe", "--topic", name).splitlines()[1]
    assert (fields(line)["Leader"], fields(line)["Replicas"]) == ("3", "3,1")
    assert tools.admin("GetOffsetShell", "--topic", name) == f"{name}:0:100"


def test_deleted_records(tools: Tools, tmp_path: Path) -> None:
    name = topic(tools, "shortened", "--partitions", "1")
    produce(tools, name, 30)
    file = tmp_path / "offsets.json"
    file.write_text(json.dumps({"version": 1, "partitions": [{"topic": name, "partition": 0, "offset": 12}]}))
    assert "low_watermark: 12" in tools.admin("DeleteRecordsCommand", "--offset-json-file", str(file))
    assert tools.admin("GetOffsetShell", "--topic", name, "--time", "earliest") == f"{name}:0:12"


def test_performance_tools(tools: Tools) -> None:
    name = topic(tools, "fast", "--partitions", "2")
    settings = ("--producer-props", f"bootstrap.servers={tools.bootstrap}", "acks=all")
    load = ("--topic", name, "--num-records", "5000", "--record-size", "100", "--throughput", "-1")
    assert "5000 records sent" in tools.run("org.apache.kafka.tools.ProducerPerformance", *load, *settings)
    head, row = tools.admin("ConsumerPerformance", "--topic", name, "--messages", "5000").splitlines()[-2:]
    assert dict(zip(head.split(", "), row.split(", "), strict=True))["data.consumed.in.nMsg"] == "5000"


def test_versions_and_cluster(tools: Tools) -> None:
    shown = tools.admin("BrokerApiVersionsCommand")
    assert len(re.findall(r"\(id: \d", shown)) == 3
    assert "Produce(0): 0 to" in shown
    shown = tools.run("org.apache.kafka.tools.ClusterTool", "cluster-id", "--bootstrap-server", tools.bootstrap)
    assert shown.startswith("Cluster ID: ")
