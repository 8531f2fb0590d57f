"""The temporary cluster of one runner: its data, and the variables that lead to it."""

import asyncio
import logging
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from quorate.clients.zookeeper.session import UnsentError
from quorate.cluster.description import ClusterDescription
from quorate.cluster.inspection.errors import AlreadyExistsError
from quorate.cluster.inspection.mysql import admin_login
from quorate.cluster.messages import MemberStatus
from quorate.cluster.services.database import CLOCK_SHIFT
from quorate.common.address import join_host_port, split_host_port
from quorate.errors import UsageError
from quorate.explore.application.apps import HOST
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.web_client import relocate
from quorate.explore.data import DataEntry
from quorate.explore.footprints import Catalog
from quorate.explore.scenario import SERVICES, SQL_SERVICES, Scenario
from quorate.explore.stores import messages
from quorate.explore.stores.consul import ConsulStore
from quorate.explore.stores.kafka import KafkaStore
from quorate.explore.stores.messages import MessageStore
from quorate.explore.stores.redis import RedisStore
from quorate.explore.stores.store import Store
from quorate.explore.stores.store_set import PlacedStore, StoreSet
from quorate.explore.stores.zookeeper import ZooKeeperStore
from quorate.faults.http_recorder import HttpRecorder, HttpResponse
from quorate.faults.proxy import Proxy
from quorate.runtime.net.container import allocate_addresses
from quorate.runtime.process import host_names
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
_NO_SOCKET: Final = "/dev/null/use-127.0.0.1-in-place-of-localhost"
"""An invalid socket path, whose name tells the user what to change when it appears in an error message.

Without it, MySQL's C library would connect to the socket of the user's own server for the host ``localhost``.
"""


class Destination(NamedTuple):
    """A server's port. ``protocol`` names the service, or is empty for a port without data, such as an admin page."""

    protocol: str
    address: str


