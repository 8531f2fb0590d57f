"""A local cluster that lives as long as a test or a test session needs it."""

import asyncio
import math
import os
import warnings
import weakref
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Literal

from quorate.cluster import messages
from quorate.cluster.control_client import ClusterError
from quorate.cluster.description import ClusterDescription, Producer
from quorate.cluster.services.mysql import OTHER_PRODUCT
from quorate.cluster.uniform.producer import UniformCluster
from quorate.errors import UsageError
from quorate.testing.consul import RegistryService
from quorate.testing.frameworks import framework_variables
from quorate.testing.kafka import KafkaService
from quorate.testing.members import Service
from quorate.testing.mysql import MySqlService
from quorate.testing.postgres import PostgresService
from quorate.testing.redis import RedisService, SentinelService
from quorate.testing.service_set import ServiceSet
from quorate.testing.specs import (
    Kafka,
    Kv,
    MariaDb,
    MySql,
    Postgres,
    Redis,
    Registry,
    Sentinel,
    Spec,
    ZooKeeper,
    spec_of,
    text_of,
)
from quorate.testing.store import KvService
from quorate.testing.supervisor_process import SupervisorProcess
from quorate.testing.variables import cluster_variables
from quorate.testing.zookeeper import ZooKeeperService

_RUNNING: weakref.WeakSet[Cluster] = weakref.WeakSet()


