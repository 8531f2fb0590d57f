"""The temporary cluster of one job: its data, and the variables that lead to it."""

import asyncio
import re
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final
from urllib.parse import quote

from quorate.cluster.description import ClusterDescription
from quorate.common.address import join_host_port, split_host_port
from quorate.explore.data import DataEntry
from quorate.explore.processes import HOST
from quorate.explore.scenario import SERVICES, Scenario
from quorate.explore.stores.consul import ConsulStore
from quorate.explore.stores.kafka import KafkaStore
from quorate.explore.stores.messages import MessageStore
from quorate.explore.stores.redis import RedisStore
from quorate.explore.stores.store import Store
from quorate.explore.stores.zookeeper import ZooKeeperStore
from quorate.faults.http_recorder import HttpRecorder, HttpResponse
from quorate.faults.proxy import Proxy
from quorate.inspection.errors import AlreadyExistsError
from quorate.testing.kafka import KafkaService
from quorate.testing.parts import ServiceSet
from quorate.testing.supervisor_process import SupervisorProcess

_ADDRESS: Final = re.compile(r"[\w.-]+:\d+\b")
_LOCAL_PORT: Final = re.compile(r"(?<=127\.0\.0\.1:)\d+")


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
        self._supervisor = SupervisorProcess(description)
        self._own: list[Store] = [self.messages]
        self._upstream: list[Store] = []
        """The stores of the user's servers, which are only read."""

    async def connect(self, scenario: Scenario) -> None:
        """Wait for the servers, and create the topics."""
        for route in scenario.routes:
            self._recorder.respond(route.method, route.path, HttpResponse(route.status, route.body.encode()))
        self.http = await self._recorder.start()
        upstream = await asyncio.to_thread(self._prepare, scenario.topics)
        for service in self.addresses:
            (self._upstream if service in upstream else self._own).append(self._store(service))

    def _prepare(self, topics: Mapping[str, int]) -> list[str]:
        with closing(self._supervisor.connect()) as parts:
            for name, partitions in topics.items():
                with suppress(AlreadyExistsError):
                    parts.get(KafkaService).create_topic(name, partitions)
            for service in parts.all():
                if service.name in SERVICES:
                    self.variables |= service.env()
                    self.addresses[service.name] = list(service.addresses)
                    self.pids += [member.pid for member in service if member.pid]
            if "redis" in self.addresses:
                password = self.variables.get("REDIS_PASSWORD")
                login = f"default:{quote(password, safe='')}@" if password else ""
                self.variables["REDIS_URL"] = f"redis://{login}{self.addresses['redis'][0]}"
            return list(parts.upstream)

    def _store(self, service: str) -> Store:
        match service:
            case "postgres":
                from quorate.explore.stores.postgres import PostgresStore  # It needs the extra.

                return PostgresStore(self.variables["DATABASE_URL"])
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

    async def save_seed(self) -> None:
        for store in self._own:
            await store.save_seed()

    async def restore(self, is_spared: Callable[[DataEntry], bool]) -> None:
        """Put the seed back. Raises StoreBusyError if the application holds a lock."""
        for store in self._own:
            store.spare(is_spared)
            await store.restore()
        for store in self._upstream:
            await store.mark()
        await self.forget_messages()

    async def forget_messages(self) -> None:
        """Leave the earlier HTTP calls and publications out of the data."""
        self._recorder.calls.clear()
        await self.messages.mark()

    async def age(self, seconds: float) -> None:
        """Let the keys and the sessions expire that would not survive this time without the apps."""
        for store in self._own:
            await store.age(seconds)
        await asyncio.to_thread(self._expire_sessions, seconds)

    def _expire_sessions(self, seconds: float) -> None:
        with closing(ServiceSet(self._supervisor.data_dir)) as parts:
            for service in parts.all():
                if service.name in ("zookeeper", "consul") and service.name not in parts.upstream:
                    service.advance(seconds)

    async def read(self) -> list[DataEntry]:
        """Return all data, without the local ports in it, which differ between jobs."""
        for call in self._recorder.calls:
            if call.write:
                self.messages.add_call(call.method, call.path, call.idempotency_key, call.body)
        self._recorder.calls.clear()
        entries = []
        for store in self._own + self._upstream:
            for entry in await store.read():
                fields = {name: _LOCAL_PORT.sub("<port>", value) for name, value in entry.fields.items()}
                entries.append(replace(entry, fields=fields))
        return entries

    async def close(self) -> None:
        self._recorder.close()
        try:
            for store in self._own + self._upstream:
                await store.close()
        finally:
            await asyncio.to_thread(self._supervisor.close)
