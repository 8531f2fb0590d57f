"""Our service registry beside real Consul and a real Eureka server, on this machine, in one run.

Each is asked through its own API by the same clients (load.py): ours, as one node on an ensemble of one server, through both. ``--write`` puts the tables into
docs/benchmarks.md. Ends every process it started, also when interrupted.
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
SETTLED_SECONDS: Final = 2.0
WARM_UP_SECONDS: Final = 20.0
"""Of each kind of request to Eureka, for Java's compiler."""
WEB: Final = 10
"""Instances of the service that is read."""
HOST: Final = 200
"""Instances that one agent of Consul's has. Each registration makes it look at all of them, so that the time for all grows with their square."""

Found = dict[str, float]
"""Values by the name of the row."""


class Api(NamedTuple):
    """Requests that mean the same: method, target, body."""

    register: tuple[str, str, str]
    """With Consul, what the agents of a hundred hosts send to the servers."""
    web: tuple[str, str, str]
    beat: tuple[str, str]
    read: str


_ON_HOST: Final = ("PUT", "/v1/agent/service/register", '{"ID":"h{n}","Name":"h{s}","Address":"10.0.0.1","Port":80,"Check":{"TTL":"600s","Status":"passing"}}')  # fmt: skip
OF_CONSUL: Final = Api(
    ("PUT", "/v1/catalog/register", '{"Node":"n{s}","Address":"10.0.0.1","Service":{"ID":"i{n}","Service":"s{s}","Port":80},"Checks":[{"CheckID":"service:i{n}","Name":"ttl","Status":"passing","ServiceID":"i{n}"}]}'),
    ("PUT", "/v1/agent/service/register", '{"ID":"w{n}","Name":"web","Address":"10.0.0.1","Port":80,"Check":{"TTL":"600s","Status":"passing"}}'),
    ("PUT", "/v1/agent/check/pass/service:h{n}"),
    "/v1/health/service/web?passing",
)  # fmt: skip
_INSTANCE: Final = (
    '{"instance":{"instanceId":"%s{n}","app":"%s","hostName":"h{n}","ipAddr":"10.0.0.1","status":"UP","port":{"$":80,"@enabled":"true"},"vipAddress":"%s",'
    '"dataCenterInfo":{"@class":"com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo","name":"MyOwn"},"leaseInfo":{"durationInSecs":600}}}'
)
OF_EUREKA: Final = Api(
    ("POST", "/eureka/apps/S{s}", _INSTANCE % ("i", "S{s}", "s{s}")),
    ("POST", "/eureka/apps/WEB", _INSTANCE % ("w", "WEB", "web")),
    ("PUT", "/eureka/apps/S{s}/i{n}?status=UP"),
    "/eureka/apps/WEB",
)


def load(server: Server, work: str, *words: object, at: Callable[[str], None] = lambda _: None) -> dict[str, Any]:
    """``at`` is called at each mark."""
    command = [sys.executable, "-m", "benchmarks.registry.load", work, "--address", server.address, *map(str, words)]
    process = subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT
    )
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    said = []
    try:
        for line in process.stderr:
            said.append(line)
            if line.strip() in ("counting", "counted", "ready", "waiting"):
                at(line.strip())
                process.stdin.write("\n")
                process.stdin.flush()
        out = process.stdout.read()
        if process.wait() != 0:
            raise SystemExit(f"{' '.join(command)}: the load failed: {''.join(said[-5:])}")
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    found: dict[str, Any] = json.loads(out)
    return found


def calls(server: Server, name: str, request: tuple[str, ...], *words: object) -> Found:
    marks: list[float] = []
    method, target, body = (*request, "")[:3]
    found = load(
        server, "calls", "--method", method, "--target", target, "--body", body, *words,
        at=lambda _: marks.append(server.cpu()),
    )  # fmt: skip
    return {
        f"{name}: per second": found["done"] / found["seconds"],
        f"{name}: CPU µs": (marks[1] - marks[0]) / found["done"] * 1e6,
        f"{name}: median ms": found["p50_ms"],
        f"{name}: 99th ms": found["p99_ms"],
    }


def register_web(server: Server, api: Api) -> None:
    for number in range(WEB):
        load(server, "calls", "--method", api.web[0], "--target", api.web[1], "--count", 1, "--clients", 1, "--body", api.web[2].replace("{n}", str(number)))  # fmt: skip


