"""Tests that a coordinator's background work is spread over the turns of the event loop."""

from functools import partial

from tests.support.kafka_nodes import Nodes

from quorate.servers.kafka.coordinator.turn_queue import TurnQueue


def test_each_turn_runs_one_callback_in_order() -> None:
    nodes = Nodes(0)
    env = nodes.client_env
    turns = TurnQueue(env)
    ran: list[int] = []
    for number in range(3):
        turns.add(partial(ran.append, number))
    env.machine.enter(env, lambda: None)
    assert ran == [0]
    nodes.advance(0.001)
    assert ran == [0, 1, 2]
