"""The growth of a registry node with the number of instances.

The instances are registered through Consul's catalog API, 100 per service and per host, each with one check. As many
then register through Eureka's API with a short lease, and expire.
"""

import http.client
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.processes import wait_until
from tests.support.registry_nodes import RegistryNode, RegistryNodes

from benchmarks.growth.measurement import TIMEOUT_S, Measurement
from benchmarks.registry.parts import CONSUL_API, EUREKA_API

UNIT = "instances"
SIZES = (100, 1_000, 10_000)
_CLIENTS = 8
_GROUP = 100
_POLL_S = 0.05
_HEADERS = {"Content-Type": "application/json", "Accept": "application/json"}


def measure(measurement: Measurement, folder: Path) -> None:
    size = measurement.size
    nodes = RegistryNodes(folder)
    (node,) = nodes.nodes
    measurement.attach(node.process)

    def services() -> int:
        time.sleep(_POLL_S)
        try:
            return len(node.request("GET", "/v1/catalog/services").keys() - {"consul"})
        except OSError:
            return -1

    with nodes:
        with measurement.phase("filling"):
            _send(node, CONSUL_API.register, range(size))
        measurement.record_memory()
        with measurement.restarting(node.process):
            wait_until(lambda: services() >= size // _GROUP, TIMEOUT_S, "the catalog is loaded")
        with measurement.phase("listing all"):
            for target in ("/v1/health/state/any", "/v1/catalog/nodes", "/eureka/apps"):
                _send(node, ("GET", target, ""), [0])
        with measurement.phase("deregistering all hosts"):
            _send(node, ("PUT", "/v1/catalog/deregister", '{"Node":"n{s}"}'), range(0, size, _GROUP))
            wait_until(lambda: services() == 0, TIMEOUT_S, "the catalog is empty")
        method, target, body = EUREKA_API.register
        with measurement.phase("Eureka leases begin and expire"):
            _send(node, (method, target, body.replace('"durationInSecs":600', '"durationInSecs":3')), range(size))
            wait_until(lambda: services() == 0, TIMEOUT_S, "all leases have expired")


def _send(node: RegistryNode, request: tuple[str, str, str], numbers: Iterable[int]) -> None:
    """Send the request once for each number. ``{n}`` stands for the number, and ``{s}`` for its group."""
    remaining = iter(numbers)

    def client(_: int) -> None:
        connection = http.client.HTTPConnection(node.address, timeout=TIMEOUT_S)
        for number in remaining:
            method, target, body = (
                text.replace("{n}", str(number)).replace("{s}", str(number // _GROUP)) for text in request
            )
            connection.request(method, target, body.encode() or None, _HEADERS)
            response = connection.getresponse()
            content = response.read()
            if response.status >= 300:
                raise RuntimeError(f"{method} {target}: status {response.status}, expected 2xx: {content[:200]!r}")
        connection.close()

    with ThreadPoolExecutor(_CLIENTS) as pool:
        list(pool.map(client, range(_CLIENTS)))
