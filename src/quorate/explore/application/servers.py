"""The temporary cluster of one runner: its data, and the variables that lead to it."""

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from quorate.clients.zookeeper.session import UnsentError
from quorate.cluster.description import ClusterDescription
from quorate.cluster.inspection.errors import AlreadyExistsError
from quorate.cluster.inspection.kafka import Record
from quorate.cluster.messages import MemberStatus
from quorate.cluster.services import eureka
from quorate.cluster.services.database import CLOCK_SHIFT
from quorate.common.address import join_host_port, split_host_port
from quorate.errors import UsageError
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.live_clock import LocalClocks
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.web_client import relocate
from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import Catalog
from quorate.explore.network.gateway import Gateway
from quorate.explore.network.names import Names
from quorate.explore.network.networks import ANY_HOST, HOST
from quorate.explore.scenario import Scenario
from quorate.explore.services import SERVICES, SQL_SERVICES, messages
from quorate.explore.services.consul import ConsulStore
from quorate.explore.services.eureka import EurekaStore
from quorate.explore.services.kafka import KafkaStore
from quorate.explore.services.kafka_follower import KafkaFollower
from quorate.explore.services.large_table import BASELINE
from quorate.explore.services.messages import MessageStore
from quorate.explore.services.redis.store import RedisStore
from quorate.explore.services.schema_cache import SchemaCache, SchemaResult
from quorate.explore.services.sentinel import SentinelStore
from quorate.explore.services.store import StoreBusyError, StoreError
from quorate.explore.services.store_set import PlacedStore, StoreSet
from quorate.explore.services.traits import Server
from quorate.faults.forwarder import Address
from quorate.faults.http_recorder import HttpRecorder, HttpResponse
from quorate.faults.request import Request
from quorate.testing.kafka import KafkaService
from quorate.testing.members import Service
from quorate.testing.service_set import ServiceSet
from quorate.testing.supervisor_process import SupervisorProcess
from quorate.testing.urls import SCHEMES, server_url
from quorate.testing.variables import cluster_variables, rerouted, unresolved_names
from quorate.testing.zookeeper import ZooKeeperService

log = logging.getLogger(__name__)

_LOCK_DELAY: Final = 15.0
"""Consul's default lock delay. After a session expires, its locks cannot be acquired for this many seconds."""


class Destination(NamedTuple):
    """A server's port. ``protocol`` names the service, or is empty for a port without data, such as an admin page."""

    protocol: str
    address: Address


def _scenario_name(service: str) -> str:
    return "eureka" if service == eureka.NAME else service


def _require_own_address(member: MemberStatus, members: Sequence[MemberStatus], names: Names) -> None:
    """Raise UsageError if /etc/hosts could lead the clients of one server to the data of another."""
    listed = [name for name in member.names if name.lower() in names.in_hosts_file]
    has_sibling = any(other.service == member.service and other != member for other in members)
    if listed and has_sibling and member.service in SERVICES and SERVICES[member.service].allows_several_clusters:
        raise UsageError(
            f"/etc/hosts lists {listed[0]}, so the search cannot tell it from the other {member.service} servers "
            "on this system; remove the name from that file"
        )


