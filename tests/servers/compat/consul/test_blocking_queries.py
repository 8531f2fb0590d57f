"""Parks a query on every blocking endpoint of Consul and of Quorate, makes one change, and compares which ones wake.

A query must wake if its result changes, and if a fresh read has a higher index. Its index may change without the result
only if Consul's does, if the result is empty, or if the query is in ``COARSE``.

A slow machine cannot fail the test: it waits only for responses that must come.
"""

import http.client
import json
import os
import selectors
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from tests.support import consul
from tests.support.clusters import running_cluster
from tests.support.consul_agents import QUORATE, Agents, Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.recordings import Recording
from tests.support.registry_nodes import RegistryNodes

from quorate.testing import Registry

ROOT = "30a5b1f0-0000-4000-8000-000000000001"
SETTINGS = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}}}
NO_ID = "11111111-1111-1111-1111-111111111111"
QUERIES = (
    *("kv/a/1", "kv/a/2", "kv/a/?recurse", "kv/b/?recurse", "kv/a/?keys", "kv/?keys&separator=/", "kv/a/1?stale"),
    *("session/list", "session/node/{me}", "session/node/n2", "session/info/{s1}"),
    *("catalog/nodes", "catalog/services", "catalog/service/web", "catalog/service/db", "catalog/service/WEB"),
    *("catalog/node/n1", "catalog/node/n2", "catalog/node-services/n1", "catalog/connect/web"),
    *("health/service/web", "health/service/db", "health/service/Db", "health/service/web?passing"),
    *("health/service/web?tag=v2", "health/checks/web", "health/checks/db", "health/node/n1", "health/node/n2"),
    *("health/state/any", "health/state/critical", "health/state/warning", "health/state/any?node-meta=rack:1"),
    *("event/list", "event/list?name=deploy", "query", "query/{q1}"),
    *("acl/policies", "acl/tokens", "acl/policy/{p1}", "acl/token/{t1}", "acl/roles", "coordinate/nodes"),
    *("agent/service/local", "acl/token/self", "health/connect/web", "health/service/consul"),
    # These never exist.
    *("kv/none", "kv/none/?recurse", "kv/none/?keys", "kv/a/none/?recurse", f"session/info/{NO_ID}"),
    *("catalog/service/none", "health/service/none", "health/checks/none", "catalog/node/none", "health/node/none"),
)
WHOLE_CATALOG = {
    *("catalog/nodes", "catalog/services", "catalog/node/n1", "catalog/node/n2", "catalog/node-services/n1"),
    *("health/node/n1", "health/node/n2", "health/service/consul"),
    *(query for query in QUERIES if query.startswith("health/state/")),
}
"""The queries that have the index of the whole catalog, and wake only for their part of it."""
COARSE = ("acl/", "health/checks/", "health/service/consul")
"""The prefixes of the queries whose index counts more changes than Consul's."""


def node(name: str, address: str = "10.0.0.1", **fields: object) -> tuple[str, str, object]:
    return "PUT", "catalog/register", {"Node": name, "Address": address, **fields}


def check(status: str, service: str = "", **fields: object) -> dict[str, object]:
    return {"CheckID": f"c{service}", "Name": "c", "Status": status, "ServiceID": service, **fields}


