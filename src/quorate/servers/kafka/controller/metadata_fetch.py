"""Fetch and FetchSnapshot on the controller listener, by which broker-only nodes get the metadata.

Both are Kafka's requests, for partition 0 of ``__cluster_metadata``. Any controller serves them from the entries that
it has applied, which are committed, but only to a broker whose positions are in that history (``metadata.position``).

The payload has Quorate's own format (``metadata.update``). For Fetch, it has log entries. For FetchSnapshot, it has a
snapshot (``metadata.snapshot``), in parts.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.terms import TermHistory, up_to
from quorate.servers.kafka.metadata.image import NO_LEADER, MetadataImage
from quorate.servers.kafka.metadata.position import MetadataPosition, position_of, unpack_positions
from quorate.servers.kafka.metadata.snapshot import snapshot
from quorate.servers.kafka.metadata.update import ENTRY, MetadataUpdate
from quorate.servers.kafka.network.request import Handler, Request, RequestChannel
from quorate.servers.kafka.protocol import Api, ErrorCode, Message, decode_request
from quorate.servers.kafka.timings import METADATA_FETCH_WAIT_MAX

TOPIC = "__cluster_metadata"
TOPIC_ID = bytes(15) + b"\x01"
KEPT_BYTES = 4 << 20
"""The bytes of recent entries to keep. A node that is further behind gets a snapshot."""
PART_BYTES = 1 << 20
"""The maximum bytes of a snapshot or of entries in one response. The first entry may exceed it."""
KRAFT_SNAPSHOT = -1
"""The snapshot end offset that requests Apache Kafka's metadata on this controller (``quorum.initial_state``)."""
_CHUNKS_PER_TURN = 3
"""The number of chunks of a snapshot to encode in one turn of the event loop. Each takes about 10 ms."""
_NOT_REPORTED = -2


class _DelayedFetch:
    def __init__(self, request: Request, offset: int, positions: list[MetadataPosition]) -> None:
        self.request = request
        self.positions = positions
        self.offset = offset
        self.timer: Timer | None = None


class MetadataFetchApis:
    """The handlers of Fetch and FetchSnapshot.

    ``leader()`` returns the active controller, or -1. ``voters()`` returns the controllers' addresses by node id.
    ``history()`` returns the history of the image.
    """

    def __init__(
        self,
        env: Environment,
        image: MetadataImage,
        leader: Callable[[], int],
        voters: Callable[[], Mapping[int, tuple[str, int]]],
        history: Callable[[], TermHistory],
    ) -> None:
        self._history = history
        self._env = env
        self._image = image
        self._leader = leader
        self._voters = voters
        self._entries: deque[tuple[int, int, bytes]] = deque()
        """The most recent entries, each after the offset of its first record and its index."""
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
        self._snapshot_requests: list[Request] = []
        """The requests that wait for a newer snapshot. One is being encoded while there are any."""

    def handlers(self) -> dict[Api, Handler]:
        return {Api.FETCH: self._fetch, Api.FETCH_SNAPSHOT: self._fetch_snapshot}

    # ---- calls from the controller

    def applied(self, first: int, index: int, entry: bytes) -> None:
        """Keep an entry that was applied to the image. ``first`` is the offset of its first record."""
        self._entries.append((first, index, entry))
        self._bytes += len(entry)
        while self._bytes > KEPT_BYTES and len(self._entries) > 1:
            self._bytes -= len(self._entries.popleft()[2])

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
            if fetch.offset <= self._image.offset and self._confirms(fetch.positions):
                self._end(fetch)
            else:
                self._waiting[fetch] = None

    # ---- requests

    def _confirms(self, positions: list[MetadataPosition]) -> bool:
        history = self._history()
        return all(position.is_in(history, self._image) for position in positions)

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
        waiting = _DelayedFetch(request, offset, unpack_positions(message["metadata_positions"]))
        has_data = offset <= self._image.offset and self._confirms(waiting.positions)
        if has_data or self._reported[connection] != self._leader():
            self._end(waiting)
            return
        wait = min(max(message["max_wait_ms"], 0) * MILLISECOND, METADATA_FETCH_WAIT_MAX)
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
        self._respond(waiting.request, waiting.offset, waiting.positions)

    def _respond(self, request: Request, offset: int, positions: list[MetadataPosition]) -> None:
        image, history = self._image, self._history()
        missing = [position for position in positions if not position.is_in(history, image)]
        # This controller may be the one with the wrong history. Without a leader, the broker turns to another one.
        leader = NO_LEADER if any(position.is_contradicted_by(history) for position in missing) else self._leader()
        if request.connection in self._reported:
            self._reported[request.connection] = self._leader()
        partition: Message = {
            "partition_index": 0,
            "error_code": ErrorCode.NONE,
            "high_watermark": image.offset + 1,
            "current_leader": {"leader_id": leader, "leader_epoch": 0},
            "records": b"",
        }
        if offset <= image.offset and not missing:
            if self._entries and self._entries[0][0] <= offset and (offset or not self._replaced):
                partition["records"] = self._entries_from(offset, positions)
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

    def _entries_from(self, offset: int, positions: list[MetadataPosition]) -> bytes:
        """Return the update from ``offset`` on, which must be the start of an entry.

        The last of ``positions`` is that of the broker's image.
        """
        found: list[bytes] = []
        history = self._history()
        size, end = 0, position_of(history, self._image)
        for first, index, entry in self._entries:
            if first >= offset:
                if found and size + len(entry) > PART_BYTES:
                    end = MetadataPosition(*history.position(index - 1), first - 1, end.kraft_epoch)
                    break
                found += (ENTRY.pack(first, len(entry)), entry)
                size += len(entry)
        has_terms = positions and positions[-1].term == end.term
        return MetadataUpdate(end, () if has_terms else up_to(history.terms, end.entry), b"".join(found)).pack()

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
        positions = unpack_positions(request.message["metadata_positions"])
        if end > self._image.offset + 1 or not self._confirms(positions):
            self._respond_with_snapshot(request, 0, end, b"", position)
            return
        # A newer snapshot than requested is fine. The node does not fetch its extra records again.
        if position == 0 and self._snapshot[0] < max(end, 0):
            self._snapshot_requests.append(request)
            if len(self._snapshot_requests) == 1:
                history = self._history()
                head = MetadataUpdate(position_of(history, self._image), up_to(history.terms, history.end)).pack()
                self._encode_snapshot(self._image.offset + 1, snapshot(self._image.copy()), [head])
            return
        cached_end, data = self._snapshot
        if position and cached_end != end:
            position = len(data)
        self._respond_with_snapshot(request, 0, cached_end, data, position)

    def _encode_snapshot(self, end: int, chunks: Iterator[bytes], encoded: list[bytes]) -> None:
        """Encode the next chunks. A whole snapshot may take longer than the quorum's election timeout."""
        if not self._snapshot_requests:
            return  # The controller has stopped.
        more = list(islice(chunks, _CHUNKS_PER_TURN))
        encoded += more
        if len(more) == _CHUNKS_PER_TURN:
            self._env.call_soon(partial(self._encode_snapshot, end, chunks, encoded))
            return
        self._snapshot = (end, b"".join(encoded))
        requests, self._snapshot_requests = self._snapshot_requests, []
        for request in requests:
            # A request that came after the image was copied may need the next snapshot.
            self._fetch_snapshot(request)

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
        self._snapshot_requests.clear()
