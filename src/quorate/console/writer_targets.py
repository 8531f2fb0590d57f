"""The places to which the test client ``writer.Writer`` writes: a topic, a znode, a prefix of keys, or a Redis set."""

import time
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from typing import ClassVar, Final

from quorate.clients.kv.records import delete_prefix
from quorate.cluster.inspection.errors import UnreachableError
from quorate.cluster.inspection.kafka import KafkaClient
from quorate.cluster.inspection.kafka.connections import check
from quorate.cluster.inspection.kafka.topics import leader_address
from quorate.cluster.services.sentinel import MASTER
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.console.language import _, translatable
from quorate.console.sources import Sources, require
from quorate.servers.kafka.protocol import Api, batches
from quorate.servers.sentinel.protocol import resp

PREFIX: Final = "quorate-writer-"
_REPLICATION_TIMEOUT: Final = 1 * SECOND
"""The time that a server may wait for its replicas. It is below the timeouts of the console's clients."""


class Target(ABC):
    """A set of values with the name ``name``. Each method raises a ``QuorateError`` if it fails or times out.

    The arguments ``writing`` and ``reading`` have separate connections, so that a read-back does not hold up the
    writes.
    """

    source: ClassVar[str]
    """The attribute of ``Sources`` that has the client."""
    modes: ClassVar[tuple[str, ...]] = ("",)
    """The ways to write, from which the user chooses ``mode``. The first is the safest."""

    def __init__(self, name: str, mode: str, writing: Sources, reading: Sources) -> None:
        self.name, self.mode, self._writing, self._reading = name, mode, writing, reading
        self.server = ""
        """The address of the server that acknowledged the last write, if the client chooses it."""
        self.read_from = ""
        """Likewise, the address of the server that answered the last read-back."""

    async def create(self) -> None:  # noqa: B027
        """Create the empty set, if the first write does not."""

    @abstractmethod
    async def write(self, value: str) -> None:
        """Add a value, and return when that is acknowledged."""

    @abstractmethod
    async def read_back(self, marker: str) -> Collection[str]:
        """Add ``marker`` on the current leader, and then return all values."""

    @abstractmethod
    async def names(self) -> Collection[str]:
        """Return the names of the sets of all writers, and possibly others."""

    @abstractmethod
    async def delete(self, name: str) -> None:
        """Delete a set."""


