"""The loads on one node. The same clients (load.py) call each registry through its own API.

A load uses 64 connections, except that reading all instances uses four.

A watcher is a blocking query on a service with ten instances. The notification time runs from sending a change until
the watcher has the complete response. The table shows this time for the slowest watcher.

Eureka has Java's default options, and is warmed up with each load. Both it and ``quorate eureka`` keep their instances
only in memory. Inside a Consul server, each registration is also copied to the catalog, after the response.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from tests.support.processes import ROOT

from benchmarks.comparison import ORIGINAL, Comparison, Figures, Sample
from benchmarks.registry.servers import CONSUL, EUREKA, Server, running

SETTLE_SECONDS: Final = 1.0
INSTANCES: Final = 10_000
WATCHERS: Final = 1_000
WEB_INSTANCES: Final = 10
"""The number of instances of the service that is read."""
AGENT_INSTANCES: Final = 200
"""The number of instances on one Consul agent. Each registration scans all of them, so the total cost is quadratic."""


class Api(NamedTuple):
    """The equivalent requests of one API, each as (method, target, body)."""

    register: tuple[str, str, str]
    """For Consul, these are the requests that the agents of 100 hosts would send to the servers."""
    web: tuple[str, str, str]
    heartbeat: tuple[str, str]
    read: str


AGENT_REGISTRATION: Final = (
    "PUT",
    "/v1/agent/service/register",
    '{"ID":"h{n}","Name":"h{s}","Address":"10.0.0.1","Port":80,"Check":{"TTL":"600s","Status":"passing"}}',
)
CONSUL_API: Final = Api(
    (
        "PUT",
        "/v1/catalog/register",
        '{"Node":"n{s}","Address":"10.0.0.1","Service":{"ID":"i{n}","Service":"s{s}","Port":80},'
        '"Checks":[{"CheckID":"service:i{n}","Name":"ttl","Status":"passing","ServiceID":"i{n}"}]}',
    ),
    (
        "PUT",
        "/v1/agent/service/register",
        '{"ID":"w{n}","Name":"web","Address":"10.0.0.1","Port":80,"Check":{"TTL":"600s","Status":"passing"}}',
    ),
    ("PUT", "/v1/agent/check/pass/service:h{n}"),
    "/v1/health/service/web?passing",
)
_INSTANCE: Final = (
    '{"instance":{"instanceId":"%s{n}","app":"%s","hostName":"h{n}","ipAddr":"10.0.0.1","status":"UP","port":{"$":80,"@enabled":"true"},'
    '"vipAddress":"%s",'
    '"dataCenterInfo":{"@class":"com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo","name":"MyOwn"},'
    '"leaseInfo":{"durationInSecs":600}}}'
)
EUREKA_API: Final = Api(
    ("POST", "/eureka/apps/S{s}", _INSTANCE % ("i", "S{s}", "s{s}")),
    ("POST", "/eureka/apps/WEB", _INSTANCE % ("w", "WEB", "web")),
    ("PUT", "/eureka/apps/S{s}/i{n}?status=UP"),
    "/eureka/apps/WEB",
)
_EUREKA_CANCEL: Final = ("DELETE", "/eureka/apps/S{s}/i{n}")
_REGISTRATION_WARM_UPS: Final = 5
"""The warm-up of registrations takes this many times ``--warm-up``, because the JIT compiler has most work there."""


def load(
    server: Server, work: str, *options: object, on_mark: Callable[[str], None] = lambda _: None
) -> dict[str, Any]:
    """Run the load generator and return its results. ``on_mark`` is called at each mark."""
    command = [sys.executable, "-m", "benchmarks.registry.load", work, "--address", server.address, *map(str, options)]
    process = subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT
    )
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    output = []
    try:
        for line in process.stderr:
            output.append(line)
            if line.strip() in ("counting", "counted", "ready", "waiting"):
                on_mark(line.strip())
                process.stdin.write("\n")
                process.stdin.flush()
        out = process.stdout.read()
        if process.wait() != 0:
            raise RuntimeError(f"{' '.join(command)}: the load failed: {''.join(output[-5:])}")
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    figures: dict[str, Any] = json.loads(out)
    return figures


def calls(server: Server, request: tuple[str, ...], *options: object) -> Figures:
    """Measure the requests."""
    marks: list[float] = []
    method, target, body = (*request, "")[:3]
    arguments = ("--method", method, "--target", target, "--body", body, *options)
    found = load(server, "calls", *arguments, on_mark=lambda _: marks.append(server.cpu()))
    rates = {"per_cpu": found["done"] / (marks[1] - marks[0]), "per_second": found["done"] / found["seconds"]}
    return {**rates, "p50_ms": found["p50_ms"], "p99_ms": found["p99_ms"]}


class _Loads:
    """Runs loads on the servers in turn. With ``warm_up``, the original first gets each for that many seconds."""

    def __init__(self, comparison: Comparison, servers: dict[str, Server], api: Api, warm_up: float = 0) -> None:
        self._comparison = comparison
        self._servers = servers
        self._warm_up = warm_up
        for server in servers.values():
            calls(server, api.web, "--count", WEB_INSTANCES, "--clients", 1)

    def _warm(self, request: tuple[str, ...], *options: object) -> None:
        if self._warm_up and ORIGINAL in self._servers:
            calls(self._servers[ORIGINAL], request, *options, "--seconds", self._warm_up)

    def steady(self, name: str, request: tuple[str, ...], *options: object) -> Iterator[Sample]:
        self._warm(request, *options)
        for kind in self._comparison.schedule():
            yield Sample(
                kind, calls(self._servers[kind], request, *options, "--seconds", self._comparison.seconds), name
            )

    def warm_registrations(self, api: Api, count: int) -> None:
        """Let the original register and cancel ``count`` instances repeatedly.

        Registering known instances again would not do, because new instances and applications take other code paths.
        """
        deadline = time.monotonic() + _REGISTRATION_WARM_UPS * self._warm_up
        while ORIGINAL in self._servers and time.monotonic() < deadline:
            calls(self._servers[ORIGINAL], api.register, "--count", count)
            calls(self._servers[ORIGINAL], _EUREKA_CANCEL, "--count", count)

    def register(self, name: str, request: tuple[str, ...], count: int) -> Iterator[Sample]:
        """Register ``count`` instances, an equal part in each round."""
        rounds = self._comparison.rounds
        round_numbers = {kind: iter(range(rounds)) for kind in self._servers}
        for kind in self._comparison.schedule():
            number = next(round_numbers[kind])
            first, end = (count * at // rounds for at in (number, number + 1))
            yield Sample(kind, calls(self._servers[kind], request, "--first", first, "--count", end - first), name)

    def memory(self, count: int) -> Iterator[Sample]:
        time.sleep(SETTLE_SECONDS)
        for kind, server in self._servers.items():
            yield Sample(kind, {f"memory with {count:,} instances (MiB)": server.memory()})


def consul(comparison: Comparison) -> Iterator[Sample]:
    """Measure Consul's API. The watchers get new servers, so that neither hides the memory of the other."""
    count, api = comparison.size(INSTANCES), CONSUL_API
    with running(comparison, CONSUL) as servers:
        loads = _Loads(comparison, servers, api)
        yield from loads.steady(f"read a service of {WEB_INSTANCES} instances", ("GET", api.read))
        yield from loads.register(f"register {AGENT_INSTANCES} on one host", AGENT_REGISTRATION, AGENT_INSTANCES)
        yield from loads.steady(f"heartbeats of {AGENT_INSTANCES}", api.heartbeat, "--keys", AGENT_INSTANCES)
        yield from loads.register(f"register {count:,}", api.register, count)
        yield from loads.memory(count)
    with running(comparison, CONSUL) as servers:
        for kind, server in servers.items():
            yield Sample(kind, _watchers(server, comparison.size(WATCHERS)))


