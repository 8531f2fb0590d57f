"""The initial metadata of a new quorum: empty, or what Apache Kafka left in the controllers' directories.

The first leader asks the other controllers where their copies of Kafka's log end, with FetchSnapshot for
``KRAFT_SNAPSHOT``. Once a majority has responded, the most advanced copy contains everything that Kafka had committed,
because that was on a majority too.
"""

from collections.abc import Callable, Mapping

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.controller.metadata_fetch import KRAFT_SNAPSHOT, TOPIC
from quorate.kafka.controller.versions import VERSIONS
from quorate.kafka.metadata.snapshot import snapshot
from quorate.kafka.network.network_client import NodeConnection
from quorate.kafka.protocol import Api, ErrorCode, Message
from quorate.kafka.quorum.kraft_import import KraftMetadata

_RESPONSE_TIMEOUT = 2_000 * MILLISECOND
_RETRY_BACKOFF = 50 * MILLISECOND

SnapshotCallback = Callable[[bytes], None]
"""Called with a snapshot of the metadata, which is empty if there is none."""


class InitialState:
    """Finds the most advanced copy of Kafka's metadata among the voters.

    ``own`` is this node's copy. ``voters`` are the addresses of all controllers, including this one.
    """

    def __init__(
        self, env: Environment, node: int, voters: Mapping[int, tuple[str, int]], own: KraftMetadata | None
    ) -> None:
        self.data = b"" if own is None else b"".join(snapshot(own.image))
        """The snapshot that this controller offers to the others."""
        self.log_end = (-1, -1) if own is None else (own.epoch, own.end)
        self._env = env
        self._node = node
        self._voters = voters
        self._search: _Search | None = None

    def find(self, found: SnapshotCallback) -> None:
        """Start the search on the leader. This cancels an earlier search."""
        self.stop()
        self._search = _Search(self._env, self._node, self._voters, self, found)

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
        self._missing = len(voters) // 2
        """The number of responses that are still needed for a majority."""
        self._log_end, self._best = initial.log_end, initial.data
        self._links: dict[int, NodeConnection] = {}
        self._stopped = False
        if not self._missing:
            self._end()
        for other, address in voters.items():
            if other != node and not self._stopped:
                self._fetch_from(other, address)

    def _fetch_from(self, other: int, address: tuple[str, int]) -> None:
        if self._stopped:
            return
        parts: list[bytes] = []

        def lost(_: NodeConnection) -> None:
            if self._links.pop(other, None) is not None and not self._stopped:
                self._env.call_at(self._env.now() + _RETRY_BACKOFF, lambda: self._fetch_from(other, address))

        def on_response(response: Message | None) -> None:
            if response is None or self._stopped:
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
            self._missing -= 1
            if not self._missing:
                self._end()

        def fetch_next_part() -> None:
            position = sum(map(len, parts))
            partition = {
                "partition": 0,
                "snapshot_id": {"end_offset": KRAFT_SNAPSHOT, "epoch": 0},
                "position": position,
            }
            request = {"replica_id": self._node, "topics": [{"name": TOPIC, "partitions": [partition]}]}
            link.send_request(Api.FETCH_SNAPSHOT, VERSIONS[Api.FETCH_SNAPSHOT], request, on_response)

        link = self._links[other] = NodeConnection(self._env, address, f"node-{self._node}", lost, _RESPONSE_TIMEOUT)
        fetch_next_part()

    def _end(self) -> None:
        self.stop()
        self._env.call_soon(lambda: self._found(self._best))

    def stop(self) -> None:
        self._stopped = True
        links, self._links = self._links, {}
        for link in links.values():
            link.abort()
