"""A second Kafka broker, which joins the search's single one for the time of a real failover."""

import asyncio
import signal
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from quorate.cluster import launcher
from quorate.cluster.inspection.errors import InspectionError
from quorate.cluster.inspection.kafka import KafkaClient, Partition
from quorate.cluster.inspection.kafka.connections import RetriableError, check
from quorate.cluster.services import HOST
from quorate.common.time_units import DAY, MILLISECOND, SECOND
from quorate.explore.services.store import StoreError
from quorate.node.kafka.first_start import FirstStart
from quorate.runtime.process import pdeathsig
from quorate.servers.kafka.protocol import Api, Message

SETTINGS: Final = dict.fromkeys(("broker.session.timeout.ms", "replica.lag.time.max.ms"), str(20 * DAY // MILLISECOND))
"""The settings with which the first broker keeps the follower, however the search moves its clock."""
_FETCH_WAIT: Final = 0.02
_LEADER: Final = 1
_FOLLOWER: Final = 2
_TIMEOUT: Final = 60.0
_PROPERTIES: Final = """\
process.roles=broker
node.id={id}
listeners=PLAINTEXT://{host}:{port}
controller.listener.names=CONTROLLER
controller.quorum.voters={leader}@{host}:{controller_port}
log.dirs={folder}/data
replica.fetch.wait.max.ms={wait}
quorate.safeguards=false
"""


class KafkaFollower:
    """A broker with replicas of some topics. Call ``join`` first, and always call ``close``."""

    def __init__(self, client: KafkaClient, topics: Collection[str]) -> None:
        self._client = client
        self._topics = topics
        self._cleanup = ExitStack()
        self._process: subprocess.Popen[bytes]

    async def join(self, port: int, controller_port: int) -> None:
        """Start the broker, and wait until its replicas are in sync."""
        folder = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-follower-")))
        values = {"id": _FOLLOWER, "leader": _LEADER, "host": HOST, "wait": round(_FETCH_WAIT * SECOND / MILLISECOND)}
        settings, first_start = folder / "server.properties", folder / "first-start.json"
        settings.write_text(_PROPERTIES.format(port=port, controller_port=controller_port, folder=folder, **values))
        first_start.write_text(FirstStart((await self._client.cluster()).id or "").encode())
        self._process = subprocess.Popen(  # noqa: ASYNC220
            launcher.quorate("kafka", str(settings), "--first-start", str(first_start)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
            preexec_fn=pdeathsig.die_with_parent(signal.SIGKILL),
        )
        self._cleanup.callback(self._process.wait)
        self._cleanup.callback(self._process.kill)
        await self._until(lambda: self._has_brokers(2), "the second broker has not joined")
        await self._assign([_LEADER, _FOLLOWER])
        await self._until_all(lambda partition: len(partition.isr) == 2, "the follower is not in sync")

    async def take_over(self, produce: Callable[[], Awaitable[None]]) -> None:
        """Freeze the follower during ``produce``, and then elect it."""
        self._process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(10 * _FETCH_WAIT)  # An open fetch would still carry the records to its socket.
        await produce()
        await self._assign([_FOLLOWER, _LEADER])
        await self._ask(Api.ELECT_LEADERS, {"election_type": 0, "topic_partitions": None})
        await self._until_all(lambda partition: partition.leader == _FOLLOWER, "the follower was not elected")
        self._process.send_signal(signal.SIGCONT)
        # The old leader is gone for good, with its log.
        await self._assign([_FOLLOWER])

    async def leave(self) -> None:
        """Make the first broker the only one again."""
        self._process.send_signal(signal.SIGCONT)
        await self._assign([_LEADER])
        self.close()
        check(await self._ask(Api.UNREGISTER_BROKER, {"broker_id": _FOLLOWER}), "remove the second broker")
        await self._until(lambda: self._has_brokers(1), "the second broker is still listed")

    def close(self) -> None:
        self._cleanup.close()

    async def _assign(self, replicas: Sequence[int]) -> None:
        rows = [
            {"name": topic, "partitions": [{"partition_index": each.id, "replicas": replicas} for each in partitions]}
            for topic, partitions in (await self._partitions()).items()
        ]
        response = await self._ask(Api.ALTER_PARTITION_REASSIGNMENTS, {"topics": rows})
        for result in response, *(row for topic in response["responses"] for row in topic["partitions"]):
            check(result, "move a partition")
        await self._until_all(lambda partition: list(partition.replicas) == replicas, "a partition has not moved")

    async def _ask(self, api: Api, message: Message) -> Message:
        """Send a request to the first broker, because the follower may be frozen."""
        return await self._client.request(self._client.brokers[_LEADER], api, message)

    async def _metadata(self) -> Message:
        topics = [{"name": topic} for topic in self._topics]
        return await self._ask(Api.METADATA, {"topics": topics, "allow_auto_topic_creation": False})

    async def _partitions(self) -> Mapping[str, Sequence[Partition]]:
        return {
            topic["name"]: [
                Partition(row["partition_index"], row["leader_id"], row["replica_nodes"], row["isr_nodes"])
                for row in topic["partitions"]
            ]
            for topic in (await self._metadata())["topics"]
        }

    async def _has_brokers(self, count: int) -> bool:
        return len((await self._metadata())["brokers"]) == count

    async def _until_all(self, condition: Callable[[Partition], bool], problem: str) -> None:
        async def holds() -> bool:
            return all(all(map(condition, partitions)) for partitions in (await self._partitions()).values())

        await self._until(holds, problem)

    async def _until(self, condition: Callable[[], Awaitable[bool]], problem: str) -> None:
        async def attempt() -> None:
            if not await condition():
                raise RetriableError(problem)

        try:
            await self._client.retry(attempt, _TIMEOUT)
        except InspectionError as error:
            raise StoreError(f"cannot fail Kafka over: {error}") from None
