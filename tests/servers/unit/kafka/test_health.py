"""The verdict on Kafka nodes in virtual time, from their responses to the probe of ``quorate status``."""

import logging
from functools import partial
from typing import Any

import pytest
from tests.servers.unit.kafka.cluster_operations import create_filled_topic, partition_state
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.cluster.services.kafka import SERVICE
from quorate.cluster.verdict import NOT_SERVING, SERVING, Verdict, verdict_of
from quorate.common.health import Health
from quorate.common.net.oneshot import OneShot
from quorate.common.time_units import SECOND
from quorate.servers.kafka.protocol import Api
from quorate.servers.kafka.storage_format import FormatPlan

pytestmark = pytest.mark.slow


def evidence(nodes: Nodes, node: int, *, controller: bool = False) -> Health | None:
    (probe,), responses = SERVICE.probes, list[bytes]()
    address = nodes.address(node), CONTROLLER_PORT if controller or not nodes.nodes[node].broker else PORT
    OneShot(nodes.client_env, address, probe.request, probe.is_complete, SECOND, responses.append)
    nodes.until(lambda: bool(responses))
    return SERVICE.evidence(responses)


def status(nodes: Nodes, *asked: int, members_only: bool = False) -> Verdict:
    return verdict_of({str(node): evidence(nodes, node) for node in asked or nodes.nodes}, members_only=members_only)


def wait_until_green(nodes: Nodes, members_only: bool = False) -> None:
    for _ in range(100):
        nodes.advance(0.3)
        if (verdict := status(nodes, members_only=members_only)).green:
            return
    raise AssertionError(verdict)


def started(count: int, **options: Any) -> Nodes:
    nodes = Nodes(count, **options)
    wait_until_green(nodes)
    return nodes


def cut(nodes: Nodes, one: int, *others: int) -> None:
    for other in others:
        nodes.network.block(nodes.machines[one], nodes.machines[other])
        nodes.network.block(nodes.machines[other], nodes.machines[one])


@pytest.mark.parametrize("who", ["controller", "follower", "broker"])
def test_a_cut_off_node_knows_it_without_the_others(who: str) -> None:
    nodes = started(3, brokers=1)
    leader = nodes.nodes[1].metadata.leader
    node = {"controller": leader, "follower": leader % 3 + 1, "broker": 4}[who]
    others = [other for other in nodes.nodes if other != node]
    reported: list[str] = []
    nodes.nodes[node].changed = lambda: reported.append(nodes.nodes[node].problem)
    cut(nodes, node, *others)
    nodes.advance(5)
    assert reported[-1], "the service manager is told"
    assert status(nodes, node, members_only=True).states == {str(node): NOT_SERVING}
    assert status(nodes, *others).green
    nodes.network.heal()
    wait_until_green(nodes)
    assert not reported[-1]


def test_a_starting_broker_refuses_clients_and_its_controller_says_why() -> None:
    nodes = started(3)
    for node in (1, 2, 3):
        nodes.kill(node)
    nodes.start(1)
    nodes.advance(3)
    assert Client(nodes, 1).close_reason == "connection refused"
    assert verdict_of({"1": evidence(nodes, 1, controller=True)}, members_only=False).states == {"1": NOT_SERVING}


def test_a_controller_that_was_formatted_for_another_cluster_is_named() -> None:
    class OwnIds(Nodes):
        def format(self, node: int, plan: FormatPlan) -> None:
            super().format(node, FormatPlan(f"cluster-{node}"))

    nodes = OwnIds(3)
    nodes.kill(3)
    nodes.advance(3)
    (problem,) = verdict_of({"1": evidence(nodes, 1, controller=True)}, members_only=False).problems
    assert "Another cluster's member runs as controller 2." in problem


def test_an_unregistered_broker_is_told_to_restart() -> None:
    nodes = started(1, brokers=1)
    assert Client(nodes, 1).request(Api.UNREGISTER_BROKER, 0, broker_id=2)["error_code"] == 0
    nodes.advance(3)
    (problem,) = status(nodes).problems
    assert problem.startswith("2: it was unregistered")


def test_dedicated_controllers_are_probed_without_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    nodes = started(1, brokers=1, separate=True)
    caplog.clear()
    assert status(nodes).states == {"1": SERVING, "2": SERVING}
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize(
    ("replicas", "min_isr", "problem"),
    [
        ([1], 1, ""),
        ([1, 2], 1, "whose replica on broker 2 is out of sync: 1. {}. Stop no other broker meanwhile"),
        ([1, 2], 2, "below min.insync.replicas: 1. {}"),
        ([2], 1, "without a leader: 1. {}"),
    ],
)
def test_a_stopped_broker_matters_if_it_has_replicas(replicas: list[int], min_isr: int, problem: str) -> None:
    nodes = started(1, brokers=1)
    create_filled_topic(nodes, replicas, configs={"min.insync.replicas": str(min_isr)})
    nodes.stop(2)
    expected = ["partitions " + problem.format("Start broker 2, or check the network")] if problem else []
    assert list(status(nodes).problems) == expected
    assert status(nodes, members_only=True).green


def test_a_replaced_broker_is_green_only_once_it_is_in_sync() -> None:
    nodes = started(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    cut(nodes, 3, 2)
    nodes.start(3)
    wait_until_green(nodes, members_only=True)
    (problem,) = status(nodes).problems
    assert problem.startswith("partitions whose replica on broker 3 is out of sync: 1. ")
    nodes.network.heal()
    wait_until_green(nodes)
    assert sorted(partition_state(nodes).isr) == [2, 3]


def test_two_clusters_with_the_same_id_are_told_apart() -> None:
    one, other = started(1), started(1, seed=2)
    (problem,) = verdict_of({"a": evidence(one, 1), "b": evidence(other, 1)}).problems
    assert problem.startswith("these are different clusters: the log is ")


def test_dedicated_controllers_report_when_they_become_ready() -> None:
    nodes = Nodes(3, separate=True)
    reported: dict[int, str] = {}

    def changed(node: int) -> None:
        reported[node] = nodes.nodes[node].problem

    for number, node in nodes.nodes.items():
        node.changed = partial(changed, number)
    wait_until_green(nodes)
    assert reported == dict.fromkeys(nodes.nodes, "")


def test_broker_that_responds_only_to_api_versions_is_no_controller() -> None:
    (probe,), responses, nodes = SERVICE.probes, list[bytes](), started(1)
    OneShot(nodes.client_env, (nodes.address(1), PORT), probe.request, probe.is_complete, SECOND, responses.append)
    nodes.until(lambda: bool(responses))
    assert SERVICE.evidence([responses[0][: 4 + int.from_bytes(responses[0][:4])]]) is None
