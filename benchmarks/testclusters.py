"""How long a test waits for a cluster: ``python -m benchmarks.testclusters``.

``ready`` is from the call of ``Cluster(…).start()`` until all members serve, ``reset`` one ``cluster.reset()`` of a cluster that holds some data. ``processor`` is what the cluster took
of it from its start to its end: that hardly depends on what else the machine does.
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
"""Znodes, keys or instances that a reset finds."""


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


def _took(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - began)


def _processor() -> float:
    """Milliseconds that processes which have ended took."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (used.ru_utime + used.ru_stime)


def _shown(times: list[float]) -> str:
    return f"{statistics.median(times):,.0f} ({min(times):,.0f} to {max(times):,.0f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    rounds = parser.parse_args().rounds
    print(
        f"Median of {rounds} rounds (range), in milliseconds\n\n| | members | ready | reset | processor |\n| --- | --- | --- | --- | --- |"
    )
    for service in ("zookeeper", "kv", "kafka", "registry", "sentinel"):
        for members in (1, 3):
            ready, reset, processor = [], [], []
            for _ in range(rounds):
                choice = {service: members}
                before = _processor()
                cluster = Cluster(**choice)  # type: ignore[arg-type]  # the names are its arguments
                try:
                    ready.append(_took(cluster.start))
                    _fill(cluster, service)
                    cluster.reset()
                    _fill(cluster, service)
                    reset.append(_took(cluster.reset))
                finally:
                    cluster.close()
                processor.append(_processor() - before)
            print(f"| `{service}` | {members} | {_shown(ready)} | {_shown(reset)} | {_shown(processor)} |", flush=True)


if __name__ == "__main__":
    main()
