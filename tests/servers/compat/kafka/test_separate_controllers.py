"""The tests of clients and tools once more, with three brokers and three nodes that are only controllers.

QUORATE_TEST_KIND=apache runs the tests against Apache Kafka, to validate the tests themselves.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient
from tests.servers.compat.kafka import test_tool_commands
from tests.servers.integration.kafka import test_clients
from tests.support.kafka import CLUSTER_ID, OURS, Cluster, Tools, why_no_apache
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

KIND = os.environ.get("QUORATE_TEST_KIND", OURS)

admin = test_clients.admin
globals().update({name: test for name, test in vars(test_tool_commands).items() if name.startswith("test_")})


@pytest.mark.soak
class TestClients:
    """The tests of ``test_clients``, which CI runs on combined nodes."""


for _name, _test in vars(test_clients).items():
    if _name.startswith("test_"):
        setattr(TestClients, _name, staticmethod(_test))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {"min.insync.replicas": "2", "offsets.topic.num.partitions": "3"}
    with Cluster(KIND, tmp_path_factory.mktemp("kafka"), 3, settings, controllers=3) as running:
        yield running


@pytest.fixture(scope="module")
def tools(cluster: Cluster) -> Iterator[Tools]:
    with Tools(cluster) as running:
        yield running


def ask_controllers(tools: Tools, tool: str, *arguments: str, status: int = 0) -> str:
    """Run a tool with ``--bootstrap-controller``, against the controllers that are running."""
    alive = [node for node in tools.cluster.controllers if node.process.alive]
    addresses = ",".join(f"{node.host}:{node.controller_port}" for node in alive)
    return tools.run(f"org.apache.kafka.tools.{tool}", "--bootstrap-controller", addresses, *arguments, status=status)


def active_controller(tools: Tools) -> int:
    found = re.search(r"LeaderId:\s+(\d+)", ask_controllers(tools, "MetadataQuorumCommand", "describe", "--status"))
    assert found is not None
    return int(found[1])


def test_tools_with_bootstrap_controller(tools: Tools) -> None:
    assert "group.version" in ask_controllers(tools, "FeatureCommand", "describe")
    dry_run = ("downgrade", "--feature", "transaction.version=1", "--dry-run")
    assert "can be downgraded" in ask_controllers(tools, "FeatureCommand", *dry_run)
    assert "No partition reassignments" in ask_controllers(tools, "reassign.ReassignPartitionsCommand", "--list")
    assert "SecurityDisabledException" in ask_controllers(tools, "AclCommand", "--list", status=1)
    default = ("--entity-type", "brokers", "--entity-default")
    ask_controllers(tools, "ConfigCommand", *default, "--alter", "--add-config", "log.retention.ms=777000000")
    wait_until(
        lambda: "=777000000" in tools.admin("ConfigCommand", *default, "--describe"), TIMEOUT_S, "a broker shows it"
    )
    for node in tools.cluster.controllers:
        own = ("--entity-name", str(node.number), "--describe", "--all")
        assert "process.roles=controller " in ask_controllers(tools, "ConfigCommand", "--entity-type", "brokers", *own)
        loggers = ("--entity-type", "broker-loggers", "--entity-name", str(node.number))
        ask_controllers(tools, "ConfigCommand", *loggers, "--alter", "--add-config", "root=WARN")
        assert "root=WARN" in ask_controllers(tools, "ConfigCommand", *loggers, "--describe")


def test_quorum_lists_controllers_as_voters_and_brokers_as_observers(tools: Tools) -> None:
    def roles() -> dict[int, bool]:
        rows = ask_controllers(tools, "MetadataQuorumCommand", "describe", "--replication").splitlines()
        return {int(row.split()[0]): "Observer" in row for row in rows if row[:1].isdigit()}

    expected = {1: True, 2: True, 3: True, 100: False, 101: False, 102: False}
    wait_until(lambda: roles() == expected, TIMEOUT_S, "all six nodes are listed")


def test_administration_continues_after_the_active_controller_is_killed(cluster: Cluster, tools: Tools) -> None:
    killed = cluster.controllers[active_controller(tools) - 100]
    killed.kill()
    name = test_tool_commands.topic(tools, "after-failover", "--if-not-exists")
    test_tool_commands.produce(tools, name, 10)
    assert active_controller(tools) != killed.number
    killed.start()
    wait_until(lambda: killed.process.alive and active_controller(tools) >= 100, TIMEOUT_S, "a controller leads")


def test_broker_gets_the_features_and_users_of_the_format(tools: Tools, tmp_path: Path) -> None:
    formatted = Cluster(KIND, tmp_path, controllers=1)
    options = ("--add-scram", "SCRAM-SHA-512=[name=app,password=secret]", "--feature", "transaction.version=1")
    for node in (*formatted.controllers, *formatted.nodes):
        tools.run("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(node.config), *options)
    with formatted, Wire(formatted.nodes[0].host, formatted.nodes[0].port, TIMEOUT_S) as wire:
        rows = wire.request("ApiVersions", 3, client_software_name="a", client_software_version="1")
        levels = {row["name"]: row["max_version_level"] for row in rows["finalized_features"]}
        assert (levels["transaction.version"], levels["group.version"]) == (1, 1)
        client = AdminClient({"bootstrap.servers": formatted.bootstrap})
        users = client.describe_user_scram_credentials()
        assert not isinstance(users, dict)
        assert users.result(TIMEOUT_S).keys() == {"app"}