WEB = {"ID": "web", "Service": "web", "Port": 80}
CHANGES: tuple[tuple[str, str, str, object], ...] = (
    # Each row has a name for the ID in the response, the method, the path and the body. {name} stands for that ID.
    ("", "PUT", "kv/a/1", "first"),
    ("", "PUT", "kv/a/1", "first"),
    ("", "PUT", "kv/a/1", "second"),
    ("", "PUT", "kv/a/1?flags=3", "second"),
    ("", "PUT", "kv/b/1", "x"),
    ("", "PUT", "kv/a/2", "x"),
    ("", "PUT", "kv/a/2?cas=0", "y"),
    ("", "DELETE", "kv/a/2", None),
    ("", "DELETE", "kv/a/2", None),
    ("", "PUT", "txn", [{"KV": {"Verb": "set", "Key": "b/2", "Value": "eA=="}}]),
    ("", "DELETE", "kv/b/?recurse", None),
    ("", *node("n1")),
    ("", *node("n1")),
    ("", *node("n2")),
    ("", *node("n1", Service=WEB)),
    ("", *node("n1", Service=WEB)),
    ("", *node("n2", Service={"Service": "db"})),
    ("", *node("n1", Check=check("passing", "web"))),
    ("", *node("n1", Check=check("passing", "web"))),
    ("", *node("n1", Check=check("warning", "web"))),
    ("", *node("n1", Check=check("warning", "web", Output="slow"))),
    ("", *node("n2", Check=check("critical", "db"))),
    ("", *node("n2", Check=check("passing"))),
    ("", *node("n2", Check=check("critical"))),
    ("", *node("n1", Service={**WEB, "Port": 81})),
    ("", *node("n1", Service={**WEB, "Tags": ["v2"]}, Check=check("warning", "web", Output="slow"))),
    ("", *node("n2", "10.0.0.2")),
    ("", *node("n2", "10.0.0.2", NodeMeta={"rack": "1"})),
    ("", *node("n3", Service=WEB)),
    ("s1", "PUT", "session/create", {"Node": "{me}", "LockDelay": "0s"}),
    ("s2", "PUT", "session/create", {"Node": "n2", "Checks": []}),
    ("", "PUT", "kv/a/1?acquire={s1}", "held"),
    ("", "PUT", "session/renew/{s1}", None),
    ("", "PUT", "session/destroy/{s2}", None),
    ("", "PUT", "session/destroy/{s1}", None),
    ("", "PUT", "catalog/deregister", {"Node": "n2", "CheckID": "c"}),
    ("", "PUT", "catalog/deregister", {"Node": "n3"}),
    ("", "PUT", "catalog/deregister", {"Node": "n1", "ServiceID": "web"}),
    ("", "PUT", "catalog/deregister", {"Node": "n1", "ServiceID": "web"}),
    ("", "PUT", "catalog/deregister", {"Node": "n2"}),
    ("", "PUT", "event/fire/deploy", "1"),
    ("", "PUT", "event/fire/other", "2"),
    ("", "PUT", "event/fire/deploy", "3"),
    ("q1", "POST", "query", {"Name": "q1", "Service": {"Service": "web"}}),
    ("q2", "POST", "query", {"Name": "q2", "Service": {"Service": "web"}}),
    ("", "PUT", "query/{q1}", {"Name": "q1", "Service": {"Service": "db"}}),
    ("", "DELETE", "query/{q2}", None),
    ("", "DELETE", "query/{q1}", None),
    ("p1", "PUT", "acl/policy", {"Name": "p1"}),
    ("t1", "PUT", "acl/token", {"Description": "t1"}),
    ("p2", "PUT", "acl/policy", {"Name": "p2"}),
    ("", "PUT", "acl/policy/{p1}", {"Name": "p1", "Description": "new"}),
    ("", "PUT", "acl/token/{t1}", {"Description": "new"}),
    ("", "DELETE", "acl/policy/{p2}", None),
    ("", "DELETE", "acl/token/{t1}", None),
    ("", "PUT", "agent/service/register", {"Name": "local", "Port": 1}),
    ("", "PUT", "agent/service/register", {"Name": "local", "Port": 1}),
    ("", "PUT", "agent/service/register", {"Name": "other"}),
    ("", "PUT", "agent/service/register", {"Name": "local", "Port": 2}),
)


class Result(NamedTuple):
    status: int
    content: Any
    position: str
    """The query parameter that waits for the next result; empty if the response has no index or hash."""


def without_indexes(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_indexes(part) for name, part in value.items() if name != "ModifyIndex"}
    return [without_indexes(part) for part in value] if isinstance(value, list) else value


class Connection(http.client.HTTPConnection):
    def start(self, method: str, path: str, body: object = None) -> None:
        data = body if body is None or isinstance(body, str) else json.dumps(body)
        self.request(method, f"/v1/{path}", data, {"X-Consul-Token": ROOT})

    def result(self) -> Result:
        response = self.getresponse()
        text = response.read()
        content = json.loads(text) if text[:1] in (b"[", b"{") else text
        index, hashed = response.getheader("X-Consul-Index"), response.getheader("X-Consul-ContentHash")
        position = f"hash={hashed}" if hashed else f"index={index}" if index else ""
        return Result(response.status, without_indexes(content), position)

    def call(self, method: str, path: str, body: object = None) -> Result:
        self.start(method, path, body)
        return self.result()