class LocalServers:
    """The servers of one runner, which the constructor starts. Call ``connect`` first, and always call ``close``."""

    def __init__(self, description: ClusterDescription, fake_port: int) -> None:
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
        self.pids: list[int] = []
        self.ports: dict[str, int] = {}
        """The ports of ``$WEB``, ``$HTTP_URL`` and similar variables, by the variable's name."""
        self.clock_shift = 0
        """The seconds by which the clocks of the apps and of the SQL servers are ahead."""
        self._supervisor = SupervisorProcess(description)
        self.shared: dict[str, Destination] = {}
        """Maps each address in the application's own settings to its server. The search listens on these addresses."""
        self.host_names: dict[str, str] = {}
        """The IP address in ``shared`` for each name of a container."""
        self._stores = StoreSet()
        self._stores.servers.append(PlacedStore("messages", self.messages))

    async def connect(self, scenario: Scenario) -> None:
        """Wait for the servers, and create the topics."""
        for route in scenario.routes:
            self._recorder.respond(route.method, route.path, HttpResponse(route.status, route.body.encode()))
        self.http = await self._recorder.start()
        await asyncio.to_thread(self._prepare, scenario.topics)

    def _prepare(self, topics: Mapping[str, int]) -> None:
        with closing(self._supervisor.connect()) as services:
            for name, partitions in topics.items():
                with suppress(AlreadyExistsError):
                    services.get(KafkaService).create_topic(name, partitions)
            for service in services.all():
                if service.name in SERVICES:
                    self.addresses[service.name] = list(service.addresses)
                    self.pids += [member.pid for member in service if member.pid]
            self.variables = cluster_variables(services, SERVICES)
            if "mysql" in self.addresses:
                self.variables["MYSQL_UNIX_PORT"] = _NO_SOCKET
            for service in services.all():
                if service.name in SERVICES:
                    self._add_stores(services, service)
            members = services.control.members()
        for member in members:
            self._share(member, member.published)
        self._add_names([member for member in members if member.named])
        for line in unresolved_names([member for member in members if member.service in SERVICES], self.host_names):
            log.warning(line)

    def _share(self, member: MemberStatus, routes: Mapping[str, str]) -> None:
        for shared, address in routes.items():
            has_data = address == member.address or member.service == "kafka"
            self.shared[shared] = Destination(member.service if has_data else "", address)

    def _add_names(self, members: Collection[MemberStatus]) -> None:
        """Make each container's host names resolve to a new address on which the search listens."""
        if not members or not host_names.is_supported():
            return
        hosts = {split_host_port(named)[0] for member in members for named in member.named}
        aliases = dict(zip(hosts, allocate_addresses(len(hosts), self._supervisor.data_dir), strict=True))
        for member in members:
            for named, address in member.named.items():
                host, port = split_host_port(named)
                self._share(member, {join_host_port(aliases[host], port): address})
                self.host_names |= dict.fromkeys(member.names, aliases[host])

    def _add_stores(self, services: ServiceSet, service: Service) -> None:
        """Add a store for each server that has data of its own. Raises UsageError if one cannot be compared."""
        is_sql, is_upstream = service.name in SQL_SERVICES, service.name in services.upstream
        members = services.control.members(service.name)
        leaders = [member for member in members if member.role in service.leader_roles] or members[:1]
        if len(leaders) > 1 and not (is_sql or service.name == "redis"):
            raise UsageError(
                f"{' and '.join(member.container for member in leaders)} are in different clusters of {service.name},"
                " but the search can compare only one; leave the others out with --compose-skip"
            )
        for member in leaders:
            peers = SQL_SERVICES if is_sql else (service.name,)
            is_first = not any(each.service in peers for each in self._stores.servers)
            prefix = "" if is_first else (member.container or service.name) + ("." if is_sql else "/")
            login = services.credentials.get(member.address, {})
            if service.name == "mysql":
                if is_upstream and not login["database"]:
                    raise UsageError("--upstream mysql: MYSQL_DATABASE is not set, expected the database to compare")
                login = admin_login(login) | {"database": login["database"]}
            url = server_url(service.name, member.address, login) if service.name in SCHEMES else ""
            store = self._store(service.name, url, is_upstream=is_upstream)
            self._stores.servers.append(PlacedStore(service.name, store, prefix, is_upstream))

    def _store(self, service: str, url: str, *, is_upstream: bool) -> Store:
        match service:
            case "postgres":
                from quorate.explore.stores.postgres import PostgresStore  # Its driver is an optional dependency.

                return PostgresStore(url)
            case "mysql":
                from quorate.explore.stores.mysql import MySqlStore  # Its driver is an optional dependency.

                return MySqlStore(url, only_named=is_upstream)
            case "redis":
                return RedisStore(url)
            case "kafka":
                self.kafka = KafkaStore(self.variables)
                return self.kafka
            case "zookeeper":
                return ZooKeeperStore(self.variables)
            case _:
                return ConsulStore(self.variables)

    def variables_through(self, proxy: Proxy) -> dict[str, str]:
        """Open a port of ``proxy`` for each server, and return the variables that lead to these ports."""
        routes = {}
        for service, addresses in self.addresses.items():
            for address in addresses:
                routes[address] = join_host_port(*proxy.listen(service, [split_host_port(address)]))
        return rerouted(self.variables, routes)

    async def save(self) -> Snapshot:
        return Snapshot(await self._stores.save(), self.ports)

    def relocated(self, snapshot: Snapshot) -> Snapshot:
        """Return the snapshot with this runner's ports in its SQL rows. Redis dumps cannot be edited in this way."""
        ports = {port: self.ports.get(variable, port) for variable, port in snapshot.ports.items()}
        databases = {
            store: {name: relocate(content, ports) for name, content in tables.items()}
            for store, tables in snapshot.stores.items()
            if store.startswith(SQL_SERVICES)
        }
        return Snapshot({**snapshot.stores, **databases}, self.ports)

    async def catalog(self) -> Catalog:
        return await self._stores.catalog()

    async def restore(self, snapshot: Snapshot, spared_tables: Collection[str]) -> None:
        """Restore a snapshot, and forget earlier messages. Raises StoreBusyError if the application holds a lock."""
        await self._shift_clock(0)
        await self._stores.restore(snapshot.stores, spared_tables)
        await self.mark()

    async def mark(self) -> None:
        """Make ``read`` ignore all messages that have been sent so far."""
        for each in self._stores.servers:
            await each.store.mark()
        await self.forget_messages()

    @property
    def _own(self) -> list[PlacedStore]:
        return [each for each in self._stores.servers if not each.is_upstream]

    @property
    def upstream_databases(self) -> list[PlacedStore]:
        """The user's own SQL servers. Only one database of each is compared."""
        return [each for each in self._stores.servers if each.is_upstream and each.service in SQL_SERVICES]

    async def forget_messages(self) -> None:
        """Make ``read`` ignore the HTTP calls, mails and Redis publications that have been sent so far."""
        self._recorder.calls.clear()
        await self.messages.mark()

    async def pass_time(self, seconds: int) -> None:
        """Let time pass while the apps are stopped: keys and sessions expire, and SQL's ``now()`` advances."""
        for each in self._own:
            await each.store.age(seconds)
        await asyncio.to_thread(self._advance, seconds, "zookeeper", "consul")
        await self._shift_clock(self.clock_shift + seconds)

    def _advance(self, seconds: float, *names: str) -> None:
        with closing(ServiceSet(self._supervisor.data_dir)) as services:
            for service in services.all():
                if service.name in names and service.name not in services.upstream:
                    service.advance(seconds)

    async def _shift_clock(self, seconds: int) -> None:
        previous, self.clock_shift = self.clock_shift, seconds
        databases = [each for each in self._own if each.service in SQL_SERVICES]
        if seconds != previous and databases:
            for each in databases:
                await each.store.close()
            await asyncio.to_thread(self._restart, {each.service for each in databases})

    def _restart(self, names: Collection[str]) -> None:
        with closing(ServiceSet(self._supervisor.data_dir)) as services:
            for member in [member for service in services.all() if service.name in names for member in service]:
                file = Path(member.log).with_name(CLOCK_SHIFT)
                if self.clock_shift:
                    file.write_text(str(self.clock_shift))
                else:
                    file.unlink()
                member.stop()
                member.start()
            self.pids = [member.pid for service in services.all() for member in service if member.pid]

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

    async def read(self) -> list[DataEntry]:
        """Return all data."""
        for call in self._recorder.calls:
            if call.write:
                self.messages.add(messages.call(call.method, call.path, call.idempotency_key, call.body))
        self._recorder.calls.clear()
        return await self._stores.read()

    async def close(self) -> None:
        self._recorder.close()
        try:
            for each in self._stores.servers:
                await each.store.close()
        finally:
            await asyncio.to_thread(self._supervisor.close)
