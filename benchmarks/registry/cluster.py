"""Print the cost of many tokens and of a large snapshot, on three servers of ``quorate consul agent``."""

import argparse
import http.client
import os
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.support.consul_agents import QUORATE, Agent, Agents

from benchmarks.registry.agents import combined, start_servers
from benchmarks.registry.sections import calls

_TOKEN: Final = "benchmark"
_TOKEN_STEPS: Final = 5
_VALUE_BYTES: Final = 256 << 10
_SNAPSHOT_TIMEOUT_S: Final = 900


@contextmanager
def cluster(**settings: object) -> Iterator[list[Agent]]:
    with tempfile.TemporaryDirectory() as folder, Agents(Path(folder), QUORATE) as agents:
        yield start_servers(agents, 3, {"limits": {"http_max_conns_per_client": 0}, **settings})


def measure_tokens(count: int) -> None:
    acl = {"enabled": True, "default_policy": "allow", "tokens": {"initial_management": _TOKEN}}
    with cluster(acl=acl) as servers:
        request, step = ("PUT", f"/v1/acl/token?token={_TOKEN}", '{"Description":"t{n}"}'), count // _TOKEN_STEPS
        for total in range(step, count + 1, step):
            cost = 1e6 / calls(combined(servers, servers), request, "--count", step)["per_cpu"]
            print(f"tokens up to {total:,}: {cost:.0f} CPU µs each")


def measure_snapshot(mib: int) -> None:
    with cluster() as servers:
        for number in range((mib << 20) // _VALUE_BYTES):
            _send(servers[0], "PUT", f"/v1/kv/data/{number}", os.urandom(_VALUE_BYTES))
        file = _while_writing(servers, "save", lambda: _send(servers[0], "GET", "/v1/snapshot"))
        _while_writing(
            servers, f"restore of {len(file) >> 20} MiB", lambda: _send(servers[0], "PUT", "/v1/snapshot", file)
        )


def _while_writing(servers: list[Agent], name: str, work: Callable[[], bytes]) -> bytes:
    """Run ``work`` while a client writes at each server in turn, and print both sides' times."""
    finished = threading.Event()
    delays: list[float] = []
    failures: list[Exception] = []

    def write() -> None:
        while not finished.wait(0.02):
            started = time.monotonic()
            try:
                _send(servers[len(delays) % len(servers)], "PUT", "/v1/kv/probe", os.urandom(8))
            except (OSError, RuntimeError) as error:
                failures.append(error)
            delays.append(time.monotonic() - started)

    writer, started = threading.Thread(target=write), time.monotonic()
    writer.start()
    try:
        return work()
    finally:
        finished.set()
        writer.join()
        print(
            f"{name}: {time.monotonic() - started:.1f} s; {len(delays)} writes meanwhile, {len(failures)} failed, "
            f"median {statistics.median(delays) * 1000:.0f} ms, slowest {max(delays) * 1000:.0f} ms"
        )


def _send(server: Agent, method: str, target: str, body: bytes | None = None) -> bytes:
    connection = http.client.HTTPConnection(server.http, timeout=_SNAPSHOT_TIMEOUT_S)
    try:
        connection.request(method, target, body)
        response = connection.getresponse()
        content = response.read()
    finally:
        connection.close()
    if response.status != 200:
        raise RuntimeError(f"{method} {target}: status {response.status}, expected 200: {content[:200]!r}")
    return content


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.registry.cluster", description=__doc__)
    parser.add_argument("--tokens", type=int, default=100_000)
    parser.add_argument("--snapshot-mib", type=int, default=500)
    arguments = parser.parse_args()
    if arguments.tokens:
        measure_tokens(arguments.tokens)
    if arguments.snapshot_mib:
        measure_snapshot(arguments.snapshot_mib)


if __name__ == "__main__":
    main()
