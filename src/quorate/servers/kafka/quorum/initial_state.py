"""The initial metadata of a new quorum: empty, or what Apache Kafka left in the controllers' directories.

The import never changes Kafka's files, and takes effect with one log entry. A controller is in one of these states, and
may be killed or started alone in each:

*Waiting*
    It has applied no metadata yet, whatever its journal holds. Each start reads Kafka's copy again, so Kafka may run in
    between. A leader asks the others for their copies (FetchSnapshot for ``KRAFT_SNAPSHOT``), and proposes the most
    advanced one. All that Kafka had committed is on a majority, so a majority of *copies* is enough. A controller
    without a copy may have lost it, and does not count: the leader then waits for more copies, or for all controllers.
    A new cluster begins if a majority has no trace of an earlier one, and neither has any other connected controller.
    A leader that cannot ask a connected controller, for example because its own password is wrong, lets that one lead.
*Imported*
    It has applied metadata that continues its own copy. The file ``IMPORTED`` records this, with the epoch in Kafka's
    ``quorum-state``. Later starts skip the copy, unless Kafka has changed that epoch.
*Conflict*
    It has applied metadata that does not continue its own copy (``kraft_import.conflict``). It stops, at every start.

``node.kafka.export`` has the states of the way back, which ends in *waiting*.
"""

from collections.abc import Callable, Mapping
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.disk import Disk, Remove, Write
from quorate.common.environment import Environment
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.controller.metadata_fetch import KRAFT_SNAPSHOT, TOPIC
from quorate.servers.kafka.controller.versions import VERSIONS
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.metadata.snapshot import restore, snapshot
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.quorum.kraft_import import KraftMetadata, conflict
from quorate.servers.kafka.timings import INITIAL_STATE_TIMEOUT, METADATA_FETCH_BACKOFF

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

IMPORTED = "imported"
"""A file next to the journal. It only saves work, so it is not synced."""

SnapshotCallback = Callable[[bytes], None]
"""Called with a snapshot of the metadata, which is empty if there is none."""


def is_imported(disk: Disk, quorum_epoch: int) -> bool:
    """Return whether the controller with this journal disk is in the state *imported*. Raises StorageError."""
    return disk.exists(IMPORTED) and disk.read(IMPORTED) == b"%d\n" % quorum_epoch


class ImportCheck:
    """A ``MetadataListener`` that ends the state *waiting* of a controller with the copy ``own``."""

    def __init__(
        self, own: KraftMetadata, quorum_epoch: int, config: ServerConfig, disk: Disk, failed: Callable[[str], None]
    ) -> None:
        self._own: KraftMetadata | None = own
        self._quorum_epoch = quorum_epoch
        self._config = config
        self._disk = disk
        self._failed = failed

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if self._own is None or image.offset < 0:
            return
        problem, self._own = conflict(self._own, image, self._config), None
        if problem:
            self._failed(problem)
        else:
            self._disk.submit([Remove(IMPORTED), Write(IMPORTED, 0, [b"%d\n" % self._quorum_epoch])], lambda _: None)


class InitialState:
    """Finds the most advanced copy of Kafka's metadata among the voters.

    ``own`` is this node's copy. ``voters()`` returns the addresses of all voters, including this one. ``epoch`` is
    the highest epoch of Kafka's quorum that this node has seen. It is positive if there is any trace of a cluster.
    ``is_connected`` returns whether a controller is known to run. ``hand_over`` offers it the leadership.
    """

    def __init__(
        self,
        env: Environment,
        node: int,
        voters: Callable[[], Mapping[int, tuple[str, int]]],
        own: KraftMetadata | None,
        epoch: int,
        is_connected: Callable[[int], bool],
        hand_over: Callable[[int], None],
    ) -> None:
        self.data = b"" if own is None else b"".join(snapshot(own.image))
        """The snapshot that this controller offers to the others."""
        self.log_end = (-1, -1) if own is None else (own.epoch, own.end)
        self.epoch = epoch
        self.is_connected = is_connected
        self.hand_over = hand_over
        self._env = env
        self._node = node
        self._voters = voters
        self._search: _Search | None = None

    def find(self, found: SnapshotCallback) -> None:
        """Start the search on the leader. This cancels an earlier search."""
        self.stop()
        self._search = _Search(self._env, self._node, self._voters(), self, found)

    def stop(self) -> None:
        if self._search is not None:
            self._search.stop()
            self._search = None


