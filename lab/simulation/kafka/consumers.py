"""The consumer workload: consumers fetch from the leader or any replica, commit offsets, and restart from them.

The final readers serve the checker: each reads one whole partition from one replica at the end of the run.
"""

from collections.abc import Callable
from typing import Any

from lab.checkers.history import History
from lab.simulation.kafka.client import KafkaClient
from lab.simulation.kafka.world import TOPIC
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import batches, check_crc, records

_BACKOFF = 50 * MILLISECOND
_LIMIT = 1 << 20
Records = list[tuple[int, str]]


class PartitionFetcher:
    """Fetches one partition, starting at ``position``."""

    def __init__(self, client: KafkaClient, partition: int) -> None:
        self.partition = partition
        self.position = 0
        self._client = client

    def fetch(self, broker: int, callback: Callable[[Records | None], None]) -> None:
        """Fetch from ``broker``, or from the leader if it is -1. ``callback`` gets None if the fetch fails."""
        client = self._client
        leader, epoch = client.leaders.get(self.partition, (-1, -1))
        if broker < 0 and leader < 0:
            client.refresh()
            client.later(_BACKOFF, lambda: callback(None))
            return
        row = {
            "partition": self.partition,
            "fetch_offset": self.position,
            "current_leader_epoch": epoch if broker < 0 else -1,
            "partition_max_bytes": client.stream.choice((1, 1000, 100_000)),
        }
        request: Message = {"max_wait_ms": 200, "min_bytes": 1, "topics": [{"topic": TOPIC, "partitions": [row]}]}
        client.send(
            leader if broker < 0 else broker,
            Api.FETCH,
            12,
            request,
            lambda response: self._on_response(response, callback),
        )

    def _on_response(self, response: Message | None, callback: Callable[[Records | None], None]) -> None:
        client = self._client
        row: dict[str, Any] | None = None if response is None else response["responses"][0]["partitions"][0]
        if row is None or row["error_code"]:
            if row is not None and row["error_code"] == ErrorCode.OFFSET_OUT_OF_RANGE:
                client.world.probe("a replica has not got that far")
            client.refresh()
            client.later(_BACKOFF, lambda: callback(None))
            return
        found: Records = []
        data = row["records"] or b""
        for at, batch in batches(data):
            check_crc(data, at, batch)
            if batch.last_offset >= row["high_watermark"]:
                client.world.report_violation(
                    f"commitment: partition {self.partition} returns offset {batch.last_offset} to a consumer, but "
                    f"the high watermark is {row['high_watermark']}"
                )
            for record in records(data, at, batch, _LIMIT):
                if record.offset >= self.position:
                    found.append((record.offset, (record.value or b"").decode()))
            self.position = max(self.position, batch.next_offset)
        callback(found)


