"""The ``watches`` of an agent's files call their handlers with the same data as in Consul."""

import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from tests.support import consul
from tests.support.consul_agents import CONSUL_IN_SOAK, QUORATE, Agents
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.skipif(bool(consul.why_no_consul()), reason=consul.why_no_consul() or "-")

WATCHES: dict[str, dict[str, Any]] = {
    "key": {"key": "app/a"},
    "keyprefix": {"prefix": "app/", "stale": True},
    "services": {},
    "nodes": {},
    "service": {"service": "web", "tag": "v1", "passingonly": True},
    "checks": {"state": "warning"},
    "event": {"name": "deploy"},
}


@pytest.fixture
def webhook() -> Iterator[tuple[str, list[tuple[Any, Any]]]]:
    """Provide a URL, and the headers and JSON of the PUT requests that it has received."""
    received: list[tuple[Any, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            received.append((self.headers, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/hook", received
        server.shutdown()


@pytest.mark.parametrize("kind", CONSUL_IN_SOAK)
def test_handlers_get_each_result(kind: str, tmp_path: Path, webhook: tuple[str, list[tuple[Any, Any]]]) -> None:
    def recording(name: str) -> list[str]:
        return ["sh", "-c", 'printf "%s %s\\n" "$CONSUL_INDEX" "$(cat)" >> "$0"', str(tmp_path / name)]

    def calls(name: str) -> list[Any]:
        lines = (tmp_path / name).read_text().split("\n")[:-1] if (tmp_path / name).exists() else []
        assert all(line.split()[0].isdigit() for line in lines)
        return [json.loads(line.partition(" ")[2]) for line in lines]

    def last(name: str, accept: Callable[[Any], object] = bool) -> Any:
        wait_until(lambda: any(accept(one) for one in calls(name)[-1:]), TIMEOUT_S, f"the watch {name}")
        return calls(name)[-1]

    url, received = webhook
    request = {"path": url, "method": "PUT", "header": {"X-Team": ["a"]}, "timeout": "100s"}
    watches = [
        *({"type": name, **parameters, "args": recording(name)} for name, parameters in WATCHES.items()),
        {"type": "key", "key": "app/a", "handler_type": "http", "http_handler_config": request},
        # Handlers that cannot start, or fail without reading their input, disturb nothing.
        {"type": "key", "key": "big", "args": [str(tmp_path / "missing")]},
        {"type": "key", "key": "big", "handler": "exit 3"},
    ]
    with Agents(tmp_path / "agents", kind) as agents:
        agent = agents.start("a", "-dev").wait_for_catalog()
        agent.put("/v1/kv/big", b"x" * 200_000)
        agent.configure("watches", {"watches": watches})
        agent.put("/v1/agent/reload")
        for name in WATCHES:
            last(name, lambda data: True)
        assert [calls(name) for name in ("key", "keyprefix", "service", "event")] == [[None], [None], [[]], [[]]]

        agent.put("/v1/kv/app/a?flags=7", b"one")
        pair = last("key")
        indexes = dict.fromkeys(("CreateIndex", "ModifyIndex"), pair["ModifyIndex"])
        assert pair == {"Key": "app/a", "Value": "b25l", "Flags": 7, "LockIndex": 0, "Session": "", **indexes}
        assert last("keyprefix") == [pair]
        wait_until(lambda: any(data == pair for _, data in received), TIMEOUT_S, "the HTTP handler")
        headers = [received[-1][0][name] for name in ("X-Team", "Content-Type", "X-Consul-Index")]
        assert headers == ["a", "application/json", str(pair["ModifyIndex"])]

        for id_, tag, status in (("w0", "v0", "passing"), ("w1", "v1", "warning"), ("w2", "v1", "passing")):
            service = {"Name": "web", "ID": id_, "Tags": [tag], "Check": {"TTL": "1h", "Status": status}}
            agent.put("/v1/agent/service/register", service)
        instances = last("service", lambda data: any(one["Service"]["ID"] == "w2" for one in data))
        assert [one["Service"]["ID"] for one in instances] == ["w2"]
        assert [check["CheckID"] for check in last("checks")] == ["service:w1"]
        assert set(last("services", lambda data: "web" in data)) == {"consul", "web"}
        agent.put("/v1/catalog/register", {"Node": "ext", "Address": "10.0.0.1"})
        assert [node["Node"] for node in last("nodes", lambda data: len(data) > 1)] == ["a", "ext"]

        agent.put("/v1/event/fire/other")
        for _ in range(2):
            fired = agent.put("/v1/event/fire/deploy", b"v2")["ID"]
            assert len(last("event", lambda data, id_=fired: any(one["ID"] == id_ for one in data))) == 1  # type: ignore[misc]

        own = {"type": "agent_service", "service_id": "w0", "args": recording("own")}
        agent.configure("watches", {"watches": [own, {"type": "key", "key": "app/a", "args": recording("new")}]})
        agent.put("/v1/agent/reload")
        assert last("new") == pair
        if kind == QUORATE:  # Consul 1.8.7 accepts this type in a file, but never calls its handler.
            assert last("own")["Tags"] == ["v0"]
            agent.put("/v1/agent/service/register", {"Name": "web", "ID": "w0", "Port": 81})
            last("own", lambda data: data["Port"] == 81)
        agent.put("/v1/kv/app/a", b"two")
        last("new", lambda data: data["Value"] == "dHdv")
        assert [one for one in calls("key") if one not in (None, pair)] == []
        assert "Traceback" not in agent.output()
