"""Starts the registries under test: one node of Quorate, Consul, and a Eureka server."""

import resource
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from tests.support.consul_agents import Consul
from tests.support.eureka import Eureka
from tests.support.registry_nodes import RegistryNodes

from benchmarks import usage
from benchmarks.comparison import ORIGINAL, Comparison

CONSUL: Final = "Consul"
EUREKA: Final = "Eureka"
_RESERVED_FDS: Final = 50
"""The file descriptors that Consul needs in addition to its client connections."""


class Server(NamedTuple):
    """The addresses for requests, separated by commas, and the processes whose cost counts."""

    address: str
    pids: list[int]

    def cpu(self) -> float:
        return usage.cpu_seconds(self.pids)

    def memory(self) -> float:
        """Return the total resident memory in MiB."""
        return sum(map(usage.resident_mib, self.pids))


@contextmanager
def running(comparison: Comparison, original: str, *, standalone: bool = False) -> Iterator[dict[str, Server]]:
    """Run one node of each kind for the block. ``original`` is CONSUL or EUREKA.

    Quorate's node is a Consul server, or with ``standalone`` a Eureka server.
    """
    limits = {"http_max_conns_per_client": resource.getrlimit(resource.RLIMIT_NOFILE)[0] - _RESERVED_FDS}
    with ExitStack() as stack:
        servers = {}
        for kind in comparison.kinds:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-registry-")))
            if kind != ORIGINAL and standalone:
                ours = stack.enter_context(Eureka(folder, original=False, prefix=comparison.prefix(kind)))
                servers[kind] = Server(ours.address, [ours.pid])
            elif kind != ORIGINAL:
                prefixes = [comparison.prefix(kind)]
                nodes = stack.enter_context(RegistryNodes(folder, settings={"limits": limits}, prefixes=prefixes))
                servers[kind] = Server(nodes.http[0], [nodes.nodes[0].process.pid])
            elif original == CONSUL:
                consul = stack.enter_context(Consul(folder / "consul", settings={"limits": limits}))
                servers[kind] = Server(consul.http, [consul.pid])
            else:
                # By default Tomcat closes a connection after 100 requests.
                eureka = stack.enter_context(
                    Eureka(folder, ["--server.tomcat.max-keep-alive-requests=-1"], java_options=())
                )
                servers[kind] = Server(eureka.address, [eureka.pid])
        yield servers
