"""Compare the service registry with Consul and a Eureka server on this machine.

The same clients (load.py) call each registry through its own API. Quorate runs as one node, and is measured through
both APIs.

``--write`` updates docs/benchmarks/registry.md. All child processes are stopped on exit or interrupt.
"""

import argparse
import json
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.support.consul import why_no_consul
from tests.support.eureka import why_no_eureka

from benchmarks import report
from benchmarks.registry.servers import CONSUL, EUREKA, OURS, Server, start

ROOT: Final = Path(__file__).resolve().parents[2]
RESULTS: Final = ROOT / "build" / "registry-benchmarks.json"
SETTLE_SECONDS: Final = 2.0
WARM_UP_SECONDS: Final = 20.0
"""The JIT warm-up time for each type of request to Eureka."""
WEB_INSTANCES: Final = 10
"""The number of instances of the service that is read."""
AGENT_INSTANCES: Final = 200
"""The number of instances on one Consul agent. Each registration scans all of them, so the total cost is quadratic."""

Figures = dict[str, float]
"""The measured values, by row name."""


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
            raise SystemExit(f"{' '.join(command)}: the load failed: {''.join(output[-5:])}")
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    figures: dict[str, Any] = json.loads(out)
    return figures


def calls(server: Server, name: str, request: tuple[str, ...], *options: object) -> Figures:
    """Measure the requests."""
    marks: list[float] = []

    def on_mark(word: str) -> None:
        marks.append(server.cpu())

    method, target, body = (*request, "")[:3]
    figures = load(server, "calls", "--method", method, "--target", target, "--body", body, *options, on_mark=on_mark)
    return {
        f"{name}: per second": figures["done"] / figures["seconds"],
        f"{name}: CPU µs": (marks[1] - marks[0]) / figures["done"] * 1e6,
        f"{name}: median ms": figures["p50_ms"],
        f"{name}: p99 ms": figures["p99_ms"],
    }


def register_web(server: Server, api: Api) -> None:
    for number in range(WEB_INSTANCES):
        load(
            server,
            "calls",
            "--method",
            api.web[0],
            "--target",
            api.web[1],
            "--count",
            1,
            "--clients",
            1,
            "--body",
            api.web[2].replace("{n}", str(number)),
        )


def measure_requests(server: Server, api: Api, arguments: argparse.Namespace) -> Figures:
    figures: Figures = {}
    register_web(server, api)
    seconds = ("--seconds", arguments.seconds)

    def warm_up(request: tuple[str, ...], *options: object) -> None:
        if EUREKA in server.pids:
            calls(server, "", request, *options, "--seconds", WARM_UP_SECONDS)

    warm_up(api.web, "--keys", WEB_INSTANCES)
    warm_up(("GET", api.read))
    figures |= calls(server, f"read a service of {WEB_INSTANCES} instances", ("GET", api.read), *seconds)
    if api is CONSUL_API:
        figures |= calls(
            server, f"read a service of {WEB_INSTANCES} instances, stale", ("GET", f"{api.read}&stale"), *seconds
        )
        figures |= calls(
            server, f"register {AGENT_INSTANCES} on one host", AGENT_REGISTRATION, "--count", AGENT_INSTANCES
        )
        figures |= calls(server, f"heartbeats of {AGENT_INSTANCES}", api.heartbeat, "--keys", AGENT_INSTANCES, *seconds)
    before = server.memory()
    count = arguments.instances
    figures |= calls(server, f"register {count:,}", api.register, "--count", count)
    time.sleep(SETTLE_SECONDS)
    figures[f"memory of {count:,} instances: MiB"] = (server.memory() - before) / 2**20
    if api is EUREKA_API:
        warm_up(api.heartbeat, "--keys", count)
        figures |= calls(server, f"heartbeats of {count:,}", api.heartbeat, "--keys", count, *seconds)
        figures |= calls(server, f"read all {count:,}", ("GET", "/eureka/apps"), "--clients", 4, *seconds)
    figures["final memory: MiB"] = server.memory() / 2**20
    return figures


def measure_watches(server: Server, api: Api, arguments: argparse.Namespace) -> Figures:
    register_web(server, api)
    figures: Figures = {}
    for watchers in arguments.watchers:
        figures |= measure_watchers(server, watchers)
    return figures


