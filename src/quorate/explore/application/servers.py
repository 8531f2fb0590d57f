"""The temporary cluster of one job: its data, and the variables that lead to it."""

import asyncio
import re
from collections.abc import Collection, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote

from quorate.cluster.description import ClusterDescription
from quorate.cluster.services.postgres import CLOCK_SHIFT
from quorate.common.address import join_host_port, split_host_port
from quorate.explore.application.apps import HOST
from quorate.explore.application.sessions import ClientSessions
from quorate.explore.application.web_client import relocate
from quorate.explore.data import DataEntry
from quorate.explore.footprints import Catalog
from quorate.explore.scenario import SERVICES, Scenario
from quorate.explore.stores import messages
from quorate.explore.stores.consul import ConsulStore
from quorate.explore.stores.kafka import KafkaStore
from quorate.explore.stores.messages import MessageStore
from quorate.explore.stores.redis import RedisStore
from quorate.explore.stores.store import Contents, Store
from quorate.explore.stores.zookeeper import ZooKeeperStore
from quorate.faults.http_recorder import HttpRecorder, HttpResponse
from quorate.faults.proxy import Proxy
from quorate.inspection.errors import AlreadyExistsError
from quorate.testing.kafka import KafkaService
from quorate.testing.parts import ServiceSet
from quorate.testing.postgres import PostgresService
from quorate.testing.supervisor_process import SupervisorProcess
from quorate.testing.zookeeper import ZooKeeperService
from quorate.zookeeper.client.session import UnsentError

if TYPE_CHECKING:
    from quorate.explore.stores.postgres import PostgresStore

_ADDRESS: Final = re.compile(r"[\w.-]+:\d+\b")
_LOCK_DELAY: Final = 15.0
"""The seconds for which Consul, by default, refuses the lock of an expired session to all others."""


class Snapshot(NamedTuple):
    """The data of all stores at one moment. Any job can restore it."""

    stores: Mapping[str, Contents]
    ports: Mapping[str, int]
    """The ports of ``$WEB`` and similar variables in the job that has saved it. The data may contain them."""