def eureka(comparison: Comparison, *, standalone: bool = True) -> Iterator[Sample]:
    """Measure Eureka's API, of ``quorate eureka`` or else of a Consul server."""
    count, api = comparison.size(INSTANCES), EUREKA_API
    with running(comparison, EUREKA, standalone=standalone) as servers:
        loads = _Loads(comparison, servers, api, 0 if comparison.quick else comparison.arguments.warm_up)
        yield from loads.steady(f"read a service of {WEB_INSTANCES} instances", ("GET", api.read))
        loads.warm_registrations(api, count)
        yield from loads.register(f"register {count:,}", api.register, count)
        yield from loads.steady(f"heartbeats of {count:,}", api.heartbeat, "--keys", count)
        yield from loads.steady(f"read all {count:,}", ("GET", "/eureka/apps"), "--clients", 4)
        yield from loads.memory(count)


def eureka_in_consul(comparison: Comparison) -> Iterator[Sample]:
    """Measure the Eureka server in a Consul server, which also copies each instance to the catalog."""
    return eureka(comparison, standalone=False)


def _watchers(server: Server, watchers: int) -> Figures:
    calls(server, CONSUL_API.web, "--count", WEB_INSTANCES, "--clients", 1)
    memory: list[float] = []
    change = '{"ID":"w0","Name":"web","Address":"10.0.0.1","Port":1{n},"Check":{"TTL":"600s","Status":"passing"}}'
    figures = load(
        server, "watches", "--clients", watchers, "--watched", CONSUL_API.read, "--warm", 1 + watchers / 2000,
        "--method", "PUT", "--target", CONSUL_API.web[1], "--body", change,
        on_mark=lambda _: memory.append(server.memory()),
    )  # fmt: skip
    name = f"{watchers:,} watchers"
    return {
        f"{name}: a change until the last is notified (ms)": figures["last_ms"],
        f"{name}: memory of each (KiB)": (memory[1] - memory[0]) / watchers * 1024,
    }