class KafkaTarget(Target):
    """A topic with one partition. Like a producer, each client keeps its leader until a request fails."""

    source = "kafka"
    modes = ("acks=all", "acks=1")

    def __init__(self, name: str, mode: str, writing: Sources, reading: Sources) -> None:
        super().__init__(name, mode, writing, reading)
        self._producer, self._consumer = require(writing.kafka), require(reading.kafka)
        self._leaders: dict[KafkaClient, str] = {}

    async def create(self) -> None:
        unlimited = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
        await self._producer.create_topic(self.name, 1, config=unlimited)

    async def _leader(self, client: KafkaClient) -> str:
        return leader_address(client, await client.topic(self.name, offsets=False), 0)

    async def _produce(self, client: KafkaClient, value: str, acks: int) -> str:
        """Send one record, once, and return the leader's address."""
        address = self._leaders.pop(client, "") or await self._leader(client)
        data = batches.build([batches.Record(None, value.encode(), time.time_ns() // 1_000_000)])
        rows = [{"name": self.name, "partition_data": [{"index": 0, "records": data}]}]
        message = {"acks": acks, "timeout_ms": _REPLICATION_TIMEOUT // MILLISECOND, "topic_data": rows}
        response = await client.request(address, Api.PRODUCE, message)
        check(response["responses"][0]["partition_responses"][0], f"produce to {address}")
        return address

    async def write(self, value: str) -> None:
        address = await self._produce(self._producer, value, 1 if self.mode == "acks=1" else -1)
        self.server = self._leaders[self._producer] = address

    async def read_back(self, marker: str) -> Collection[str]:
        # With acks=all, the high watermark passes the marker, so all earlier records can be read.
        address = await self._produce(self._consumer, marker, -1)
        records = await self._consumer.read(self.name, partitions=[0], committed=False, limit=None, max_bytes=None)
        found = {(record.value or b"").decode(errors="replace") for record in records}
        if marker in found:
            self.read_from = self._leaders[self._consumer] = address
        return found

    async def names(self) -> Collection[str]:
        return [topic.name for topic in await self._consumer.topics(offsets=False)]

    async def delete(self, name: str) -> None:
        await self._consumer.delete_topic(name)


class ZooKeeperTarget(Target):
    """The children of a znode."""

    source = "zookeeper"

    async def create(self) -> None:
        await require(self._writing.zookeeper).create(f"/{self.name}")

    async def write(self, value: str) -> None:
        await require(self._writing.zookeeper).create(f"/{self.name}/{value}")

    async def read_back(self, marker: str) -> Collection[str]:
        client = require(self._reading.zookeeper)
        await client.create(f"/{self.name}/{marker}")
        return set(await client.children(f"/{self.name}"))

    async def names(self) -> Collection[str]:
        return await require(self._reading.zookeeper).children("/")

    async def delete(self, name: str) -> None:
        await require(self._reading.zookeeper).delete(f"/{name}", recursive=True)


class KvTarget(Target):
    """The store's keys with a prefix."""

    source = "kv"

    async def write(self, value: str) -> None:
        await require(self._writing.kv).client.put(f"{self.name}/{value}", b"")

    async def read_back(self, marker: str) -> Collection[str]:
        client = require(self._reading.kv).client
        await client.put(f"{self.name}/{marker}", b"")
        return {item.key.partition("/")[2] for item in await client.list(f"{self.name}/", keys_only=True)}

    async def names(self) -> Collection[str]:
        items = await require(self._reading.kv).client.list(PREFIX, keys_only=True)
        return {item.key.partition("/")[0] for item in items}

    async def delete(self, name: str) -> None:
        await require(self._reading.kv).client.commit([], [delete_prefix(f"{name}/")])


class ConsulTarget(Target):
    """Consul's keys with a prefix."""

    source = "consul"

    async def write(self, value: str) -> None:
        await require(self._writing.consul).put(f"{self.name}/{value}", b"", 0, 0)

    async def read_back(self, marker: str) -> Collection[str]:
        client = require(self._reading.consul)
        await client.put(f"{self.name}/{marker}", b"", 0, 0)
        return {key.partition("/")[2] for key in await client.keys(f"{self.name}/")}

    async def names(self) -> Collection[str]:
        return {key.partition("/")[0] for key in await require(self._reading.consul).keys(PREFIX)}

    async def delete(self, name: str) -> None:
        await require(self._reading.consul).delete_prefix(f"{name}/")


class RedisTarget(Target):
    """A Redis set on the master.

    The target never switches to a master of an older epoch, because that master would lack the newer writes.
    """

    source = "sentinel"
    modes = ("WAIT", translatable("plain writes"))
    _epoch, _master, _master_name = -1, "", ""
    _failed = True

    async def _execute(self, *commands: tuple[str, ...], locate: bool = True) -> tuple[str, resp.Value]:
        """Send commands to the master on one connection. Return its address and the last reply."""
        sentinels = require(self._writing.sentinel)
        if not self._master_name:
            names = [master.name for master in await sentinels.masters()]
            self._master_name = names[0] if len(names) == 1 else MASTER
        if locate and (located := await sentinels.locate(self._master_name))[0] >= self._epoch:
            self._epoch, self._master = located
        master = self._master
        return master, (await sentinels.execute(master, *commands))[-1]

    async def _strings(self, *commands: tuple[str, ...]) -> set[str]:
        self.read_from, reply = await self._execute(*commands)
        items = reply if isinstance(reply, list) else []
        return {item.decode(errors="replace") for item in items if isinstance(item, bytes)}

    async def write(self, value: str) -> None:
        locate, self._failed = self._failed, True
        wait = [("WAIT", "1", str(_REPLICATION_TIMEOUT // MILLISECOND))] * (self.mode == "WAIT")
        master, reply = await self._execute(("SADD", self.name, value), *wait, locate=locate)
        if wait and not reply:
            raise UnreachableError(_("no replica of {master} has confirmed the write", master=master))
        self.server, self._failed = master, False

    async def read_back(self, marker: str) -> Collection[str]:
        return await self._strings(("SADD", self.name, marker), ("SMEMBERS", self.name))

    async def names(self) -> Collection[str]:
        return await self._strings(("KEYS", f"{PREFIX}*"))

    async def delete(self, name: str) -> None:
        await self._execute(("DEL", name))


TARGETS: Final[Mapping[str, type[Target]]] = {
    "kafka": KafkaTarget,
    "zookeeper": ZooKeeperTarget,
    "kv": KvTarget,
    "consul": ConsulTarget,
    "sentinel": RedisTarget,
    "redis": RedisTarget,
}
"""The target for each service of ``quorate up``."""
