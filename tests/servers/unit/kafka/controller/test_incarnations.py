"""Two processes with one node id, in virtual time: late requests of a dead process, and a rival that is alive."""

from copy import deepcopy

import pytest
from tests.servers.unit.kafka.controller.test_clusters import REPLICATED, create, fully_in_sync
from tests.support.kafka_nodes import CONTROLLER_PORT, Client, Nodes

from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.controller.service import QuorumController
from quorate.servers.kafka.controller.versions import VERSIONS
from quorate.servers.kafka.metadata.interfaces import ResponseCallback
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

Requests = list[tuple[Api, Message]]


@pytest.fixture
def received(monkeypatch: pytest.MonkeyPatch) -> Requests:
    """Record the requests that reach a controller."""
    requests: Requests = []
    handle = QuorumController.request

    def record(self: QuorumController, api: Api, message: Message, callback: ResponseCallback) -> None:
        requests.append((api, deepcopy(message)))
        handle(self, api, message, callback)

    monkeypatch.setattr(QuorumController, "request", record)
    return requests


def sent_by(received: Requests, broker: int) -> Requests:
    return [(api, message) for api, message in received if message.get("broker_id") == broker]


def deliver(nodes: Nodes, controller: int, requests: Requests) -> set[int]:
    """Send the requests on a connection that then closes. Return the error codes."""
    client = Client(nodes, controller, CONTROLLER_PORT)
    codes = {client.request(api, VERSIONS[api], **message)["error_code"] for api, message in requests}
    client.close()
    return codes


def epoch(nodes: Nodes, node: int) -> int:
    broker = nodes.nodes[node].broker
    assert broker is not None
    return broker.epoch()


def isolate(nodes: Nodes, node: int) -> None:
    for other in nodes.machines.keys() - {node}:
        nodes.network.block(nodes.machines[node], nodes.machines[other])
        nodes.network.block(nodes.machines[other], nodes.machines[node])


@pytest.mark.slow
@pytest.mark.parametrize("new_controller", [False, True], ids=["same controller", "new controller"])
@pytest.mark.parametrize("voter", [True, False], ids=["voter", "broker only"])
def test_late_requests_of_dead_processes_do_not_lock_out_the_live_one(
    received: Requests, voter: bool, new_controller: bool
) -> None:
    nodes = Nodes(3, brokers=1, broker_session_timeout_ms=1000, broker_heartbeat_interval_ms=200, **REPLICATED)
    nodes.serve()
    create(nodes, "t", 4)
    leader = nodes.nodes[1].metadata.leader
    victim = leader % 3 + 1 if voter else 4
    for end in (nodes.stop, nodes.kill):
        end(victim)
        late = sent_by(received, victim)
        nodes.start(victim)
        nodes.serve()
    assert any(message.get("want_shut_down") for _, message in late)
    if new_controller:
        nodes.kill(leader)
        nodes.start(leader)
        nodes.serve()
        leader = nodes.nodes[leader].metadata.leader
    image = nodes.nodes[leader].metadata.image
    if not voter:
        # Its session would protect it.
        isolate(nodes, victim)
        nodes.until(lambda: image.brokers[victim].fenced)

    codes = deliver(nodes, leader, late)

    assert image.brokers[victim].epoch == epoch(nodes, victim)
    assert codes == {ErrorCode.STALE_BROKER_EPOCH}
    nodes.network.heal()
    nodes.until(lambda: image.brokers[victim].active and fully_in_sync(nodes, leader, "t"))


@pytest.mark.parametrize("victim", [2, 4], ids=["voter", "broker only"])
def test_new_process_replaces_a_late_registration_that_arrived_first(received: Requests, victim: int) -> None:
    nodes = Nodes(3, brokers=1)
    nodes.serve()
    _, registration = sent_by(received, victim)[0]
    registration |= {"incarnation_id": b"never heard from", "replaced_broker_epoch": epoch(nodes, victim)}
    nodes.kill(victim)
    nodes.advance(1)
    leader = nodes.nodes[1].metadata.leader
    assert deliver(nodes, leader, [(Api.BROKER_REGISTRATION, registration)]) == {ErrorCode.NONE}
    nodes.start(victim)
    nodes.until(lambda: victim in nodes.ready, 0.5)


class Rivals(Nodes):
    """A cluster in which the brokers on machines 2 and 3 both have node id 2."""

    def config(self, node: int) -> ServerConfig:
        config = super().config(node)
        config.node_id = min(node, 2)
        return config


def test_two_live_processes_with_one_id_do_not_take_turns() -> None:
    nodes = Rivals(1, brokers=2)
    nodes.advance(12)
    (first,) = nodes.ready - {1}
    second = 5 - first
    image = nodes.nodes[1].metadata.image
    assert (image.brokers[2].epoch, epoch(nodes, second)) == (epoch(nodes, first), -1)

    isolate(nodes, first)
    nodes.until(lambda: second in nodes.ready)
    taken = epoch(nodes, second)
    nodes.network.heal()
    nodes.advance(12)
    assert image.brokers[2].epoch == taken > epoch(nodes, first)
    assert image.brokers[2].active
