"""On every route of every kind of agent, a client without rights is refused, causes no long turn and leaves nothing.

The real commands run in virtual time, inside this process. So the test finds the routes in their routers, and counts
their function calls and their memory.
"""

import gc
import json
import socket
import sys
import time
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import patch
from urllib.parse import quote

import dns.message
import pytest

from lab.simulation.system.kernel import Kernel
from quorate.servers.consul.acl.rights import PER_RESOURCE, PUBLIC, Right
from quorate.servers.consul.http.router import Endpoint, Router
from quorate.servers.eureka.endpoints import EurekaEndpoints

pytestmark = pytest.mark.patches

NODES, PER_NODE = 20, 30
CALLS_MAX = 2_500
"""The function calls in one turn. Checking the rights to all instances, or to all keys, needs more."""
CALLS_WITH_RIGHTS_MAX = 8_000
KEPT_BYTES_MAX = 50_000
LONG_NAME = 12_000
NO_RIGHTS, READER = (f"0000000{number}-1111-1111-1111-111111111111" for number in (1, 2))
WITHOUT_TOKEN = """
    / acl/auth-method acl/auth-method/ acl/binding-rule acl/binding-rule/ acl/bootstrap acl/login acl/logout
    acl/replication agent/force-leave/ agent/version catalog/datacenters coordinate/datacenters status/leader
    status/peers /quorate/agent/v1/
"""
CHECKED_BY_HANDLER = """
    /eureka/ acl/info/ acl/templated-policies acl/templated-policy/ acl/token/self agent/check/deregister/
    agent/check/fail/ agent/check/pass/ agent/check/register agent/check/update/ agent/check/warn/ agent/checks
    agent/health/service/id/ agent/health/service/name/ agent/maintenance agent/members agent/service/
    agent/service/deregister/ agent/service/maintenance/ agent/service/register agent/services agent/token/
    catalog/connect/ catalog/deregister catalog/node-services/ catalog/node/ catalog/nodes catalog/register
    catalog/service/ catalog/services coordinate/node/ coordinate/nodes event/fire/ event/list health/checks/
    health/connect/ health/node/ health/service/ health/state/ internal/dns kv/ operator/raft/peer query query/
    session/create session/destroy/ session/info/ session/list session/node/ session/renew/ txn
"""
FILTERS = {
    "/v1/catalog/services": "Node",
    "/v1/catalog/nodes": "Node",
    "/v1/catalog/service/web": "Node",
    "/v1/catalog/node/web": "ID",
    "/v1/catalog/node-services/web": "ID",
    "/v1/health/service/web": "Node.Node",
    "/v1/health/checks/web": "Node",
    "/v1/health/node/web": "Node",
    "/v1/health/state/any": "Node",
}


def call(method: str, target: str, token: str, body: object = None) -> int:
    with closing(HTTPConnection("127.0.0.1", 8500, timeout=60)) as connection:
        connection.request(method, target, json.dumps(body or {}), {"X-Consul-Token": token})
        response = connection.getresponse()
        response.read()
        return response.status


def look_up(name: str) -> None:
    query = dns.message.make_query(name, "PTR" if name.endswith("arpa") else "SRV", id=1).to_wire()
    with socket.create_connection(("127.0.0.1", 8600), 60) as connection, connection.makefile("rb") as stream:
        connection.sendall(len(query).to_bytes(2) + query)
        assert not dns.message.from_wire(stream.read(int.from_bytes(stream.read(2)))).answer


def start(kernel: Kernel, folder: Path, mode: str) -> tuple[list[tuple[str, Endpoint]], list[tuple[str, str]]]:
    """Start an agent on the default ports. Return Consul's endpoints, and all methods and paths, with * for a name."""

    def agent(name: str, *flags: str, **settings: object) -> None:
        acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root", "agent": "root"}}
        file = folder / f"{name}.json"
        file.write_text(json.dumps({"node_name": name, "bind_addr": "127.0.0.1", "acl": acl, **settings}))
        storage = [] if mode == "dev" else [f"-data-dir={folder / name}"]
        kernel.spawn(["consul", "agent", f"-config-file={file}", *storage, *flags], folder / "log")

    with (
        patch.object(Router, "__init__", autospec=True, side_effect=Router.__init__) as routers,
        patch.object(EurekaEndpoints, "__init__", autospec=True, side_effect=EurekaEndpoints.__init__) as eureka,
    ):
        if mode == "client":
            agent("server", "-server", "-bootstrap", ports={"http": 9500, "dns": -1, "serf_lan": 9301})
            time.sleep(5)
            agent("client", "-retry-join=127.0.0.1:9301")
        else:
            agent("server", *(["-dev"] if mode == "dev" else ["-server", "-bootstrap"]))
        time.sleep(5)
        assert call("PUT", "/v1/acl/token", "root", {"SecretID": NO_RIGHTS}) == 200
    # A router without a resolver only holds body limits.
    endpoints = [item for one in routers.call_args_list if len(one.args) > 2 for item in one.args[1].items()]
    routes = {
        (method, f"{path}*" if path.endswith("/") else path)
        for path, endpoint in endpoints
        for method in endpoint.methods.split(",")
    }
    for parts, methods in eureka.call_args.args[0]._endpoints.items():
        routes |= {(method, "/eureka/" + "/".join(parts)) for method in methods}
    routes |= {("GET", path) for path in ("/ui/*", "/v1/query/*/execute", "/v1/kv/*?recurse", "/v1/kv/*?keys")}
    return endpoints, sorted(routes)


