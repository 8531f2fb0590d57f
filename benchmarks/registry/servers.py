"""Starts the registries under test: one node of Quorate, Consul, and a Eureka server."""

import resource
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import psutil
from tests.support.consul_agents import Consul
from tests.support.eureka import Eureka
from tests.support.registry_nodes import RegistryNodes

OURS: Final = "quorate"
CONSUL: Final = "consul"
EUREKA: Final = "eureka"
_RESERVED_FDS: Final = 50
"""The file descriptors that Consul needs in addition to its client connections."""


class Server(NamedTuple):
    address: str
    pids: dict[str, int]
    """The process ids, by role."""
    close: Callable[[], None]

    def cpu(self) -> float:
        """Return the total user and system CPU seconds of all processes."""
        return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in self.pids.values())

    def memory(self) -> int:
        """Return the resident memory in bytes."""
        total: int = sum(psutil.Process(pid).memory_info().rss for pid in self.pids.values())
        return total


def start(kind: str, folder: Path) -> Server:
    folder.mkdir()
    if kind == OURS:
        nodes = RegistryNodes(folder)
        nodes.__enter__()
        return Server(nodes.http[0], {OURS: nodes.nodes[0].process.pid}, nodes.close)
    if kind == CONSUL:
        clients = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - _RESERVED_FDS
        consul = Consul(folder / "consul", settings={"limits": {"http_max_conns_per_client": clients}})
        consul.__enter__()
        return Server(consul.http, {CONSUL: consul.pid}, consul.close)
    # By default Tomcat closes a connection after 100 requests.
    eureka = Eureka(folder, ["--server.tomcat.max-keep-alive-requests=-1"], java_options=())
    eureka.__enter__()
    return Server(eureka.address, {EUREKA: eureka.pid}, eureka.close)