class Cluster:
    """A cluster of real processes on this machine, with its own ports and data directory.

    It runs from ``start`` to ``close``, or inside ``with`` or ``async with``. It also ends when this process exits for
    any reason. Methods block until they have taken effect; call them through ``asyncio.to_thread`` from a coroutine.

    Unless you pass ``data_dir``, the data is deleted when the cluster stops, and two defaults make the cluster faster:

    * Quorate's members omit fsync. A killed member still loses nothing, because the kernel keeps its writes.
    * ``__consumer_offsets`` and ``__transaction_state`` have 3 partitions each instead of 50. To change that, set
      ``offsets.topic.num.partitions`` and ``transaction.state.log.num.partitions`` in Kafka's ``config``.

    Examples:
        >>> from quorate.testing import Cluster
        >>> with Cluster(kafka=1) as cluster:
        ...     cluster.kafka.create_topic("orders")
        ...     sent = cluster.kafka.produce("orders", b"apples")
        ...     print([record.value for record in cluster.kafka.records("orders")])
        [b'apples']
    """

    def __init__(
        self,
        *,
        zookeeper: int | ZooKeeper = 0,
        kv: int | Kv = 0,
        registry: int | Registry = 0,
        sentinel: int | Sentinel = 0,
        kafka: int | Kafka = 0,
        redis: int | Redis = 0,
        postgres: int | Postgres = 0,
        mysql: int | MySql = 0,
        mariadb: int | MariaDb = 0,
        data_dir: str | os.PathLike[str] | None = None,
        log_level: Literal["debug", "info", "warning", "error"] = "info",
        fsync: bool = False,
    ) -> None:
        """Choose the services to start, each by its specification or by its number of members: 1, 3 or 5.

        Args:
            zookeeper: The ZooKeeper servers.
            kv: The members of the key-value store.
            registry: Consul's server agents, which also serve Eureka's API. ZooKeeper is started too, for Curator.
            sentinel: The sentinels. Real Redis or Valkey servers are started too: a master and its replicas.
            kafka: The Kafka nodes.
            redis: Real Redis or Valkey servers without sentinels.
            postgres: One real PostgreSQL server.
            mysql: One real MySQL server.
            mariadb: One real MariaDB server, in place of ``mysql``. The property ``mysql`` returns it.
            data_dir: A directory that is kept after ``close``. By default, a temporary one is used.
            log_level: The minimum level in the members' logs. With "debug", the logs include the messages of Paxos, Zab
                and Kafka's replication.
            fsync: Whether the members sync their files even in a temporary directory. With ``data_dir`` they always do.

        Raises:
            UsageError: No service was chosen, or an argument is invalid.
        """
        if redis and sentinel:
            raise UsageError("sentinel starts its own Redis servers; instead of redis, use Sentinel(redis_nodes=...)")
        # "zookeeper" comes after "registry", so that an explicit ensemble replaces the one that the registry starts.
        arguments = {
            "kv": kv,
            "registry": registry,
            "zookeeper": zookeeper,
            "sentinel": sentinel,
            "kafka": kafka,
            "redis": redis,
            "postgres": postgres,
            "mysql": mysql,
            "mariadb": mariadb,
        }
        if mysql and mariadb:
            raise UsageError("expected either mysql or mariadb; start a second cluster for the other")
        specs = [spec_of(name, argument) for name, argument in arguments.items() if argument]
        if not specs:
            raise UsageError(
                f"the cluster has no service; expected one of {', '.join(arguments)}, such as Cluster(zookeeper=3)"
            )
        by_service = {name: service_spec for spec in specs for name, service_spec in spec.services.items()}
        kept_dir = os.fspath(data_dir or "")
        description = ClusterDescription([_uniform_cluster(by_service)], kept_dir, fsync=fsync, log_level=log_level)
        self._initialize(description, by_service)

    @classmethod
    def _of(cls, producer: Producer) -> Cluster:
        """Return a temporary cluster with the members that ``producer`` describes. It is not started yet."""
        cluster = cls.__new__(cls)
        cluster._initialize(ClusterDescription([producer]), {})
        return cluster

    def _initialize(self, description: ClusterDescription, specs: Mapping[str, Spec]) -> None:
        self._description = description
        self._specs = specs
        self._service_set: ServiceSet | None = None
        self._supervisor: SupervisorProcess | None = None
        self.data_dir = ""

    def start(self, timeout: float | None = None) -> Cluster:
        """Start the cluster, and return it once all members are serving.

        Args:
            timeout: The time limit for the members' start in seconds, or None for no limit.

        Raises:
            ClusterError: The cluster could not start, for example because a setting is invalid or a port is in use.
        """
        if self.running:
            raise ClusterError("the cluster is already running")
        description = self._description._replace(timeout=math.inf if timeout is None else timeout)
        self._supervisor = SupervisorProcess(description)
        self.data_dir = self._supervisor.data_dir
        try:
            self._service_set = self._supervisor.connect(self._specs)
            for line in self._supervisor.warnings:
                if OTHER_PRODUCT in line:
                    warnings.warn(line.removeprefix("warning: "), stacklevel=2)
        except BaseException:
            self.close()
            raise
        _RUNNING.add(self)
        return self

    @property
    def running(self) -> bool:
        """Whether the cluster has been started and not closed."""
        return self._service_set is not None

    def _running(self) -> ServiceSet:
        if self._service_set is None:
            raise ClusterError("the cluster is not running; use it inside `with`, or call start()")
        return self._service_set

    @property
    def zookeeper(self) -> ZooKeeperService:
        """The ZooKeeper ensemble."""
        return self._running().get(ZooKeeperService)

    @property
    def kv(self) -> KvService:
        """The key-value store."""
        return self._running().get(KvService)

    @property
    def registry(self) -> RegistryService:
        """The service registry, with its Consul and Eureka addresses."""
        return self._running().get(RegistryService)

    @property
    def sentinel(self) -> SentinelService:
        """The sentinels."""
        return self._running().get(SentinelService)

    @property
    def redis(self) -> RedisService:
        """The Redis servers, with or without sentinels."""
        return self._running().get(RedisService)

    @property
    def kafka(self) -> KafkaService:
        """The Kafka brokers."""
        return self._running().get(KafkaService)

    @property
    def postgres(self) -> PostgresService:
        """The PostgreSQL server."""
        return self._running().get(PostgresService)

    @property
    def mysql(self) -> MySqlService:
        """The MySQL or MariaDB server."""
        return self._running().get(MySqlService)

    def env(self) -> dict[str, str]:
        """Return the variables of all services, with those for Spring and Quarkus, as ``quorate run`` sets them."""
        service_set = self._running()
        variables = cluster_variables(service_set, service_set.names)
        return variables | framework_variables(variables)

    def reset(self) -> None:
        """Delete the data of every service. Only a database with init files is restarted for that."""
        self._running().reset()

    def heal(self) -> None:
        """End all cuts, delays and rules, and restart or resume all members. Return once all of them are serving."""
        control = self._running().control
        control.send(messages.Heal())
        for row in control.members():
            control.send(messages.Resume(row.name) if row.pid else messages.Start(row.name))
        control.send(messages.Serve())

    @property
    def faults(self) -> Sequence[tuple[float, str]]:
        """The injected faults: the time in seconds since the Unix epoch, and a description."""
        return self._running().control.faults

    def _end_rules(self) -> str | None:
        """Remove the fault rules that are still active. Return a message about those that never fired, or None."""
        if self._service_set is None:
            return None
        control = self._service_set.control
        failures, control.unreported = control.unreported, []
        return "\n".join(filter(None, [*failures, control.never_fired(control.remove_own_rules())])) or None

    def logs(self) -> dict[str, Path]:
        """Return the path of each member's log, by member name."""
        return {row.name: Path(row.log) for row in self._running().control.members()}

    def close(self) -> None:
        """Stop all processes, and remove the temporary directory."""
        _RUNNING.discard(self)
        if self._service_set is not None:
            self._service_set.close()
            self._service_set = None
        supervisor, self._supervisor = self._supervisor, None
        if supervisor is not None:
            supervisor.close()

    def __enter__(self) -> Cluster:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if error is None and (failure := self._end_rules()):
                raise AssertionError(failure)
        finally:
            self.close()

    async def __aenter__(self) -> Cluster:
        return await asyncio.to_thread(self.start)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self.__exit__, kind, error, trace)


def owners(values: Iterable[object]) -> list[Cluster]:
    """Return the running clusters that are among ``values``, or that have a service among them."""
    found = [value._service_set for value in values if isinstance(value, Cluster | Service)]
    return [cluster for cluster in _RUNNING if cluster._service_set in found]


def _uniform_cluster(specs: Mapping[str, Spec]) -> UniformCluster:
    """Return the ``Producer`` that describes the cluster's members for these specifications. Raises UsageError."""
    settings: dict[str, dict[str, str]] = {name: {} for name in specs}
    security = {}
    for name, spec in specs.items():
        booleans = ("no", "yes") if isinstance(spec, Sentinel | Redis) else ("false", "true")
        for key, value in spec.config.items():
            settings[name][key.removeprefix("kv.") if name == "kv" else key] = text_of(value, booleans)
        if name != "redis" and (spec.security.users or spec.security.tls):
            security[name] = spec.security
    sizes = {name: spec.nodes for name, spec in specs.items()}
    ports = {name: spec.port for name, spec in specs.items() if spec.port}
    mariadb = isinstance(specs.get("mysql"), MariaDb)
    return UniformCluster(sizes, ports=ports, settings=settings, security=security, mariadb=mariadb)
