"""Many client agents in one process. Each is the core of a real agent, with its own connections and no disk."""

import asyncio
import json
import threading
from collections.abc import Sequence
from functools import partial
from typing import Self
from uuid import uuid4

from quorate.common.net.http.message import Request
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consul.agent.agent import LocalAgent
from quorate.servers.consul.agent.journal import Journal
from quorate.servers.consul.config import AgentConfig


class SimulatedAgents:
    """Runs agents on a thread until the end of its block. They join ``servers``, and register ``services`` each."""

    def __init__(self, count: int, servers: Sequence[tuple[str, int]], services: int) -> None:
        self.names = [f"simulated-{number}" for number in range(count)]
        self._servers = tuple(servers)
        self._services = services
        self._loop = asyncio.new_event_loop()
        self._env = AsyncioEnvironment(self._loop)
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._agents: dict[str, LocalAgent] = {}

    def __enter__(self) -> Self:
        for number, name in enumerate(self.names):
            # Real hosts do not send their heartbeats in step.
            self._loop.call_later(2 * number / len(self.names), self._start, name, f"10.1.{number >> 8}.{number & 255}")
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        for name in self.names:
            self.kill(name)
        self._loop.call_soon_threadsafe(self._env.close)
        self._loop.call_soon_threadsafe(self._loop.call_later, 0.1, self._loop.stop)
        self._thread.join()
        self._loop.close()

    def kill(self, name: str) -> None:
        """Stop an agent without a message to the servers."""
        self._loop.call_soon_threadsafe(self._stop, name)

    def _stop(self, name: str) -> None:
        if (agent := self._agents.pop(name, None)) is not None:
            agent.stop(False, lambda: None)

    def _start(self, name: str, address: str) -> None:
        env = self._env
        config = AgentConfig(name, str(uuid4()), advertise_addr=address, retry_join=self._servers)
        agent = self._agents[name] = LocalAgent(
            env, config, ([], []), Journal(env, None), lambda *_: env, None, {}, env, partial(print, name, "exits with")
        )
        agent.start()
        for number in range(self._services):
            body = json.dumps({"Name": f"s{number}", "Port": 80, "Check": {"TTL": "600s", "Status": "passing"}})
            agent.route(Request("PUT", "/v1/agent/service/register", [], {}, body.encode(), ("127.0.0.1", 0)))
