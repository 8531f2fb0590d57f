"""An agent's watches during outages and reloads, and the errors in their configuration."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from tests.support.virtual_agents import Cluster

from quorate.errors import ConfigError
from quorate.servers.consul.agent.watches import Watches
from quorate.servers.consul.config import load
from quorate.servers.consul.config.model import WatchConfig

pytestmark = pytest.mark.slow


def parse(*watches: str) -> tuple[WatchConfig, ...]:
    return load(["-dev", f"-hcl=watches = [{', '.join(f'{{ {one} }}' for one in watches)}]"]).watches


def test_events_are_neither_repeated_nor_missed() -> None:
    cluster = Cluster()
    agent, world = cluster.agent("a"), cluster.world
    calls: list[Any] = []
    running: list[Callable[[], None]] = []

    def invoke(config: WatchConfig, index: str, data: bytes, done: Callable[[], None]) -> None:
        calls.append([event["Name"] for event in json.loads(data)])
        running.append(done)

    configs = parse('type = "event" args = "true"')
    watches = Watches(agent.env, agent.route, invoke)
    agent.put("/v1/event/fire/old")
    agent.run(lambda: watches.configure(configs))
    world.until(lambda: calls)
    agent.put("/v1/event/fire/one")
    agent.run(lambda: watches.configure(configs))
    agent.put("/v1/event/fire/two")
    assert calls == [[]]
    agent.run(running.pop())
    world.until(lambda: running)
    agent.run(running.pop())

    world.advance(0.5)
    for server in cluster.servers:
        server.kill()
    world.advance(10)
    for server in cluster.servers:
        server.start()
    world.until(lambda: agent.request("GET", "/v1/event/list").status == 200)
    world.advance(5)
    agent.put("/v1/event/fire/three")
    world.until(lambda: running)
    assert calls == [[], ["one", "two"], ["three"]]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('args = ["a"]', "watches.type: expected one of key, "),
        ('type = "connect_leaf" args = ["a"]', "no service mesh"),
        ('type = "key" args = ["a"]', "a watch of type key requires key"),
        ('type = "nodes" key = "k" args = ["a"]', "watches.key: unknown key"),
        ('type = "checks" service = "s" state = "any" args = ["a"]', "found both"),
        ('type = "nodes"', "expected one handler"),
        ('type = "nodes" args = ["a"] handler = "b"', "expected one handler"),
        ('type = "nodes" handler_type = "http" args = ["a"]', "expected one handler"),
        ('type = "nodes" handler_type = "http" http_handler_config { path = "/a" }', "starts with http://"),
    ],
)
def test_an_invalid_watch_is_refused(text: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        parse(text)