class LocalServers:
    """The servers of one runner, which the constructor starts. Call ``connect`` first, and always call ``close``.

    ``names`` is None unless the application has private networks.
    """

    def __init__(
        self,
        description: ClusterDescription,
        fake_port: int,
        clocks: LocalClocks | None,
        names: Names | None,
        free_ports: Iterator[int],
    ) -> None:
        self._free_ports = free_ports
        self.fake_port = fake_port
        """The port of the user's own HTTP service, or 0."""
        self.http = HOST, 0
        """The address that records HTTP calls."""
        self._recorder = HttpRecorder((HOST, fake_port) if fake_port else None)
        self.messages = MessageStore()
        self.addresses: dict[str, list[str]] = {}
        self.variables: dict[str, str] = {}
        """The environment variables that lead directly to the servers."""
        self.kafka: KafkaStore | None = None
        self._controller_port = 0
        """The port of Kafka's controller, unless Kafka is upstream or comes from a compose file."""
        self._follower: KafkaFollower | None = None
        self.eureka: EurekaStore | None = None
        self._sentinel: SentinelStore | None = None
        self._urls: dict[str, list[str]] = {}
        """The URLs of each service's members, with their logins."""
        self._redis_stores: dict[str, RedisStore] = {}
        """The stores of the Redis masters, by their present URLs."""
        self.pids: list[int] = []
        self.ports: dict[str, int] = {}
        """The ports of ``$WEB``, ``$HTTP_URL`` and similar variables, by the variable's name."""
        self.clock_shift = 0
        """The seconds by which the clocks of the apps and of the SQL servers are ahead."""
        self._clocks = clocks
        self._supervisor = SupervisorProcess(description, clocks.for_servers() if clocks else {})
        self._names = names
        self.private_addresses: dict[Address, Destination] = {}
        """The addresses that lead to the servers in a private network."""
        self.gateways: dict[Address, Gateway] = {}
        self.has_started_apps: Callable[[], bool] = lambda: False
        self._accepted: Collection[str] = ()
        self._stores = StoreSet()
        self._stores.servers.append(PlacedStore("messages", self.messages))

    async def connect(self, scenario: Scenario) -> None:
        """Wait for the servers, and create the topics."""
        self._accepted = scenario.accept
        for route in scenario.routes:
            self._recorder.respond(route.method, route.path, HttpResponse(route.status, route.body.encode()))
        self.http = await self._recorder.start()
        await asyncio.to_thread(self._prepare, scenario)
        if self._sentinel:
            await self._sentinel.connect(self._urls["sentinel"], self._urls["redis"])

    def _prepare(self, scenario: Scenario) -> None:
        with closing(self._supervisor.connect()) as services:
            for name, partitions in scenario.topics.items():
                with suppress(AlreadyExistsError):
                    services.get(KafkaService).create_topic(name, partitions)
            searched = [service for service in services.all() if _scenario_name(service.name) in SERVICES]
            self.variables = cluster_variables(services, [service.name for service in searched])
            for service in searched:
                self.addresses[_scenario_name(service.name)] = list(service.addresses)
                self.pids += [member.pid for member in service if member.pid]
                self._add_stores(services, service)
            members = [each._replace(service=_scenario_name(each.service)) for each in services.control.members()]
        if self._names:
            self._add_private_addresses(members, self._names, scenario.service_ports)
        else:
            for line in unresolved_names([member for member in members if member.service in SERVICES], ()):
                log.warning(line)

    def _add_private_addresses(self, members: Sequence[MemberStatus], names: Names, ports: Mapping[int, str]) -> None:
        """Add the servers' real addresses, those of the compose file, and the usual ports, in this order of rank."""

        def add(private: Address, protocol: str, address: str) -> None:
            self.private_addresses.setdefault(private, Destination(protocol, split_host_port(address)))

        for service, addresses in self.addresses.items():
            for address in addresses:
                host, port = split_host_port(address)
                # A client may take the host from its settings, but the port from a variable such as PGPORT.
                add((ANY_HOST if host == HOST else host, port), service, address)
        for member in members:
            _require_own_address(member, members, names)
            alias = names.add_aliases(member.names) if member.names else ANY_HOST
            routes = {(ANY_HOST, split_host_port(public)[1]): real for public, real in member.published.items()}
            for named, real in member.named.items():
                routes |= dict.fromkeys([split_host_port(named), (alias, split_host_port(named)[1])], real)
            for private, real in routes.items():
                add(private, member.service if real == member.address or member.service == "kafka" else "", real)
            if member.names and member.address and member.service in SERVICES:
                add((alias, SERVICES[member.service].usual_port), member.service, member.address)
        for port, service in [*ports.items(), *((SERVICES[name].usual_port, name) for name in self.addresses)]:
            add((ANY_HOST, port), service, self.addresses[service][0])

    async def volatile_settings(self) -> list[object]:
        return [await each.store.volatile_settings() for each in self._stores.servers]

    async def keep_schema_result(self, cache: SchemaCache, reached: Collection[Address], values: Iterable[str]) -> None:
        """Give ``cache`` the data, if only SQL servers and Redis were reached. See ``SchemaCache.keep``."""
        copyable = [self.addresses.get(name, ()) for name in (*SQL_SERVICES, "redis")]
        databases = [each for each in self._own if each.service in SQL_SERVICES]
        if not databases or not set(reached) <= {split_host_port(address) for some in copyable for address in some}:
            return
        keys = {each.name: await each.store.save() for each in self._own if each.service == "redis"}
        logins = [sorted(gateway.databases) for gateway in self.gateways.values()]
        values = [*values, *(address for addresses in self.addresses.values() for address in addresses)]

        def keep() -> None:
            with self._stopped(SQL_SERVICES) as folders:
                cache.keep(self._supervisor.data_dir, folders, SchemaResult(time.time(), logins, keys), values)

        for each in databases:
            await each.store.close()
        await asyncio.to_thread(keep)

    async def adopt_schema_result(self, result: SchemaResult) -> None:
        """Complete a result with whose data directories the servers have started."""
        for gateway, databases in zip(self.gateways.values(), result.databases, strict=True):
            gateway.databases.update(databases)
        for each in self._own:
            if each.name in result.stores:
                await each.store.restore(result.stores[each.name])

    @property
    def has_own_database(self) -> bool:
        """Whether clients have logged in to a SQL server, but never to the database of the variables."""
        default = self.variables.get("PGDATABASE") or self.variables.get("MYSQL_DATABASE")
        named = {database for gateway in self.gateways.values() for database in gateway.databases}
        return bool(named) and default not in named

    def _add_stores(self, services: ServiceSet, service: Service) -> None:
        """Add a store for each server that has data of its own. Raises UsageError if one cannot be compared."""
        traits = SERVICES[_scenario_name(service.name)]
        is_sql, is_upstream = traits.is_sql, service.name in services.upstream
        members = services.control.members(service.name)
        leaders = [member for member in members if member.role in service.leader_roles] or members[:1]
        if len(leaders) > 1 and not traits.allows_several_clusters:
            raise UsageError(
                f"{' and '.join(member.container for member in leaders)} are in different clusters of {service.name},"
                " but the search can compare only one; leave the others out with --compose-skip"
            )
        urls = {}
        for member in [member for member in members if member.address]:
            login = traits.store_login(services.credentials.get(member.address, {}), is_upstream=is_upstream)
            scheme = "redis" if service.name == "sentinel" else service.name
            urls[member.name] = url = server_url(scheme, member.address, login) if scheme in SCHEMES else ""
            # A client of the sentinels may reach any of the Redis servers.
            has_gateway = not is_upstream and (member in leaders or scheme == "redis")
            if has_gateway and (gateway := traits.create_gateway(url)):
                self.gateways[split_host_port(member.address)] = gateway
        self._urls[service.name] = list(urls.values())
        for member in leaders:
            peers = SQL_SERVICES if is_sql else (service.name,)
            is_first = not any(each.service in peers for each in self._stores.servers)
            prefix = "" if is_first else (member.container or service.name) + ("." if is_sql else "/")
            url = urls.get(member.name, "")
            store = traits.create_store(Server(url, self.variables, is_upstream))
            if isinstance(store, KafkaStore):
                self.kafka = store
                self._controller_port = 0 if member.container or is_upstream else member.ports["controller"]
            elif isinstance(store, EurekaStore):
                self.eureka = store
            elif isinstance(store, SentinelStore):
                self._sentinel = store
            elif isinstance(store, RedisStore):
                self._redis_stores[url] = store
            self._stores.servers.append(PlacedStore(service.name, store, prefix, is_upstream))

    def variables_through(self, listen: Callable[[str, Address], Address]) -> dict[str, str]:
        """Let ``listen`` open a port for each server of each service. Return the variables that lead to these ports."""
        routes = {}
        for service, addresses in self.addresses.items():
            for address in addresses:
                routes[address] = join_host_port(*listen(service, split_host_port(address)))
        return rerouted(self.variables, routes)

    def observe(self, service: str, request: Request) -> None:
        """Show an app's request to the stores, before the server sees it."""
        for each in self._stores.servers:
            if each.service == service:
                each.store.observe(request)

    @property
    def gaps(self) -> Iterator[str]:
        """A description of each thing that the apps have done, and that is not compared or not restored."""
        for subject, text in self._stores.gaps.items():
            line = f"gap | data | {subject}"
            if line not in self._accepted:
                yield f"{text} If that does not matter, set accept = {json.dumps([line], ensure_ascii=False)}."

    def compare_repetitions(self, seed: Sequence[DataEntry], *runs: Sequence[DataEntry], is_unstable: bool) -> None:
        """Note a gap if the data of equal fault-free runs shows that a restore was incomplete."""
        self._stores.compare_repetitions(seed, *runs, is_unstable=is_unstable)

    async def keep_schemas(self) -> None:
        """Make the present tables and other objects permanent, because the apps have created them at their start."""
        await self._stores.keep_schemas()

    async def save(self) -> Snapshot:
        await self._stores.take_baselines()
        await self._stores.keep_schemas()
        return Snapshot(await self._stores.save(), self.ports, self._clocks.unix_time() if self._clocks else 0.0)

    async def copy(self) -> Snapshot:
        """Return the committed data for ``put_back``. Unlike ``save``, this may be called during a run."""
        return Snapshot(await self._stores.save(), self.ports)

    async def records(self) -> list[Record]:
        """Return Kafka's records of the present run, oldest first."""
        return sorted(await self.kafka.records() if self.kafka else (), key=lambda each: (each.timestamp, each.offset))

    def relocated(self, snapshot: Snapshot) -> Snapshot:
        """Return the snapshot with this runner's ports in its SQL rows. Redis dumps cannot be edited in this way."""
        ports = {port: self.ports.get(variable, port) for variable, port in snapshot.ports.items()}
        databases = {
            store: {
                name: content if name.endswith(BASELINE) else relocate(content, ports)
                for name, content in tables.items()
            }
            for store, tables in snapshot.stores.items()
            if store.startswith(SQL_SERVICES)
        }
        return snapshot._replace(stores={**snapshot.stores, **databases}, ports=self.ports)

    async def catalog(self) -> Catalog:
        return await self._stores.catalog()

    async def restore(self, snapshot: Snapshot, spared_tables: Collection[str]) -> None:
        """Restore a snapshot, and forget earlier messages. Raises StoreBusyError if the apps must be stopped first."""
        has_new_objects = await self._stores.has_new_objects()
        if has_new_objects and self.has_started_apps():
            raise StoreBusyError("cannot drop the tables of the previous run: a running app may remember them")
        if self._clocks:
            self.clock_shift = 0
            self._clocks.unshift()
            self._clocks.catch_up(snapshot.unix_time)
        else:
            await self._restart_databases(shift=0)
        if has_new_objects:
            await self._stores.drop_new_objects()
        await self._stores.restore(snapshot.stores, spared_tables)
        await self.mark()

    async def put_back(self, snapshot: Snapshot) -> None:
        """Restore a snapshot during a recording or a run, when the sequences and the clocks must stay as they are."""
        await self._stores.restore(snapshot.stores, (), advances_sequences=False)

    async def clear_decision_logs(self) -> None:
        """Empty the logs of Quorate's two-phase commit. Once they have seen a later clock, they refuse transactions."""
        await self._stores.clear_decision_logs()

    @property
    def can_rewind(self) -> bool:
        """Whether ``rewinding`` can undo every write. Kafka's records and the writes of ``http.fake`` stay."""
        return not self.fake_port and all(SERVICES[name].can_rewind for name in self.addresses)

    @asynccontextmanager
    async def rewinding(self, spared_tables: Collection[str]) -> AsyncIterator[None]:
        """Undo the writes and the messages of the block. Raises StoreError if that is impossible."""
        self._collect_messages()
        saved, sent = await self._stores.save(), await self.messages.read()
        schemas = await self._stores.schemas()
        yield
        if await self._stores.schemas() != schemas:
            raise StoreError("cannot undo a change of the schema while the application is running")
        await self._stores.restore(saved, spared_tables)
        await self.forget_messages()
        for message in sent:
            self.messages.add(message)

    async def mark(self) -> None:
        """Make ``read`` ignore all messages that have been sent so far."""
        for each in self._stores.servers:
            await each.store.mark()
        await self.forget_messages()

    @property
    def _own(self) -> list[PlacedStore]:
        return [each for each in self._stores.servers if not each.is_upstream]

    @property
    def has_upstream(self) -> bool:
        return any(each.is_upstream for each in self._stores.servers)

    @property
    def upstream_databases(self) -> list[PlacedStore]:
        """The user's own SQL servers. Only one database of each is compared."""
        return [each for each in self._stores.servers if each.is_upstream and each.service in SQL_SERVICES]

    async def forget_messages(self) -> None:
        """Make ``read`` ignore the HTTP calls, mails and publications that have been sent so far."""
        self._collect_messages()
        await self.messages.mark()

    async def pass_time(self, seconds: int) -> None:
        """Let time pass: sessions expire, and without ``Clocks``, keys expire and the SQL servers restart later."""
        if {"zookeeper", "consul"} & self.addresses.keys():
            await asyncio.to_thread(self._advance, seconds, "zookeeper", "consul")
        if self._clocks:
            self.clock_shift += seconds
            return
        for each in self._own:
            await each.store.age(seconds)
        await self._restart_databases(self.clock_shift + seconds)

    def _advance(self, seconds: float, *names: str) -> None:
        with closing(ServiceSet(self._supervisor.data_dir)) as services:
            for service in services.all():
                if service.name in names and service.name not in services.upstream:
                    service.advance(seconds)

    async def _restart_databases(self, shift: int) -> None:
        previous, self.clock_shift = self.clock_shift, shift
        databases = [each for each in self._own if each.service in SQL_SERVICES]
        if shift != previous and databases:
            self._collect_messages()
            for each in databases:
                await each.store.close()
            await asyncio.to_thread(self._restart, {each.service for each in databases})

    def _restart(self, names: Collection[str]) -> None:
        with self._stopped(names) as folders:
            for file in (folder / CLOCK_SHIFT for folder in folders):
                if self.clock_shift:
                    file.write_text(str(self.clock_shift))
                else:
                    file.unlink()

    @contextmanager
    def _stopped(self, names: Collection[str]) -> Iterator[list[Path]]:
        """Stop the members of some services during the block, and yield their folders."""
        with closing(ServiceSet(self._supervisor.data_dir)) as services:
            members = [member for service in services.all() if service.name in names for member in service]
            for member in members:
                member.stop()
            try:
                yield [Path(member.log).parent for member in members]
            finally:
                for member in members:
                    member.start()
                self.pids = [member.pid for service in services.all() for member in service if member.pid]

    def is_unknown_to(self, copies: Collection[str], now: float) -> bool:
        """Return whether one of the copies has yet to learn from Eureka where another app is."""
        return self.eureka is not None and self.eureka.is_unknown_to(copies, now)

    def has_sentinel(self, addresses: Collection[Address]) -> bool:
        return any(split_host_port(address) in addresses for address in self.addresses.get("sentinel", ()))

    @property
    def has_failed_over(self) -> bool:
        return self._follower is not None or (self._sentinel is not None and self._sentinel.is_disturbed)

    async def add_kafka_follower(self, topics: Collection[str]) -> bool:
        """Give the topics a replica on a second broker, until ``fail_over_kafka``. Return False if none can join."""
        if self.kafka is None or not self._controller_port:
            return False
        self._follower = KafkaFollower(self.kafka.client, topics)
        await self._follower.join(next(self._free_ports), self._controller_port)
        return True

    async def fail_over_kafka(self, produce: Callable[[], Awaitable[None]]) -> None:
        """Let the follower take over without the records that arrive during ``produce``."""
        assert self._follower is not None
        await self._follower.take_over(produce)
        await self._remove_follower()

    async def _remove_follower(self) -> None:
        if self._follower:
            await self._follower.leave()
            self._follower = None

    async def stall_redis_replicas(self) -> bool:
        """Keep further writes from the replicas until ``fail_over_redis``. Return False if there can be no failover."""
        if self._sentinel is None or not self._sentinel.master:
            return False
        await self._sentinel.stall_replicas()
        return True

    async def fail_over_redis(self) -> None:
        await self._change_master(SentinelStore.fail_over)

    async def fail_back(self) -> None:
        """Undo a failover. No app may be running."""
        await self._remove_follower()
        if self.has_failed_over:
            await self._change_master(SentinelStore.fail_back)

    async def _change_master(self, change: Callable[[SentinelStore], Awaitable[None]]) -> None:
        assert self._sentinel is not None
        self._collect_messages()
        store = self._redis_stores.pop(self._sentinel.master)
        try:
            await change(self._sentinel)
        finally:
            self._redis_stores[self._sentinel.master] = store
            await store.follow(self._sentinel.master)

    async def expire(self, sessions: ClientSessions) -> None:
        """End the sessions and group memberships of a process, as their timeouts would."""
        if self.kafka:
            await sessions.leave_groups(self.kafka.client)
        while sessions.zookeeper:
            await asyncio.to_thread(self._expire_in_zookeeper, sessions.zookeeper.pop())
        if sessions.consul:
            while sessions.consul:
                await ConsulStore(self.variables).client.destroy_session(sessions.consul.pop())
            await asyncio.to_thread(self._advance, _LOCK_DELAY, "consul")

    async def skip_earlier_runs(self, sessions: ClientSessions) -> None:
        """Keep a process that will start or rejoin from consuming the Kafka records of earlier runs."""
        if self.kafka:
            await sessions.skip_earlier_runs(self.kafka.client, self.kafka.starts)

    def _expire_in_zookeeper(self, session: tuple[int, bytes]) -> None:
        # ``expire`` has to take the session over, which fails if the session has already ended. Ignore that error.
        with closing(ServiceSet(self._supervisor.data_dir)) as services, suppress(UnsentError):
            services.get(ZooKeeperService).expire(session)

    async def read(self) -> Sequence[DataEntry]:
        """Return all data."""
        self._collect_messages()
        return await self._stores.read()

    def _collect_messages(self) -> None:
        for call in self._recorder.calls:
            if call.write:
                self.messages.add(messages.call(call.method, call.path, call.idempotency_key, call.body))
        self._recorder.calls.clear()
        for each in self._stores.servers:
            for message in each.store.take_messages():
                self.messages.add(message)

    async def close(self) -> None:
        self._recorder.close()
        if self._follower:
            self._follower.close()
        try:
            for each in self._stores.servers:
                await each.store.close()
        finally:
            await asyncio.to_thread(self._supervisor.close)