class Servers:
    """A cluster that starts at once. Call ``connect`` before anything else, and ``close`` in any case."""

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
        """The ports that commands know, by their variables."""
        self.clock_shift = 0
        """The seconds by which the clocks of the apps and of PostgreSQL are ahead."""
        self._supervisor = SupervisorProcess(description)
        self._postgres: PostgresStore | None = None
        self._own: dict[str, Store] = {"messages": self.messages}
        self._has_advanced_sequences = False
        self._upstream: list[Store] = []
        """The stores of the user's servers, which are only read."""

    async def connect(self, scenario: Scenario) -> None:
        """Wait for the servers, and create the topics."""
        for route in scenario.routes:
            self._recorder.respond(route.method, route.path, HttpResponse(route.status, route.body.encode()))
        self.http = await self._recorder.start()
        upstream = await asyncio.to_thread(self._prepare, scenario.topics)
        for service in self.addresses:
            if service in upstream:
                self._upstream.append(self._store(service))
            else:
                self._own[service] = self._store(service)

    def _prepare(self, topics: Mapping[str, int]) -> list[str]:
        with closing(self._supervisor.connect()) as services:
            for name, partitions in topics.items():
                with suppress(AlreadyExistsError):
                    services.get(KafkaService).create_topic(name, partitions)
            for service in services.all():
                if service.name in SERVICES:
                    self.variables |= service.env()
                    self.addresses[service.name] = list(service.addresses)
                    self.pids += [member.pid for member in service if member.pid]
            if "redis" in self.addresses:
                password = self.variables.get("REDIS_PASSWORD")
                login = f"default:{quote(password, safe='')}@" if password else ""
                self.variables["REDIS_URL"] = f"redis://{login}{self.addresses['redis'][0]}"
            return list(services.upstream)

    def _store(self, service: str) -> Store:
        match service:
            case "postgres":
                from quorate.explore.stores.postgres import PostgresStore  # It needs the extra.

                self._postgres = PostgresStore(self.variables["DATABASE_URL"])
                return self._postgres
            case "redis":
                return RedisStore(self.variables["REDIS_URL"])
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
        variables = {}
        for name, value in self.variables.items():
            variables[name] = _ADDRESS.sub(lambda found: routes.get(found[0], found[0]), value)
        if "postgres" in self.addresses:
            variables["PGHOST"], _, variables["PGPORT"] = routes[self.addresses["postgres"][0]].rpartition(":")
        return variables

    async def save(self) -> Snapshot:
        return Snapshot({service: await store.save() for service, store in self._own.items()}, self.ports)

    def relocated(self, snapshot: Snapshot) -> Snapshot:
        """Return a snapshot whose rows have this job's ports. A dump of Redis cannot be edited."""
        ports = {port: self.ports.get(variable, port) for variable, port in snapshot.ports.items()}
        tables = {name: relocate(content, ports) for name, content in snapshot.stores.get("postgres", {}).items()}
        return Snapshot({**snapshot.stores, "postgres": tables}, self.ports)

    async def catalog(self) -> Catalog:
        return await self._postgres.catalog() if self._postgres else Catalog()

    async def restore(self, snapshot: Snapshot, spared_tables: Collection[str]) -> None:
        """Put saved data back, and ``mark``. Raises StoreBusyError if the application holds a lock."""
        await self._shift_clock(0)
        if self._postgres and "postgres" in self._own:
            self._postgres.spared_tables = spared_tables
            if not self._has_advanced_sequences:
                await self._postgres.advance_sequences()
                self._has_advanced_sequences = True
        for service, store in self._own.items():
            await store.restore(snapshot.stores.get(service, {}))
        await self.mark()

    async def mark(self) -> None:
        """Leave all earlier messages out of the data."""
        for store in self._stores:
            await store.mark()
        await self.forget_messages()

    @property
    def _stores(self) -> list[Store]:
        return [*self._own.values(), *self._upstream]

    async def forget_messages(self) -> None:
        """Leave the earlier HTTP calls and publications out of the data."""
        self._recorder.calls.clear()
        await self.messages.mark()

    async def pass_time(self, seconds: int) -> None:
        """Let time pass while the apps are stopped: keys and sessions expire, and SQL's ``now()`` advances."""
        for store in self._own.values():
            await store.age(seconds)
        await asyncio.to_thread(self._advance, seconds, "zookeeper", "consul")
        await self._shift_clock(self.clock_shift + seconds)

    def _advance(self, seconds: float, *names: str) -> None:
        with closing(ServiceSet(self._supervisor.data_dir)) as services:
            for service in services.all():
                if service.name in names and service.name not in services.upstream:
                    service.advance(seconds)

    async def _shift_clock(self, seconds: int) -> None:
        previous, self.clock_shift = self.clock_shift, seconds
        if seconds != previous and "postgres" in self._own:
            assert self._postgres is not None
            await self._postgres.close()
            await asyncio.to_thread(self._restart_postgres)

    def _restart_postgres(self) -> None:
        with closing(ServiceSet(self._supervisor.data_dir)) as services:
            for member in services.get(PostgresService):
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

    def _expire_in_zookeeper(self, session: tuple[int, bytes]) -> None:
        # The session may have ended already, and then it cannot be taken over.
        with closing(ServiceSet(self._supervisor.data_dir)) as services, suppress(UnsentError):
            services.get(ZooKeeperService).expire(session)

    async def read(self) -> list[DataEntry]:
        """Return all data."""
        for call in self._recorder.calls:
            if call.write:
                self.messages.add(messages.call(call.method, call.path, call.idempotency_key, call.body))
        self._recorder.calls.clear()
        return [entry for store in self._stores for entry in await store.read()]

    async def close(self) -> None:
        self._recorder.close()
        try:
            for store in self._stores:
                await store.close()
        finally:
            await asyncio.to_thread(self._supervisor.close)
