"""Tests that each request between a coordinator and a partition leader ends once, with a response or with None."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import broker_config
from tests.support.kafka_nodes import PORT, Nodes

from quorate.servers.kafka.coordinator.broker_client import BrokerClient
from quorate.servers.kafka.metadata.image import BrokerRegistration, Endpoint, MetadataImage
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import Api, Message


def broken(message: Message, respond: Callable[[Message], None]) -> None:
    raise ValueError("planted")


class Bench:
    """The client of a broker 1 whose own handler fails. Only the host 10.0.0.1 has a server."""

    def __init__(self) -> None:
        self.nodes = Nodes()
        self.nodes.serve()
        self.env = env = self.nodes.client_env
        self.image = MetadataImage("test")
        self.client = BrokerClient(env, broker_config(), self.image, Purgatory(env), "test", broken)
        self.answered: list[bool] = []

    def register(self, host: str, listener: str = "PLAINTEXT") -> None:
        self.image.brokers[2] = BrokerRegistration(2, 0, bytes(16), {listener: Endpoint(host, PORT)}, None, (), {})

    def send(self, broker: int = 2) -> None:
        def on_response(response: Message | None) -> None:
            self.answered.append(response is not None)

        request: Message = {"markers": []}
        self.env.machine.enter(self.env, self.client.send, broker, Api.WRITE_TXN_MARKERS, 2, request, on_response)
        self.nodes.advance(0.01)


def test_request_goes_to_the_current_address_of_the_inter_broker_listener() -> None:
    bench = Bench()
    bench.send()
    bench.register("10.0.0.1", "OTHER")
    bench.send()
    assert bench.answered == [False, False]
    bench.register("10.0.0.1")
    bench.nodes.machines[1].pause(1 << 60)
    bench.send()
    bench.send()
    bench.nodes.machines[1].resume()
    bench.nodes.advance(0.01)
    assert bench.answered[2:] == [True, True]
    bench.nodes.machines[1].pause(1 << 60)
    bench.send()
    bench.register("10.0.0.7")
    bench.send()
    bench.nodes.machines[1].resume()
    bench.nodes.advance(0.01)
    assert bench.answered[4] is False, "the request to the old address ends with its connection"
    assert not any(bench.answered[4:])


def test_stopped_client_ends_its_requests_and_drops_later_ones() -> None:
    bench = Bench()
    bench.register("10.0.0.1")
    bench.nodes.machines[1].pause(1 << 60)
    bench.send()
    bench.env.machine.enter(bench.env, bench.client.stop)
    bench.nodes.machines[1].resume()
    bench.send()
    assert bench.answered == [False]


@pytest.mark.planted_bugs
def test_local_request_whose_handler_fails_ends_without_a_response() -> None:
    bench = Bench()
    bench.send(1)
    assert bench.answered == [False]
