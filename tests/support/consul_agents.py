"""Starts agents of either kind, Consul's or ours, from the same arguments.

    with Agents(tmp_path, QUORATE) as agents:
        server = agents.server("s1")
        client = agents.client("a", server, host="127.0.0.2", settings={"node_meta": {"rack": "1"}})
        client.put("/v1/agent/service/register", {"Name": "web"})
        assert server.get("/v1/catalog/service/web")

All ports are free ones. With ``prefix``, an agent runs in a network namespace (``namespaces.Network``).
"""

import http.client
import json
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Self

import pytest
from tests.support import consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, WaitTimeoutError, free_ports, wait_until

CONSUL, QUORATE = "consul", "quorate"
CONSUL_IN_SOAK = [QUORATE, pytest.param(CONSUL, marks=pytest.mark.soak)]
"""Parameters for a test that states its expectations. Consul's case only validates the test, so CI omits it."""
_PORTS = ("http", "dns", "serf_lan", "server")


class Reply(NamedTuple):
    status: int
    body: bytes
    headers: http.client.HTTPMessage

    @property
    def json(self) -> Any:
        return json.loads(self.body) if self.body else None


class Agent(ServerProcess):
    """One agent process. ``start``, ``stop``, ``kill`` and ``signal`` control it, and it keeps its ports and data.

    Args:
        kind: CONSUL or QUORATE.
        folder: A new folder for ``config_dir``, ``data_dir`` and the log. Its name is the node's name.
        arguments: Further flags of ``consul agent``.
        host: The address for ``bind_addr`` and ``client_addr``.
        prefix: The command prefix that enters a network namespace.
        settings: Further settings for the configuration file. ``ports`` are merged with the free ones.
        token: The ACL token of requests that name none.
    """

    def __init__(
        self,
        kind: str,
        folder: Path,
        *arguments: str,
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
        settings: Mapping[str, Any] | None = None,
        token: str = "",
    ) -> None:
        self.kind, self.name, self.host, self.token = kind, folder.name, host, token
        self.config_dir, self.data_dir = folder / "config", folder / "data"
        self.config_dir.mkdir(parents=True)
        settings = settings or {}
        free = dict(zip(_PORTS, free_ports(len(_PORTS)), strict=True))
        self.ports: dict[str, int] = {**free, "serf_wan": -1, "grpc": -1, **settings.get("ports", {})}
        defaults = {
            "node_name": self.name,
            "bind_addr": host,
            "client_addr": host,
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
            **({} if "-dev" in arguments else {"data_dir": str(self.data_dir)}),
        }
        self.configure("agent", {**defaults, **settings, "ports": self.ports})
        program = [consul.program()] if kind == CONSUL else [sys.executable, "-m", "quorate", "consul"]
        command = [*program, "agent", f"-config-dir={self.config_dir}", *arguments]
        super().__init__(command, folder / "log", list(prefix))

    @property
    def http(self) -> str:
        """The "host:port" of the HTTP API."""
        return f"{self.host}:{self.ports['http']}"

    @property
    def lan(self) -> str:
        """The "host:port" that other agents join."""
        return f"{self.host}:{self.ports['serf_lan']}"

    def configure(self, name: str, settings: Mapping[str, Any]) -> None:
        """Write ``<name>.json`` in the configuration directory."""
        (self.config_dir / f"{name}.json").write_text(json.dumps(settings))

    def request(self, method: str, target: str, body: object = None, token: str | None = None) -> Reply:
        """Send one request. A ``body`` other than bytes is sent as JSON. Raises OSError."""
        token = self.token if token is None else token
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection = http.client.HTTPConnection(self.host, self.ports["http"], timeout=TIMEOUT_S)
        try:
            connection.request(method, target, data, {"X-Consul-Token": token} if token else {})
            response = connection.getresponse()
            return Reply(response.status, response.read(), response.headers)
        finally:
            connection.close()

    def get(self, target: str) -> Any:
        """Return the JSON of a GET request, which must succeed."""
        return self._expect_success("GET", target, None)

    def put(self, target: str, body: object = None) -> Any:
        """Return the JSON of a PUT request, which must succeed, or None if the response is empty."""
        return self._expect_success("PUT", target, body)

    def _expect_success(self, method: str, target: str, body: object) -> Any:
        reply = self.request(method, target, body)
        assert reply.status == 200, f"{self.name}: {method} {target}: {reply.status} {reply.body!r}"
        return reply.json

    def wait_for_http(self) -> Self:
        """Wait until the agent serves HTTP, which needs no server."""
        return self._wait_for("/v1/agent/checks", lambda reply: True)

    def wait_for_catalog(self) -> Self:
        """Wait until the agent's node is in the catalog with a passing ``serfHealth``."""

        def is_alive(reply: Reply) -> bool:
            checks = reply.json if reply.status == 200 else []
            return any((check["CheckID"], check["Status"]) == ("serfHealth", "passing") for check in checks)

        return self._wait_for(f"/v1/health/node/{self.name}", is_alive)

    def _wait_for(self, target: str, accept: Any) -> Self:
        def is_ready() -> bool:
            assert self.alive, f"{self.name} has exited: {self.output()[-3000:]}"
            try:
                return bool(accept(self.request("GET", target)))
            except OSError:
                return False

        try:
            wait_until(is_ready, TIMEOUT_S, f"{self.name}: {target}")
        except WaitTimeoutError as error:
            raise WaitTimeoutError(f"{error}: {self.output()[-3000:]}") from None
        return self


