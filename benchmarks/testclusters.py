"""Measure how long a test waits for a cluster: ``python -m benchmarks.testclusters``.

``ready`` is the time from ``Cluster(...).start()`` until all members serve requests. ``reset`` is the time of one
``cluster.reset()`` with some data in the cluster. ``CPU`` is the cluster's total CPU time, which hardly depends on the
machine's load.
"""

import argparse
import resource
import statistics
import time
from collections.abc import Callable

import httpx
import redis
from kazoo.client import KazooClient

from quorate.kv.client.sync import Client
from quorate.testing import Cluster

_RECORDS = 20
"""The number of znodes, keys or instances that a reset must remove."""


def _fill(cluster: Cluster, service: str) -> None:
    if service == "zookeeper":
        client = KazooClient(cluster.zookeeper.hosts)
        client.start()
        for number in range(_RECORDS):
            client.create(f"/{number}")
        client.stop()
        client.close()
    elif service == "kv":
        with Client(cluster.kv.hosts) as store:
            for number in range(_RECORDS):
                store.put(str(number), b"")
    elif service == "registry":
        url = f"http://{cluster.registry.consul.split(',')[0]}/v1/agent/service/register"
        with httpx.Client(trust_env=False) as http:
            for number in range(_RECORDS):
                http.put(url, json={"Name": "web", "ID": f"web-{number}", "Port": 80}).raise_for_status()
    elif service == "sentinel":
        with redis.Redis("127.0.0.1", cluster.redis.leader.ports["server"]) as master:
            for number in range(_RECORDS):
                master.set(str(number), b"")


def _elapsed_ms(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - started)


def _children_cpu_ms() -> float:
    """Return the CPU time of the terminated child processes in milliseconds."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (used.ru_utime + used.ru_stime)


def _format(times: list[float]) -> str:
    return f"{statistics.median(times):,.0f} ({min(times):,.0f} to {max(times):,.0f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    print(
        f"Median of {rounds} rounds (range), in milliseconds\n\n"
        "| | members | ready | reset | CPU |\n| --- | --- | --- | --- | --- |"
    )
    for service in ("zookeeper", "kv", "kafka", "registry", "sentinel"):
        for members in (1, 3):
            ready, reset, cpu = [], [], []
            for _ in range(rounds):
                choice = {service: members}
                before = _children_cpu_ms()
                cluster = Cluster(**choice)  # type: ignore[arg-type]  # each service name is a keyword argument
                try:
                    ready.append(_elapsed_ms(cluster.start))
                    _fill(cluster, service)
                    cluster.reset()
                    _fill(cluster, service)
                    reset.append(_elapsed_ms(cluster.reset))
                finally:
                    cluster.close()
                cpu.append(_children_cpu_ms() - before)
            print(f"| `{service}` | {members} | {_format(ready)} | {_format(reset)} | {_format(cpu)} |", flush=True)


if __name__ == "__main__":
    main()
