"""Measure what a server pays for allowing faults while it has no rule, in about a minute.

    python -m benchmarks.faults [SERVICE ...] [--write]

Each service runs twice at the same time, with and without ``--faults``. A client sends small requests, one at a time,
to each in turn. CPU time is summed over the server's processes, including its proxy. This requires Linux.

The data folders are not temporary, so the servers sync their files as usual. With faults, Redis and PostgreSQL are
behind a proxy. Most of the extra time is spent on logging each request, so the cheapest requests have the highest
ratios.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

import psutil
import psycopg
from confluent_kafka import Producer
from kazoo.client import KazooClient
from redis import Redis

from benchmarks import report, usage
from quorate.clients.kv.sync import Client

_TURN_SECONDS = 0.1
"""Turns are short, so that a change in the machine's load affects both servers."""

Requests = dict[str, Callable[[], object]]
"""By name, the functions that send one request and await its response."""


class Server(NamedTuple):
    """A running service with one member."""

    address: str
    folder: Path
    supervisor: psutil.Process


def _kafka(server: Server, _: ExitStack) -> Requests:
    producer = Producer({"bootstrap.servers": server.address, "linger.ms": 0, "log_level": 0})

    def produce() -> None:
        producer.produce("orders", b"apples")
        producer.flush()

    return {"Produce": produce}


def _zookeeper(server: Server, stack: ExitStack) -> Requests:
    client = stack.enter_context(closing(KazooClient(server.address)))
    client.start()
    stack.callback(client.stop)
    client.create("/orders")
    return {"setData": lambda: client.set("/orders", b"apples"), "getData": lambda: client.get("/orders")}


def _kv(server: Server, stack: ExitStack) -> Requests:
    client = stack.enter_context(Client(server.address))
    return {"write": lambda: client.put("orders", b"apples"), "get": lambda: client.get("orders")}


def _consul(server: Server, stack: ExitStack) -> Requests:
    connection = stack.enter_context(closing(HTTPConnection(server.address)))

    def send(method: str, body: bytes | None = None) -> None:
        connection.request(method, "/v1/kv/orders", body)
        response = connection.getresponse()
        text = response.read()
        if response.status != 200:
            raise SystemExit(f"consul: {method} got status {response.status}, expected 200: {text!r}")

    return {"PUT": lambda: send("PUT", b"apples"), "GET": lambda: send("GET")}


def _redis(server: Server, stack: ExitStack) -> Requests:
    client = stack.enter_context(Redis.from_url(f"redis://{server.address}"))
    return {"SET": lambda: client.set("orders", b"apples")}


def _postgres(server: Server, stack: ExitStack) -> Requests:
    password = (server.folder / "postgres" / "1" / "password").read_text().strip()
    url = f"postgresql://postgres@{server.address}/postgres"
    connection = stack.enter_context(psycopg.connect(url, password=password, autocommit=True))
    connection.execute("create table orders (item text)")
    return {"INSERT": lambda: connection.execute("insert into orders values (%s)", ["apples"])}


_CLIENTS: dict[str, Callable[[Server, ExitStack], Requests]] = {
    "kafka": _kafka,
    "zookeeper": _zookeeper,
    "kv": _kv,
    "consul": _consul,
    "redis": _redis,
    "postgres": _postgres,
}


@contextmanager
def _server(service: str, *options: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="quorate-faults-") as folder, tempfile.TemporaryFile("w+") as errors:
        command = [sys.executable, "-m", "quorate", "up", f"--services={service}=1", f"--data-dir={folder}", *options]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True) as up:
            try:
                assert up.stdout is not None
                address = next((line.split()[1] for line in up.stdout if line.startswith(f"{service} ")), None)
                if address is None:
                    errors.seek(0)
                    raise SystemExit(f"{service}: `quorate up` did not become ready: {errors.read()}")
                yield Server(address, Path(folder), psutil.Process(up.pid))
            finally:
                up.terminate()


def _cpu_seconds(pids: list[int]) -> dict[int, float]:
    used = {}
    for pid in pids:
        with suppress(OSError):  # PostgreSQL and Redis have short-lived children.
            used[pid] = usage.cpu_seconds([pid])
    return used


def _turn(server: Server, send: Callable[[], object]) -> float:
    """Send requests for one turn, and return the CPU microseconds for each."""
    pids = [process.pid for process in server.supervisor.children(recursive=True)]
    before, count = _cpu_seconds(pids), 0
    deadline = time.monotonic() + _TURN_SECONDS
    while not count or time.monotonic() < deadline:
        send()
        count += 1
    used = sum(after - before[pid] for pid, after in _cpu_seconds(list(before)).items())
    return used / count * 1e6


def _rows(service: str, rounds: int) -> Iterator[str]:
    with ExitStack() as stack:
        servers = [stack.enter_context(_server(service, *options)) for options in ([], ["--faults"])]
        clients = [_CLIENTS[service](server, stack) for server in servers]
        for name in clients[0]:
            for client in clients:
                client[name]()  # The first request may create a topic or compile a codec.
            costs: tuple[list[float], list[float]] = [], []
            for number in range(rounds):
                for side in (1, 0) if number % 2 else (0, 1):
                    costs[side].append(_turn(servers[side], clients[side][name]))
            plain, faults = map(statistics.median, costs)
            low, ratio, high = statistics.quantiles(second / first for first, second in zip(*costs, strict=True))
            yield f"| {service} {name} | {plain:.0f} | {faults:.0f} | {ratio:.2f} ({low:.2f} to {high:.2f}) |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.faults", description=(__doc__ or "").split("\n")[0])
    parser.add_argument("services", nargs="*", metavar="SERVICE", help=f"any of {', '.join(_CLIENTS)} (default: all)")
    parser.add_argument("--rounds", type=int, default=12, help="turns of each server")
    arguments = report.parse(parser, plots=False)
    if unknown := [name for name in arguments.services if name not in _CLIENTS]:
        parser.error(f"unknown service {unknown[0]}: expected any of {', '.join(_CLIENTS)}")
    machine = report.machine()
    lines = ["| request | without faults (µs) | with faults (µs) | ratio |", "| --- | ---: | ---: | ---: |"]
    for service in arguments.services or _CLIENTS:
        lines += _rows(service, arguments.rounds)
    text = "\n".join([*lines, "", f"{machine}; medians and quartiles of {arguments.rounds} rounds."])
    print(text)
    if arguments.write:
        report.write("faults", text)


if __name__ == "__main__":
    main()
