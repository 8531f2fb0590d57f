"""``CheckRunner`` runs HTTP, TCP, gRPC and script checks against real servers and processes."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate.common.net.http.message import Request, Response
from quorate.common.net.http.server import HttpServer
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.scripts import Script
from quorate.runtime.tls.health_checks import health_check_context
from quorate.servers.registry.health.checks import CheckRunner
from quorate.servers.registry.state.records import CRITICAL, GRPC, HTTP, PASSING, SCRIPT, TCP, WARNING, Check, Key

pytestmark = pytest.mark.slow

KEY = Key("web", "w1", "n1")


def results(check: Check, count: int, serve: Callable[[AsyncioEnvironment], Any]) -> list[tuple[str, str]]:
    """Run the check and return the status and output of its first ``count`` reports."""

    async def main() -> list[tuple[str, str]]:
        env = AsyncioEnvironment(asyncio.get_running_loop())
        listener = serve(env)
        found: asyncio.Queue[tuple[str, str]] = asyncio.Queue()
        runner = CheckRunner(
            env,
            lambda options, alpn: env.secured(None, health_check_context(options, alpn)),
            lambda *report: found.put_nowait((report[2], report[3])),
            partial(Script, env.loop),
        )
        runner.set(KEY, [check._replace(interval_ms=100, timeout_ms=check.timeout_ms or 5000)])
        reports = [await found.get() for _ in range(count)]
        runner.stop()
        if listener is not None:
            listener.close()
        return reports

    return asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))


def http(port: int, respond: Callable[[Request], Response]) -> Callable[[AsyncioEnvironment], Any]:
    return lambda env: env.listen("127.0.0.1", port, HttpServer(env, respond).accept)


def test_http_status_determines_the_check_status() -> None:
    (port,) = free_ports(1)
    responses = iter([Response(200, b"fine"), Response(429), Response(503, b"down")])
    check = Check("c", kind=HTTP, target=f"http://127.0.0.1:{port}/health?deep=1")
    reports = results(check, 3, http(port, lambda _: next(responses)))
    assert [status for status, _ in reports] == [PASSING, WARNING, CRITICAL]
    assert reports[0][1] == f"HTTP GET http://127.0.0.1:{port}/health?deep=1: 200 OK Output: fine"


def test_http_with_method_headers_body_and_a_redirect() -> None:
    (port,) = free_ports(1)
    requests: list[Request] = []

    def respond(request: Request) -> Response:
        requests.append(request)
        return Response(307, headers=(("Location", "/there"),)) if request.path == "/here" else Response(204)

    options = {"method": "POST", "header": {"X-Key": ["k"]}, "body": "ping"}
    check = Check("c", kind=HTTP, target=f"http://127.0.0.1:{port}/here", definition=options)
    assert results(check, 1, http(port, respond))[0][0] == PASSING
    assert [(request.method, request.path, request.body) for request in requests[:2]] == [
        ("POST", "/here", b"ping"),
        ("POST", "/there", b"ping"),
    ]
    assert requests[0].headers["x-key"] == "k"


def test_status_changes_after_enough_consecutive_results() -> None:
    (port,) = free_ports(1)
    statuses = iter([500, 200, 500, 200, 200, 500, 500, 500])
    check = Check("c", kind=HTTP, target=f"http://127.0.0.1:{port}", passing_after=2, critical_after=3)
    # The check has a result already, as it has when another member takes it over.
    reports = results(check._replace(output="earlier"), 2, http(port, lambda _: Response(next(statuses))))
    assert [status for status, _ in reports] == [PASSING, CRITICAL]


def test_tcp() -> None:
    (port,) = free_ports(1)
    target = f"127.0.0.1:{port}"
    check = Check("c", kind=TCP, target=target)
    assert results(check, 1, http(port, lambda _: Response(200))) == [(PASSING, f"TCP connect {target}: Success")]
    ((status, output),) = results(check, 1, lambda _: None)
    assert status == CRITICAL
    assert "refused" in output


@pytest.mark.parametrize("target", ["nowhere", "http:", "ftp://127.0.0.1/x", "http://[::1"])
def test_invalid_target_is_critical(target: str) -> None:
    kind = HTTP if ":" in target else TCP
    assert results(Check("c", kind=kind, target=target), 1, lambda _: None)[0][0] == CRITICAL


def test_grpc() -> None:
    grpc = pytest.importorskip("grpc")
    health = pytest.importorskip("grpc_health.v1.health")
    health_pb2 = pytest.importorskip("grpc_health.v1.health_pb2")
    health_pb2_grpc = pytest.importorskip("grpc_health.v1.health_pb2_grpc")

    server = grpc.server(ThreadPoolExecutor(2))
    servicer = health.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    servicer.set("orders", health_pb2.HealthCheckResponse.SERVING)
    servicer.set("bills", health_pb2.HealthCheckResponse.NOT_SERVING)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        found = {
            target: results(Check("c", kind=GRPC, target=f"127.0.0.1:{port}{target}"), 1, lambda _: None)[0]
            for target in ("", "/orders", "/bills", "/none")
        }
    finally:
        server.stop(None)
    assert {target: status for target, (status, _) in found.items()} == {
        "": PASSING,
        "/orders": PASSING,
        "/bills": CRITICAL,
        "/none": CRITICAL,
    }
    assert "not serving" in found["/bills"][1]
    assert "unknown" in found["/none"][1]


def test_a_grpc_check_of_an_http1_server_is_critical() -> None:
    (port,) = free_ports(1)
    check = Check("c", kind=GRPC, target=f"127.0.0.1:{port}")
    found = results(
        check, 1, lambda env: env.listen("127.0.0.1", port, HttpServer(env, lambda _: Response(200)).accept)
    )
    assert found == [(CRITICAL, f"gRPC check 127.0.0.1:{port}: the server does not speak HTTP/2")]


@pytest.mark.parametrize(
    ("program", "settings", "status", "output"),
    [
        ("echo fine", {}, PASSING, "fine\n"),
        ("echo hm >&2; exit 1", {}, WARNING, "hm\n"),
        ("exit 2", {}, CRITICAL, ""),
        ("echo x; kill -9 $$", {}, CRITICAL, "x\n"),
        ("seq 1 100", {"output_max": 20}, PASSING, "Captured 20 of 292 bytes\n...\n\n95\n96\n97\n98\n99\n100\n"),
    ],
)
def test_script_exit_status_determines_the_check_status(
    program: str, settings: dict[str, int], status: str, output: str
) -> None:
    """The outputs are those of Consul 1.8.7."""
    check = Check("c", kind=SCRIPT, definition={"args": ["sh", "-c", program], **settings})
    assert results(check, 1, lambda env: None) == [(status, output)]


def test_script_timeout_kills_its_child_processes(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    program = f"sleep 600 & echo $! > {pids}; echo begun; wait"
    check = Check("c", kind=SCRIPT, timeout_ms=500, definition={"args": ["sh", "-c", program]})
    assert results(check, 1, lambda env: None) == [(CRITICAL, "Timed out (500ms) running check\n\nbegun\n")]
    wait_until(lambda: not psutil.pid_exists(int(pids.read_text())), TIMEOUT_S, "the program's child is gone")


def test_script_that_is_cancelled_at_once_is_never_started() -> None:
    """The next run of a check can become due just as its runner stops."""
    started: list[object] = []

    async def main() -> None:
        Script(asyncio.get_running_loop(), ["sleep", "600"], None, 1, lambda *_: None).cancel()
        await asyncio.sleep(0)
        started.extend(set(psutil.Process().children()) - before)

    before = set(psutil.Process().children())
    asyncio.run(main())
    assert started == []


def test_missing_script_is_reported() -> None:
    check = Check("c", kind=SCRIPT, definition={"args": ["/nonexistent"]})
    output = "fork/exec /nonexistent: no such file or directory"
    assert results(check, 1, lambda env: None) == [(CRITICAL, output)]