class Outcome(NamedTuple):
    """The queries whose result changed, those that woke, those whose index changed, and those that found nothing."""

    changed: set[str]
    woken: set[str]
    advanced: set[str]
    empty: set[str]

    @property
    def missed(self) -> set[str]:
        """The queries that still wait, although a fresh read shows that they should have returned."""
        return (self.changed | (self.advanced - WHOLE_CATALOG)) - self.woken


class Observer:
    """Keeps a query parked on each endpoint of one server. It waits up to ``timeout`` seconds for a due response."""

    def __init__(self, address: str, timeout: float) -> None:
        self._timeout = timeout
        self._address = address
        self._main = Connection(address, timeout=TIMEOUT_S)
        self._ids = {"me": self._main.call("GET", "agent/self").content["Config"]["NodeName"]}
        self._parked: dict[str, tuple[Connection, Result]] = {}

    def close(self) -> None:
        for connection in (self._main, *[connection for connection, _ in self._parked.values()]):
            connection.close()

    def _park(self) -> None:
        for query in QUERIES:
            if query in self._parked or ("{" in query and query[-3:-1] not in self._ids):
                continue
            path = query.format(**self._ids)
            result = self._main.call("GET", path)
            # Only these have no index while their object does not exist, or because Consul's coordinates are off.
            assert result.position or path.startswith(("agent/", "acl/token/", "query/")) or result.status == 401, query
            if result.position:
                connection = Connection(self._address, timeout=TIMEOUT_S)
                connection.start("GET", f"{path}{'&' if '?' in path else '?'}{result.position}&wait=10m")
                self._parked[query] = connection, result

    def _settle(self) -> None:
        """Wait until Quorate has handled all earlier requests. It has one thread and serves reads in order."""
        with closing(Connection(self._address, timeout=TIMEOUT_S)) as last:
            for path in ("kv/?keys", "catalog/nodes", "query") * 2:
                last.call("GET", path)

    def _has_response(self, query: str, timeout: float) -> bool:
        with selectors.DefaultSelector() as selector:
            selector.register(self._parked[query][0].sock, selectors.EVENT_READ)
            return bool(selector.select(timeout))

    def observe(self, name: str, method: str, target: str, body: object) -> Outcome:
        """Make one change of ``CHANGES``."""
        self._park()
        self._settle()
        main = self._main
        body = body if body is None or isinstance(body, str) else json.dumps(body).replace("{me}", self._ids["me"])
        done = main.call(method, target.format(**self._ids), body)
        assert done.status == 200, (target, done)
        if name:
            self._ids[name] = done.content.get("AccessorID") or done.content["ID"]
        if target.startswith("event/"):
            # Consul's agent receives its own event a moment later.
            wait_until(
                lambda: done.content["ID"] in str(main.call("GET", "event/list")), TIMEOUT_S, "the event arrives"
            )
        self._settle()
        outcome = Outcome(set(), {query for query in self._parked if self._has_response(query, 0)}, set(), set())
        for query, (connection, before) in list(self._parked.items()):
            after = main.call("GET", query.format(**self._ids))
            self._parked[query] = connection, after
            if before.content in (b"", b"null", []) and not query.startswith("health/state/"):
                outcome.empty.add(query)
            if after.position != before.position:
                outcome.advanced.add(query)
            if after[:2] != before[:2]:
                outcome.changed.add(query)
            is_due = query in outcome.advanced and (query in outcome.changed or query not in WHOLE_CATALOG)
            if self._has_response(query, self._timeout if is_due else 0):
                outcome.woken.add(query)
            if query in outcome.woken:
                self._parked.pop(query)[0].close()
        return outcome


@pytest.fixture(scope="module")
def ours() -> Iterator[str]:
    with running_cluster(registry=Registry(token=ROOT)) as cluster:
        yield cluster.registry.consul


def observe_consul(folder: Path) -> list[tuple[str, list[str], list[str]]]:
    """Return each change with the queries whose result it changes, and the others whose index it changes."""
    # Coordinates would change at random times.
    settings = {**SETTINGS, "disable_coordinates": True, "limits": {"http_max_conns_per_client": 10_000}}
    with Consul(folder, settings=settings, token=ROOT) as original:
        with closing(Connection(original.http, timeout=TIMEOUT_S)) as first:
            # The agent's first sync changes its node.
            wait_until(lambda: first.call("GET", "catalog/nodes").content[0]["Meta"], TIMEOUT_S, "the agent has synced")
        # Consul itself misses a change now and then, so the test does not wait for it.
        with closing(Observer(original.http, 0)) as queries:
            outcomes = [(f"{row[1]} {row[2]}", queries.observe(*row)) for row in CHANGES]
    return [(change, sorted(one.changed), sorted(one.advanced - one.changed)) for change, one in outcomes]