def measure_watchers(server: Server, watchers: int) -> Figures:
    memory: list[int] = []
    change = '{"ID":"w0","Name":"web","Address":"10.0.0.1","Port":1{n},"Check":{"TTL":"600s","Status":"passing"}}'
    figures = load(
        server, "watches", "--clients", watchers, "--watched", CONSUL_API.read, "--warm", 1 + watchers / 2000,
        "--method", "PUT", "--target", CONSUL_API.web[1], "--body", change,
        on_mark=lambda _: memory.append(server.memory()),
    )  # fmt: skip
    name = f"{watchers:,} watchers"
    return {
        f"{name}: ms to the last": figures["last_ms"],
        f"{name}: ms to the median": figures["median_ms"],
        f"{name}: KiB each": (memory[1] - memory[0]) / watchers / 1024,
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.registry", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--instances", type=int, default=10_000)
    parser.add_argument("--watchers", type=int, nargs="*", default=[1_000, 10_000])
    parser.add_argument("--only", choices=(CONSUL, EUREKA), help="measure only this API")
    parser.add_argument("--ours-only", action="store_true", help="measure only Quorate")
    arguments = report.parse(parser)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    problem = "" if arguments.ours_only else why_no_consul() or why_no_eureka()
    if problem:
        raise SystemExit(problem)
    RESULTS.parent.mkdir(exist_ok=True)
    machine = f"{report.machine()}; medians of {arguments.rounds} rounds of {arguments.seconds:g} s."
    apis = {CONSUL: CONSUL_API, EUREKA: EUREKA_API}
    samples: dict[str, dict[str, list[Figures]]] = {name: {} for name in apis if arguments.only in (None, name)}
    with tempfile.TemporaryDirectory(dir=RESULTS.parent) as folder:
        for round_ in range(arguments.rounds):
            for name, kinds in samples.items():
                for kind in [OURS] if arguments.ours_only else [OURS, name]:
                    figures: Figures = {}
                    # Use new servers for each measurement, so that memory left over from one does not affect the next.
                    for measure in (measure_requests, measure_watches) if name == CONSUL else (measure_requests,):
                        server = start(kind, Path(folder) / f"{name}-{kind}-{round_}-{measure.__name__}")
                        try:
                            figures |= measure(server, apis[name], arguments)
                        finally:
                            server.close()
                    kinds.setdefault(kind, []).append(figures)
                    print(
                        f"# {name}: {kind}",
                        json.dumps(figures, indent=1, ensure_ascii=False),
                        file=sys.stderr,
                        flush=True,
                    )
    RESULTS.write_text(json.dumps(samples, indent=1, ensure_ascii=False))
    tables = [table(f"through {name.capitalize()}'s API", name, kinds) for name, kinds in samples.items()]
    text = "\n\n".join([machine, *tables])
    print(text)
    if arguments.write:
        report.write("registry", text, _plot(samples.get(CONSUL, {}), arguments.watchers))
    return 0


def table(title: str, name: str, kinds: dict[str, list[Figures]]) -> str:
    """Return the medians of the rounds as Markdown. ``name`` is the original, which may lack some rows."""
    lines = [
        f"| {title} | Quorate | {name.capitalize()} | ratio |",
        "| --- | ---: | ---: | ---: |",
    ]
    rows = next(iter(kinds.values()))[0]
    for row in rows:
        values = {
            kind: statistics.median(figures[row] for figures in runs) for kind, runs in kinds.items() if row in runs[0]
        }
        theirs = values.get(name)
        ratio = f"{values[OURS] / theirs:.2f}" if theirs else "-"
        lines.append(f"| {row} | {_format(values[OURS])} | {'-' if theirs is None else _format(theirs)} | {ratio} |")
    return "\n".join(lines)


def _format(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"


def _plot(kinds: dict[str, list[Figures]], watchers: list[int]) -> report.Plot:
    points = [
        report.Point(f"to the {which} watcher", kind, count, figures[f"{count:,} watchers: ms to the {which}"])
        for which in ("median", "last")
        for kind, runs in kinds.items()
        for figures in runs
        for count in watchers
    ]
    return report.Plot("watchers", "milliseconds after a change", points)


if __name__ == "__main__":
    sys.exit(main())