def fill() -> None:
    """Add many instances, checks and keys. The name "web" finds a node, the service, the keys and a query."""
    for node in ("web", *map("node-{}".format, range(1, NODES))):
        operations: list[object] = [{"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.0.0.1"}}}]
        keys = []
        for id_ in map(str, range(PER_NODE)):
            operations.append({"Service": {"Verb": "set", "Node": node, "Service": {"Service": "web", "ID": id_}}})
            check = {"Node": node, "CheckID": id_, "ServiceID": id_, "Status": "passing"}
            operations.append({"Check": {"Verb": "set", "Check": check}})
            keys.append({"KV": {"Verb": "set", "Key": f"web/{node}/{id_}"}})
        assert call("PUT", "/v1/txn", "root", operations) == call("PUT", "/v1/txn", "root", keys) == 200
    assert call("POST", "/v1/query", "root", {"Name": "web", "Service": {"Service": "web"}}) == 200
    time.sleep(5)


def longest_turn(action: Callable[[], object]) -> int:
    """Return the most function calls in one callback of an event loop, or in one step of a backlog."""
    longest = calls = 0
    in_callback = False

    def count(frame: FrameType, event: str, argument: object) -> None:
        nonlocal longest, calls, in_callback
        function = frame.f_code.co_qualname
        if function in ("Handle._run", "Backlog._run_slice"):
            longest, calls = max(longest, calls), 0
            in_callback = (function, event) != ("Handle._run", "return")
        elif in_callback and event in ("call", "c_call"):
            calls += 1

    # A collection would add the finalizers of other tests to a turn.
    gc.disable()
    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(None)
        gc.enable()
    assert longest, "no turn was seen"
    return longest


def list_reads(token: str) -> Iterator[partial[Any]]:
    for path, selector in FILTERS.items():
        text = " or ".join(f"{selector} == rack{number}" for number in range(3))
        for query in ("near=web", f"filter={quote(text)}"):
            yield partial(call, "GET", f"{path}?{query}", token)


def without_rights(routes: list[tuple[str, str]], token: str) -> Iterator[partial[Any]]:
    yield from (partial(call, method, path.replace("*", "web"), token) for method, path in routes)
    yield from list_reads(token)
    for name in ("web.service.consul", "web.node.consul", "web.query.consul", "1.0.0.10.in-addr.arpa"):
        yield partial(look_up, name)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["client", "dev", pytest.param("server", marks=pytest.mark.soak)])
def test_a_client_without_rights_causes_no_long_turn_and_leaves_nothing(tmp_path: Path, mode: str) -> None:
    with Kernel() as kernel:
        _, routes = start(kernel, tmp_path, mode)
        # The first use of a route may import modules.
        for action in without_rights(routes, ""):
            action()
        fill()
        actions = [*without_rights(routes, ""), *without_rights(routes, NO_RIGHTS)]
        assert {one.args: calls for one in actions if (calls := longest_turn(one)) > CALLS_MAX} == {}

        tracemalloc.start()
        try:
            for number, (method, path) in enumerate(routes):
                name = str(number).ljust(LONG_NAME, "a")
                call(method, path.replace("*", name, 1) if "*" in path else f"{path}?tag={name}", "")
                if path.startswith("/v1/agent/"):
                    call(method, path, name)
            time.sleep(5)
            gc.collect()
            # Blocks of other sizes do not hold a name. They depend on the tests that ran before.
            sizes = [trace.size for trace in tracemalloc.take_snapshot().traces]
            kept = sum(size for size in sizes if LONG_NAME <= size < LONG_NAME + 500)
        finally:
            tracemalloc.stop()
        assert kept < KEPT_BYTES_MAX
    assert not kernel.failures


@pytest.mark.slow
def test_a_list_of_the_catalog_causes_no_long_turn_with_all_rights(tmp_path: Path) -> None:
    with Kernel() as kernel:
        start(kernel, tmp_path, "dev")
        fill()
        turns = {one.args: longest_turn(one) for one in list_reads("root")}
        assert {read: calls for read, calls in turns.items() if calls > CALLS_WITH_RIGHTS_MAX} == {}


def test_the_router_checks_the_right_of_every_endpoint_that_is_not_listed_here(tmp_path: Path) -> None:
    with Kernel() as kernel:
        endpoints, _ = start(kernel, tmp_path, "server")
        rules = 'acl = "read" operator = "read" agent "server" { policy = "read" }'
        assert call("PUT", "/v1/acl/policy", "root", {"Name": "reader", "Rules": rules}) == 200
        assert call("PUT", "/v1/acl/token", "root", {"SecretID": READER, "Policies": [{"Name": "reader"}]}) == 200
        fixed = [(path, one) for path, one in endpoints if isinstance(one.right, Right)]
        for method, path in [(method, path) for path, one in fixed for method in one.methods.split(",")]:
            assert [call(method, path, token) for token in ("", NO_RIGHTS, "unknown")] == [403] * 3, (method, path)
            shows_secrets = path in ("/v1/snapshot", "/v1/acl/list")
            only_reads = (method == "GET" and not shows_secrets) or path == "/v1/acl/rules/translate"
            # A valid request for the log would never end, and Consul answers 403 for an unknown ID.
            if not (only_reads and path.endswith("/")):
                assert (call(method, f"{path}?loglevel=invalid", READER) != 403) == only_reads, (method, path)
        assert call("DELETE", "/v1/operator/raft/peer?id=other", READER) == 403
        with closing(HTTPConnection("127.0.0.1", 8500, timeout=5)) as connection:
            connection.request("PUT", "/v1/snapshot", headers={"Content-Length": str(16 << 20)})
            assert connection.getresponse().status == 403, "a large body is refused before it is sent"
    for right, listed in ((PUBLIC, WITHOUT_TOKEN), (PER_RESOURCE, CHECKED_BY_HANDLER)):
        assert {path.removeprefix("/v1/") for path, one in endpoints if one.right is right} == set(listed.split())