def test_the_same_queries_wake_as_in_consul(ours: str, recording: Recording, tmp_path: Path) -> None:
    theirs = recording.responses(lambda: observe_consul(tmp_path / "consul"))
    differences = []
    with closing(Observer(ours, TIMEOUT_S)) as queries:
        for row, (_, changed, advanced) in zip(CHANGES, theirs, strict=True):
            found = queries.observe(*row)
            # Spring Cloud Consul watches its prefixes in turn, so one without keys must wake for a key of another.
            without_keys = [query for query in advanced if "none/" in query]
            missed = found.missed | ({*changed, *without_keys} - found.woken)
            coarse = {query for query in found.advanced if query in found.empty or query.startswith(COARSE)}
            needless = found.woken.difference(found.changed, changed, advanced, coarse)
            if missed or needless:
                differences.append(f"{row[1:]}: missed {sorted(missed)}, needless {sorted(needless)}")
    assert not differences, "\n".join(differences)


@pytest.mark.soak
def test_queries_wake_through_a_client_agent(tmp_path: Path) -> None:
    settings = {**SETTINGS, "limits": {"http_max_conns_per_client": 10_000}}
    with Agents(tmp_path, QUORATE) as agents:
        server = agents.server("server", settings=settings, token=ROOT)
        client = agents.client("client", server, settings=settings, token=ROOT)
        with closing(Observer(client.http, TIMEOUT_S)) as queries:
            for row in CHANGES:
                assert not queries.observe(*row).missed, row


def test_consul_watch_hands_over_each_event_once(ours: str, tmp_path: Path) -> None:
    if reason := consul.why_no_consul():
        pytest.skip(reason)
    output = tmp_path / "events"
    output.touch()
    command = [consul.program(), "watch", "-type=event", "-name=deploy", f"cat >> {output}"]
    env = {**os.environ, "CONSUL_HTTP_ADDR": ours, "CONSUL_HTTP_TOKEN": ROOT}
    fired: list[str] = []
    with subprocess.Popen(command, env=env) as watch, closing(Connection(ours, timeout=TIMEOUT_S)) as connection:
        try:
            for _ in range(3):
                connection.call("PUT", "event/fire/other")
                fired.append(connection.call("PUT", "event/fire/deploy").content["ID"])
                wait_until(lambda: fired[-1] in output.read_text(), TIMEOUT_S, "the handler receives the event")
        finally:
            watch.terminate()
    assert [output.read_text().count(id_) for id_ in fired] == [1, 1, 1]


def test_members_have_the_same_indexes(tmp_path: Path) -> None:
    queries = [query for query in QUERIES if query.startswith(("catalog", "health", "event")) or query == "query"]
    with RegistryNodes(tmp_path, 3) as nodes, ExitStack() as stack:
        members = [stack.enter_context(closing(Connection(address, timeout=TIMEOUT_S))) for address in nodes.http]
        wait_until(lambda: len(members[0].call("GET", "catalog/nodes").content) == 3, TIMEOUT_S, "all are nodes")
        assert int(members[0].call("GET", "catalog/nodes").position.removeprefix("index=")) >= 2
        for number, (_, method, path, body) in enumerate(CHANGES):
            if path.startswith(("catalog/register", "event")) or path == "query":
                assert members[number % 2].call(method, path, body).status == 200
        first, second, third = ({query: member.call("GET", query).position for query in queries} for member in members)
        assert first == second == third

        # A member is a node and an instance of the service "consul", so its departure is a change.
        leader = nodes.nodes.index(nodes.leader())
        before = members[leader].call("GET", "health/service/consul")
        members[leader].start("GET", f"health/service/consul?{before.position}&wait=10m")
        nodes.nodes[leader - 1].request("PUT", "/v1/agent/leave")
        assert members[leader].result().position != before.position
        wait_until(lambda: len(members[leader].call("GET", "health/service/consul").content) == 2, TIMEOUT_S, "it left")