class Consumer:
    """Reads random partitions until it is stopped. ``committed`` has the offsets that the coordinator acknowledged."""

    def __init__(self, client: KafkaClient, history: History) -> None:
        self.stopped = False
        self._client = client
        self._history = history
        self._group = f"g-{client.name}"
        self._coordinator = -1
        self._readers = [PartitionFetcher(client, number) for number in range(client.world.options["partitions"])]
        self.committed: dict[int, int] = {}
        self._begin(dict.fromkeys(range(len(self._readers)), 0))

    def _begin(self, positions: dict[int, int]) -> None:
        for reader in self._readers:
            reader.position = max(positions.get(reader.partition, 0), 0)
        value = {f"{TOPIC}-{reader.partition}": reader.position for reader in self._readers}
        self._history.end(self._history.invoke(self._client.name, "assign", None, value), "ok")
        self._next()

    def _next(self) -> None:
        if self.stopped:
            return
        client, stream = self._client, self._client.stream
        if stream.chance(0.1):
            self._commit()
        elif stream.chance(0.05):
            self._restart()
        else:
            reader = stream.choice(self._readers)
            broker = stream.choice(client.world.nodes) if stream.chance(0.2) else -1
            reader.fetch(broker, lambda found: self._read(reader, found))

    def _read(self, reader: PartitionFetcher, found: Records | None) -> None:
        if found:
            operation = self._history.invoke(self._client.name, "poll")
            self._history.end(operation, "ok", {f"{TOPIC}-{reader.partition}": found})
        self._next()

    # ---- committed offsets

    def _send_to_coordinator(
        self, api: Api, version: int, message: Message, callback: Callable[[Message | None], None]
    ) -> None:
        """Send a request to the group coordinator, and find the coordinator first if necessary."""
        client = self._client

        def found(response: Message | None) -> None:
            row = None if response is None else response["coordinators"][0]
            if row is None or row["error_code"]:
                client.later(_BACKOFF, lambda: callback(None))
            else:
                self._coordinator = row["node_id"]
                client.send(self._coordinator, api, version, message, callback)

        if self._coordinator >= 0:
            client.send(self._coordinator, api, version, message, callback)
        else:
            client.send(-1, Api.FIND_COORDINATOR, 4, {"key_type": 0, "coordinator_keys": [self._group]}, found)

    def _commit(self) -> None:
        positions = {reader.partition: reader.position for reader in self._readers}
        rows = [{"partition_index": number, "committed_offset": offset} for number, offset in positions.items()]
        request = {"group_id": self._group, "topics": [{"name": TOPIC, "partitions": rows}]}

        def callback(response: Message | None) -> None:
            if response is not None and not any(row["error_code"] for row in response["topics"][0]["partitions"]):
                self.committed = positions
                self._client.world.probe("offsets are committed")
            else:
                self._coordinator = -1
            self._next()

        self._send_to_coordinator(Api.OFFSET_COMMIT, 8, request, callback)

    def _restart(self) -> None:
        """Restart from the committed offsets, and check that none of them was lost."""
        topic = {"name": TOPIC, "partition_indexes": list(range(len(self._readers)))}
        request = {"groups": [{"group_id": self._group, "topics": [topic]}], "require_stable": True}

        def callback(response: Message | None) -> None:
            group = None if response is None else response["groups"][0]
            found: dict[int, int] = {}
            if group is not None and not group["error_code"]:
                found = {row["partition_index"]: row["committed_offset"] for row in group["topics"][0]["partitions"]}
            late = [number for number, offset in self.committed.items() if found and found[number] < offset]
            if not found or (late and self._coordinator != self._client.world.coordinator(self._group)):
                # A deposed coordinator that does not know it yet may return stale offsets, as in Apache Kafka.
                self._coordinator = -1
                self._next()
                return
            for number, offset in self.committed.items():
                if found[number] < offset:
                    self._client.world.report_violation(
                        f"committed offsets: {self._group} committed {offset} of partition {number}, but fetches "
                        f"{found[number]}"
                    )
            self._client.world.probe("a consumer goes on from its committed offsets")
            self._begin(found)

        self._send_to_coordinator(Api.OFFSET_FETCH, 8, request, callback)


class FinalReader:
    """Reads a partition from one replica, up to the end offset that the leader reports. It then sets ``done``."""

    def __init__(self, client: KafkaClient, history: History, partition: int, broker: int) -> None:
        self.done = False
        self._client = client
        self._history = history
        self._broker = broker
        self._reader = PartitionFetcher(client, partition)
        self._found: Records = []
        self._end = -1
        name = f"{TOPIC}-{partition}"
        history.end(history.invoke(client.name, "assign", None, {name: 0}), "ok")
        self._poll = history.invoke(client.name, "poll", None, "end")
        self._name = name
        self._request_end_offset()

    def _request_end_offset(self) -> None:
        client, partition = self._client, self._reader.partition
        client.refresh()
        leader, epoch = client.leaders.get(partition, (-1, -1))
        if leader < 0:
            client.later(_BACKOFF, self._request_end_offset)
            return
        row = {"partition_index": partition, "current_leader_epoch": epoch, "timestamp": -1}
        request: Message = {"replica_id": -1, "topics": [{"name": TOPIC, "partitions": [row]}]}

        def callback(response: Message | None) -> None:
            found = None if response is None else response["topics"][0]["partitions"][0]
            if found is None or found["error_code"]:
                client.later(_BACKOFF, self._request_end_offset)
            else:
                self._end = found["offset"]
                self._read([])

        client.send(leader, Api.LIST_OFFSETS, 7, request, callback)

    def _read(self, found: Records | None) -> None:
        self._found += found or []
        if self._reader.position < self._end:
            self._reader.fetch(self._broker, self._read)
            return
        self.done = True
        self._history.end(self._poll, "ok", {self._name: self._found})

    def __str__(self) -> str:
        return f"partition {self._reader.partition} at broker {self._broker}: {self._reader.position} of {self._end}"