class _Search:
    def __init__(
        self,
        env: Environment,
        node: int,
        voters: Mapping[int, tuple[str, int]],
        initial: InitialState,
        found: SnapshotCallback,
    ) -> None:
        self._env = env
        self._node = node
        self._found = found
        self._voters = len(voters)
        self._missing = voters.keys() - {node}
        """The controllers that have not responded."""
        self._copies = int(initial.log_end[1] > 0)
        self._epoch = initial.epoch
        self._is_connected = initial.is_connected
        self._hand_over = initial.hand_over
        self._log_end, self._best = initial.log_end, initial.data
        self._links: dict[int, NodeConnection] = {}
        self._stopped = False
        if not self._missing:
            self._end()
        for other, address in voters.items():
            if other != node and not self._stopped:
                self._fetch_from(other, address)

    def _fetch_from(self, other: int, address: tuple[str, int]) -> None:
        if not self._stopped and self._has_enough():
            self._end()  # The controller that was awaited has gone.
        if self._stopped:
            return
        parts: list[bytes] = []

        def lost(_: NodeConnection) -> None:
            if self._links.pop(other, None) is not None and not self._stopped:
                self._env.call_at(self._env.now() + METADATA_FETCH_BACKOFF, retry)

        def retry() -> None:
            self._fetch_from(other, address)
            if not self._stopped and self._is_connected(other):
                self._hand_over(other)  # It has dialled this controller, so requests work in that direction.

        def on_response(response: Message | None) -> None:
            if response is None or self._stopped:
                return
            if response["error_code"]:
                link.abort()  # This node lacks CLUSTER_ACTION there, which the other one logs for the quorum's link.
                return
            row = response["topics"][0]["partitions"][0]
            log_end = row["snapshot_id"]["epoch"], row["snapshot_id"]["end_offset"]
            if row["error_code"] == ErrorCode.NONE:
                parts.append(row["unaligned_records"])
                if log_end > self._log_end and sum(map(len, parts)) < row["size"]:
                    fetch_next_part()
                    return
            del self._links[other]
            link.abort()
            if log_end > self._log_end:
                self._log_end, self._best = log_end, b"".join(parts)
            self._missing.discard(other)
            self._copies += log_end[1] > 0
            self._epoch = max(self._epoch, row["current_leader"]["leader_epoch"])
            self._decide()

        def fetch_next_part() -> None:
            position = sum(map(len, parts))
            partition = {
                "partition": 0,
                "snapshot_id": {"end_offset": KRAFT_SNAPSHOT, "epoch": 0},
                "position": position,
            }
            request = {"replica_id": self._node, "topics": [{"name": TOPIC, "partitions": [partition]}]}
            link.send_request(Api.FETCH_SNAPSHOT, VERSIONS[Api.FETCH_SNAPSHOT], request, on_response)

        link = self._links[other] = NodeConnection(
            self._env, address, f"node-{self._node}", lost, INITIAL_STATE_TIMEOUT
        )
        fetch_next_part()

    def _has_enough(self) -> bool:
        if not self._missing:
            return True
        if self._epoch > 0:
            return 2 * self._copies > self._voters
        return 2 * len(self._missing) < self._voters and not any(map(self._is_connected, self._missing))

    def _decide(self) -> None:
        if self._has_enough():
            self._end()
        elif self._epoch > 0 and 2 * len(self._missing) < self._voters:
            log.warning(
                "waiting for the controllers %s: this cluster has run before, but only %d of %d controllers are known"
                " to have Apache Kafka's metadata, so the newest copy may be missing",
                *(", ".join(map(str, sorted(self._missing))), self._copies, self._voters),
            )

    def _end(self) -> None:
        self.stop()
        if self._best:
            image = restore(self._best, "")
            image.kraft_epoch, image.kraft_offset = self._epoch, image.offset
            self._best = b"".join(snapshot(image))
        self._env.call_soon(lambda: self._found(self._best))

    def stop(self) -> None:
        self._stopped = True
        links, self._links = self._links, {}
        for link in links.values():
            link.abort()
