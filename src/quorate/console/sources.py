"""The services that a console shows.

A Consul server also serves a console, but needs none of the clients. They are therefore imported only for typing.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.service_model import CheckInfo, InstanceInfo
from quorate.cluster.services.table import Address
from quorate.common.environment import Environment
from quorate.console.history import Plots, Recent
from quorate.console.language import _

if TYPE_CHECKING:
    from quorate.cluster.inspection.consul import ConsulInspector
    from quorate.cluster.inspection.kafka import KafkaClient
    from quorate.cluster.inspection.kv import KvInspector
    from quorate.cluster.inspection.sentinel import SentinelInspector
    from quorate.cluster.inspection.zookeeper import ZooKeeperClient
    from quorate.transactions.config import Config


class ServiceSource(Protocol):
    """The part of ``ConsulInspector`` that reads services."""

    async def services(self) -> Sequence[str]: ...

    async def instances(self, service: str) -> Sequence[InstanceInfo]: ...

    async def checks(self) -> Sequence[CheckInfo]: ...


class Job(Protocol):
    """Work that goes on between requests, until its ``state`` is "stopped"."""

    state: str

    async def close(self) -> None: ...


class Playgrounds(Protocol):
    """The functions of ``demos.playground.session``."""

    def describe_all(self) -> Mapping[str, Mapping[str, Any]]: ...

    def replay(self, name: str, moves: str) -> Mapping[str, object]: ...


@dataclass
class Sources:
    """The client of each service, or None if the console does not show it.

    Attributes:
        env: The environment in which the members are probed.
        members: The members to probe, by the name of their service in the service table.
        data_dir: The data directory of the ``quorate up`` that runs the members, or "".
        faults: Whether the user may inject faults into that cluster.
        on_node: Whether a Consul server serves the console.
        writers: The clients of the forms, or None if the console is read-only. The forms have their own clients because
            a form waits until a leader election ends, whereas a view should report the election at once.
        connect: Returns new clients of the same services.
        jobs: The latest run of each demo, and the latest ``writer.Writer`` of each service. A writer's key is the name
            of the attribute that holds the service's client.
        lessons: Returns the description of each demo, by its name.
        playgrounds: Loads the playgrounds, which import the protocol cores.
    """

    env: Environment
    members: Mapping[str, Sequence[Address]]
    catalog: ServiceSource | None = None
    consul: ConsulInspector | None = None
    eureka: ConsulInspector | None = None
    kafka: KafkaClient | None = None
    zookeeper: ZooKeeperClient | None = None
    kv: KvInspector | None = None
    sentinel: SentinelInspector | None = None
    transactions: Config | None = None
    data_dir: str = ""
    faults: bool = False
    on_node: bool = False
    writers: Sources | None = None
    plots: Plots = field(default_factory=Plots)
    recent: Recent = field(default_factory=Recent)
    connect: Callable[[], Sources] | None = None
    jobs: dict[str, Job] = field(default_factory=dict)
    lessons: Callable[[], Mapping[str, Mapping[str, Any]]] | None = None
    playgrounds: Callable[[], Playgrounds] | None = None

    async def close(self) -> None:
        """End the jobs, and close all connections."""
        await asyncio.gather(*(job.close() for job in self.jobs.values()))
        if self.kafka is not None:
            self.kafka.close()
        for client in (self.zookeeper, self.kv, self.writers):
            if client is not None:
                await client.close()


def require[T](source: T | None) -> T:
    """Return ``source``. Raises NotFoundError if it is None."""
    if source is None:
        raise NotFoundError(_("this console was not given an address of that service (see quorate ui --help)"))
    return source
