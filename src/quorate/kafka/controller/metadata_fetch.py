"""Fetch and FetchSnapshot on the controller listener, by which broker-only nodes get the metadata.

Both are Kafka's requests, for partition 0 of ``__cluster_metadata``. Any controller serves them from the entries that
it has applied, which are committed.

The payload has Quorate's own format. For Fetch it is log entries, each preceded by the offset of its first record (i64)
and its length (u32). For FetchSnapshot it is a part of a snapshot (``kafka.metadata.snapshot``).
"""

from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from struct import Struct

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.errors import RemoteProtocolError
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.metadata.snapshot import snapshot
from quorate.kafka.network.request import Handler, Request, RequestChannel
from quorate.kafka.protocol import Api, ErrorCode, Message, decode_request

TOPIC = "__cluster_metadata"
TOPIC_ID = bytes(15) + b"\x01"
ENTRY = Struct(">qI")
KEPT_BYTES = 4 << 20
"""The bytes of recent entries to keep. A node that is further behind gets a snapshot."""
PART_BYTES = 1 << 20
"""The maximum bytes of a snapshot or of entries in one response. The first entry may exceed it."""
KRAFT_SNAPSHOT = -1
"""The snapshot end offset that requests Apache Kafka's metadata on this controller (``quorum.initial_state``)."""
_WAIT_MAX_MS = 5_000
_NOT_REPORTED = -2


class _DelayedFetch:
    __slots__ = ("offset", "request", "timer")

    def __init__(self, request: Request, offset: int) -> None:
        self.request = request
        self.offset = offset
        self.timer: Timer | None = None