class Consul(Agent):
    """A single real Consul server named ``node-1``, which runs inside ``with``. The arguments are ``Agent``'s."""

    def __init__(
        self,
        folder: Path,
        host: str = "127.0.0.1",
        prefix: Sequence[str] = (),
        settings: Mapping[str, Any] | None = None,
        token: str = "",
    ) -> None:
        defaults = {
            "node_name": "node-1",
            "ports": {"grpc": free_ports(1)[0]},
            "log_level": "warn",
            # A short minimum lets tests see sessions expire.
            "session_ttl_min": consul.SESSION_TTL_MIN,
        }
        settings = {**defaults, **(settings or {})}
        super().__init__(
            CONSUL, folder, "-server", "-bootstrap", host=host, prefix=prefix, settings=settings, token=token
        )

    def __enter__(self) -> Self:
        self.start()
        try:
            # Consul accepts writes once it has a leader, and sessions once its node is in the catalog.
            return self._wait_for("/v1/catalog/nodes", lambda reply: reply.status == 200 and reply.json)
        except BaseException:
            self.close()
            raise

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        self.stop()


class Agents:
    """Starts agents of one kind in subfolders of ``folder``, and kills them at the end of its block.

    The methods take the keyword arguments of ``Agent``.
    """

    def __init__(self, folder: Path, kind: str) -> None:
        self.kind = kind
        self.all: list[Agent] = []
        self._folder = folder

    def create(self, name: str, *arguments: str, **options: Any) -> Agent:
        """Return an agent that is not started yet, for example to read the ``lan`` addresses of several servers."""
        self.all.append(Agent(self.kind, self._folder / name, *arguments, **options))
        return self.all[-1]

    def start(self, name: str, *arguments: str, **options: Any) -> Agent:
        """Start an agent and wait until it serves HTTP."""
        agent = self.create(name, *arguments, **options)
        agent.start()
        return agent.wait_for_http()

    def server(self, name: str, **options: Any) -> Agent:
        """Start the only server of a cluster and wait until it is in the catalog."""
        return self.start(name, "-server", "-bootstrap-expect=1", **options).wait_for_catalog()

    def client(self, name: str, *servers: Agent, **options: Any) -> Agent:
        """Start a client that joins ``servers`` and wait until it is in the catalog."""
        joins = [f"-retry-join={server.lan}" for server in servers]
        return self.start(name, *joins, "-retry-interval=1s", **options).wait_for_catalog()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        for agent in self.all:
            agent.kill()