def called(server: Server, api: Api, arguments: argparse.Namespace) -> Found:
    found: Found = {}
    register_web(server, api)
    seconds = ("--seconds", arguments.seconds)

    def warm_up(request: tuple[str, ...], *words: object) -> None:
        if EUREKA in server.pids:
            calls(server, "", request, *words, "--seconds", WARM_UP_SECONDS)

    warm_up(api.web, "--keys", WEB)
    warm_up(("GET", api.read))
    found |= calls(server, f"read a service of {WEB}", ("GET", api.read), *seconds)
    if api is OF_CONSUL:
        found |= calls(server, f"read a service of {WEB}, stale", ("GET", f"{api.read}&stale"), *seconds)
        found |= calls(server, f"register {HOST} of one host", _ON_HOST, "--count", HOST)
        found |= calls(server, f"heartbeats of {HOST}", api.beat, "--keys", HOST, *seconds)
    before = server.memory()
    count = arguments.instances
    found |= calls(server, f"register {count:,}", api.register, "--count", count)
    time.sleep(SETTLED_SECONDS)
    found[f"memory of {count:,} instances: MiB"] = (server.memory() - before) / 2**20
    if api is OF_EUREKA:
        warm_up(api.beat, "--keys", count)
        found |= calls(server, f"heartbeats of {count:,}", api.beat, "--keys", count, *seconds)
        found |= calls(server, f"read all {count:,}", ("GET", "/eureka/apps"), "--clients", 4, *seconds)
    found["memory in the end: MiB"] = server.memory() / 2**20
    return found


def waited(server: Server, api: Api, arguments: argparse.Namespace) -> Found:
    register_web(server, api)
    found: Found = {}
    for watchers in arguments.watchers:
        found |= watched(server, watchers)
    return found


def watched(server: Server, watchers: int) -> Found:
    memory: list[int] = []
    change = '{"ID":"w0","Name":"web","Address":"10.0.0.1","Port":1{n},"Check":{"TTL":"600s","Status":"passing"}}'
    found = load(
        server, "watches", "--clients", watchers, "--watched", OF_CONSUL.read, "--warm", 1 + watchers / 2000,
        "--method", "PUT", "--target", OF_CONSUL.web[1], "--body", change,
        at=lambda _: memory.append(server.memory()),
    )  # fmt: skip
    name = f"{watchers:,} watchers"
    return {
        f"{name}: ms to the last": found["last_ms"],
        f"{name}: ms to the median": found["median_ms"],
        f"{name}: KiB each": (memory[1] - memory[0]) / watchers / 1024,
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.registry", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--instances", type=int, default=10_000)
    parser.add_argument("--watchers", type=int, nargs="*", default=[1_000, 10_000])
    parser.add_argument("--only", choices=(CONSUL, EUREKA), help="one API")
    parser.add_argument("--ours-only", action="store_true")
    arguments = report.parse(parser)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    problem = "" if arguments.ours_only else why_no_consul() or why_no_eureka()
    if problem:
        raise SystemExit(problem)
    RESULTS.parent.mkdir(exist_ok=True)
    machine = f"{report.machine()}; medians of {arguments.rounds} rounds of {arguments.seconds:g} s."
    apis = {CONSUL: OF_CONSUL, EUREKA: OF_EUREKA}
    samples: dict[str, dict[str, list[Found]]] = {name: {} for name in apis if arguments.only in (None, name)}
    with tempfile.TemporaryDirectory(dir=RESULTS.parent) as folder:
        for round_ in range(arguments.rounds):
            for name, kinds in samples.items():
                for kind in [OURS] if arguments.ours_only else [OURS, name]:
                    found: Found = {}
                    # each with servers of its own: what the memory of one has left tells nothing of the other
                    for measured in (called, waited) if name == CONSUL else (called,):
                        server = start(kind, Path(folder) / f"{name}-{kind}-{round_}-{measured.__name__}")
                        try:
                            found |= measured(server, apis[name], arguments)
                        finally:
                            server.close()
                    kinds.setdefault(kind, []).append(found)
                    print(
                        f"# {name}: {kind}",
                        json.dumps(found, indent=1, ensure_ascii=False),
                        file=sys.stderr,
                        flush=True,
                    )
    RESULTS.write_text(json.dumps(samples, indent=1, ensure_ascii=False))
    text = "\n\n".join([machine, *[_table(name, kinds) for name, kinds in samples.items()]])
    print(text)
    if arguments.write:
        report.write("registry", text, _plot(samples.get(CONSUL, {}), arguments.watchers))
    return 0


def _table(name: str, kinds: dict[str, list[Found]]) -> str:
    lines = [
        f"| through {name.capitalize()}'s API | ours | {name.capitalize()} | ratio |",
        "| --- | ---: | ---: | ---: |",
    ]
    rows = next(iter(kinds.values()))[0]
    for row in rows:
        values = {kind: statistics.median(found[row] for found in runs) for kind, runs in kinds.items()}
        theirs = values.get(name)
        ratio = f"{values[OURS] / theirs:.2f}" if theirs else "-"
        lines.append(f"| {row} | {_shown(values[OURS])} | {'-' if theirs is None else _shown(theirs)} | {ratio} |")
    return "\n".join(lines)


def _shown(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}"


def _plot(kinds: dict[str, list[Found]], watchers: list[int]) -> report.Plot:
    points = [
        report.Point(f"to the {which} watcher", kind, count, found[f"{count:,} watchers: ms to the {which}"])
        for which in ("median", "last")
        for kind, runs in kinds.items()
        for found in runs
        for count in watchers
    ]
    return report.Plot("watchers", "milliseconds from a change", points)


if __name__ == "__main__":
    sys.exit(main())