class MetadataFetchApis:
    """The handlers of Fetch and FetchSnapshot.

    ``leader()`` returns the active controller, or -1. ``voters()`` returns the controllers' addresses by node id.
    """

    def __init__(
        self,
        env: Environment,
        image: MetadataImage,
        leader: Callable[[], int],
        voters: Callable[[], Mapping[int, tuple[str, int]]],
    ) -> None:
        self._env = env
        self._image = image
        self._leader = leader
        self._voters = voters
        self._entries: deque[tuple[int, bytes]] = deque()
        """The most recent entries, each with the offset of its first record."""
        self._bytes = 0
        self._replaced = False
        """Whether the entries follow a snapshot. An imported one can have content although it ends at offset 0."""
        self._waiting: dict[_DelayedFetch, None] = {}
        self._reported: dict[RequestChannel, int] = {}
        """The active controller that the last response on each connection named."""
        self.kraft_snapshot: tuple[int, int, bytes] = (-1, -1, b"")
        """The last epoch, the end offset and a snapshot of Kafka's log. The snapshot is empty without such a log."""
        self.kraft_epoch = 0
        """``InitialState.epoch``."""
        self._snapshot: tuple[int, bytes] = (-1, b"")
        """The end offset and the data of the cached snapshot."""

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FETCH: self._fetch, Api.FETCH_SNAPSHOT: self._fetch_snapshot}

    # ---- calls from the controller

    def applied(self, first: int, entry: bytes) -> None:
        """Keep an entry that was applied to the image. ``first`` is the offset of its first record."""
        self._entries.append((first, entry))
        self._bytes += len(entry)
        while self._bytes > KEPT_BYTES and len(self._entries) > 1:
            self._bytes -= len(self._entries.popleft()[1])

    def replaced(self) -> None:
        """Drop the kept entries, because the image was replaced by a snapshot."""
        self._entries.clear()
        self._bytes = 0
        self._replaced = True

    def leader_changed(self) -> None:
        """Complete all waiting fetches, because their responses name the active controller."""
        waiting, self._waiting = self._waiting, {}
        for fetch in waiting:
            self._end(fetch)

    def flush(self) -> None:
        """Complete the waiting fetches that have data now. Called after a batch of entries is applied."""
        waiting, self._waiting = self._waiting, {}
        for fetch in waiting:
            if fetch.offset <= self._image.offset:
                self._end(fetch)
            else:
                self._waiting[fetch] = None

    # ---- requests

    def _fetch(self, request: Request) -> None:
        message = decode_request(request.header, request.frame, request.body_offset)
        offset = -1
        for topic in message["topics"]:
            if topic["topic_id"] == TOPIC_ID or topic["topic"] == TOPIC:
                offset = max((row["fetch_offset"] for row in topic["partitions"]), default=-1)
        if offset < 0:
            raise RemoteProtocolError(f"Fetch: a controller serves only partition 0 of {TOPIC}")
        connection = request.connection
        if connection not in self._reported:
            self._reported[connection] = _NOT_REPORTED
            connection.close_callbacks[partial(self._closed, connection)] = None
        if offset <= self._image.offset or self._reported[connection] != self._leader():
            self._respond(request, offset)
            return
        waiting = _DelayedFetch(request, offset)
        wait = min(max(message["max_wait_ms"], 0), _WAIT_MAX_MS) * MILLISECOND
        waiting.timer = self._env.call_at(self._env.now() + wait, lambda: self._expire(waiting))
        self._waiting[waiting] = None

    def _closed(self, connection: RequestChannel) -> None:
        del self._reported[connection]

    def _expire(self, waiting: _DelayedFetch) -> None:
        if waiting in self._waiting:
            del self._waiting[waiting]
            self._end(waiting)

    def _end(self, waiting: _DelayedFetch) -> None:
        if waiting.timer is not None:
            waiting.timer.cancel()
        self._respond(waiting.request, waiting.offset)

    def _respond(self, request: Request, offset: int) -> None:
        image = self._image
        if request.connection in self._reported:
            self._reported[request.connection] = self._leader()
        partition: Message = {
            "partition_index": 0,
            "error_code": ErrorCode.NONE,
            "high_watermark": image.offset + 1,
            "current_leader": {"leader_id": self._leader(), "leader_epoch": 0},
            "records": b"",
        }
        if offset <= image.offset:
            if self._entries and self._entries[0][0] <= offset and (offset or not self._replaced):
                partition["records"] = self._entries_from(offset)
            else:
                partition["snapshot_id"] = {"end_offset": image.offset + 1, "epoch": 0}
        request.respond(
            {
                "responses": [{"topic": TOPIC, "topic_id": TOPIC_ID, "partitions": [partition]}],
                "node_endpoints": [
                    {"node_id": node, "host": host, "port": port} for node, (host, port) in self._voters().items()
                ],
            }
        )

    def _entries_from(self, offset: int) -> bytes:
        """Return the encoded entries from ``offset`` on, which must be the start of an entry."""
        found: list[bytes] = []
        size = 0
        for first, entry in self._entries:
            if first >= offset:
                if found and size + len(entry) > PART_BYTES:
                    break
                found += (ENTRY.pack(first, len(entry)), entry)
                size += len(entry)
        return b"".join(found)

    def _fetch_snapshot(self, request: Request) -> None:
        try:
            partition_row = request.message["topics"][0]["partitions"][0]
        except IndexError:
            raise RemoteProtocolError("FetchSnapshot: the request has no partition, expected one") from None
        end, position = partition_row["snapshot_id"]["end_offset"], partition_row["position"]
        if end == KRAFT_SNAPSHOT:
            epoch, end, data = self.kraft_snapshot
            self._respond_with_snapshot(request, epoch, end, data, position, self.kraft_epoch)
            return
        if position == 0 and self._snapshot[0] != end:
            # A newer snapshot than requested is fine. The node does not fetch its extra records again.
            self._snapshot = (self._image.offset + 1, b"".join(snapshot(self._image)))
        cached_end, data = self._snapshot
        if position and cached_end != end:
            position = len(data)
        self._respond_with_snapshot(request, 0, cached_end, data, position)

    def _respond_with_snapshot(
        self, request: Request, epoch: int, end: int, data: bytes, position: int, quorum_epoch: int = 0
    ) -> None:
        partition: Message = {"index": 0, "snapshot_id": {"end_offset": end, "epoch": epoch}}
        if quorum_epoch:
            partition["current_leader"] = {"leader_id": -1, "leader_epoch": quorum_epoch}
        if 0 <= position < len(data):
            partition.update(
                error_code=ErrorCode.NONE,
                size=len(data),
                position=position,
                unaligned_records=data[position : position + PART_BYTES],
            )
        else:
            partition["error_code"] = ErrorCode.SNAPSHOT_NOT_FOUND
        request.respond({"error_code": ErrorCode.NONE, "topics": [{"name": TOPIC, "partitions": [partition]}]})

    def close(self) -> None:
        for waiting in self._waiting:
            if waiting.timer is not None:
                waiting.timer.cancel()
        self._waiting.clear()
