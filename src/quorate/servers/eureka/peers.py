"""Replication to the other Eureka servers, which may be Quorate's or Netflix's. Mirrors ``PeerEurekaNodes``.

A server sends the operations of its own clients to every peer, and no peer passes them on. If a peer has missed an
operation, the response to a later heartbeat shows that. With status 404, the peer's copy is missing or older, and a
registration follows. With status 409, the peer's copy is newer, and replaces ours. The newer copy is the one with the
higher ``lastDirtyTimestamp``, which the instance's client sets.
"""

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from quorate.common.environment import Environment, Timer
from quorate.common.net.http.client import Exchange, ResponseCallback
from quorate.common.net.time_slicing import in_steps
from quorate.servers.eureka.instance_info import InstanceId
from quorate.servers.eureka.leases import Leases
from quorate.servers.eureka.listing import JSON
from quorate.servers.eureka.operations import Operations
from quorate.servers.eureka.registrations import InvalidInstanceError, MalformedBodyError
from quorate.servers.eureka.replication_queue import BATCH_MAX, Action, ReplicationQueue, Tasks
from quorate.servers.eureka.settings import Peer
from quorate.servers.eureka.timings import BATCH_DELAY, PEER_TIMEOUT, PROBE_INTERVAL, RETRY_DELAY

log = logging.getLogger(__name__)

REPLICATED: Final = "x-netflix-discovery-replication"
IDENTITY: Final = "discoveryidentity-id"
"""The header that names the sender. A server's list of peers usually includes the server itself."""
_RESPONSE_MAX: Final = 64 << 20
_MALFORMED: Final = (ValueError, TypeError, KeyError, RecursionError, AttributeError)


class Peers:
    """All peers of a server.

    Attributes:
        operations: The operations on ``leases``, which replicate to these peers.
        identity: The value of ``IDENTITY`` in this server's requests.
    """

    def __init__(self, env: Environment, leases: Leases) -> None:
        self._leases = leases
        self._nodes: dict[Peer, _PeerNode] = {}
        self.operations = Operations(env, leases, self.replicate)
        self.identity = env.secret(8).hex()

    def update(self, peers: Mapping[Peer, Environment]) -> None:
        """Set the peers, each with the environment that connects to it. The instances of a new peer are copied."""
        for peer in [peer for peer in self._nodes if peer not in peers]:
            self._nodes.pop(peer).stop()
        for peer, env in peers.items():
            if peer not in self._nodes:
                self._nodes[peer] = _PeerNode(env, peer, self._leases, self.operations, self.identity)

    def replicate(self, id_: InstanceId, action: Action) -> None:
        """Queue an action for all peers."""
        for node in self._nodes.values():
            node.add(id_, action)

    @property
    def copying(self) -> bool:
        """Whether the server still waits for its first copy of a peer's instances."""
        nodes = self._nodes.values()
        return any(node.fetching for node in nodes) and not any(node.has_copied for node in nodes)

    @property
    def replicating(self) -> bool:
        """Whether a reachable peer may not have received all operations yet."""
        return any(node.replicating for node in self._nodes.values())

    def errors(self) -> dict[Peer, str]:
        """Return the error of the last request to each other server. It is empty after a success."""
        return {peer: node.error for peer, node in self._nodes.items() if not node.stopped}


class _PeerNode:
    """The requests to one peer, one at a time. The first one fetches its instances."""

    def __init__(self, env: Environment, peer: Peer, leases: Leases, operations: Operations, identity: str) -> None:
        self._env = env
        self._peer = peer
        self._instances = leases.instances
        self._preservation = leases.preservation
        self._operations = operations
        self._headers = [("Content-Type", JSON), ("Accept", JSON), (REPLICATED, "true"), (IDENTITY, identity)]
        if peer.authorization:
            self._headers.append(("Authorization", peer.authorization))
        self._queue = ReplicationQueue(env, leases)
        self._batch_size = BATCH_MAX
        self._timer: Timer | None = None
        self._probe: Timer | None = None
        self._batches: Exchange | None = None
        self._next_batch_at = 0
        self._in_flight = True
        self.fetching = True
        self.has_copied = False
        self.stopped = False
        self.error = ""
        self._fetch = self._request("GET", "apps/", b"", self._fetched)

    def stop(self) -> None:
        self.stopped, self.fetching = True, False
        for pending in (self._timer, self._probe, self._fetch, self._batches):
            if pending is not None:
                pending.cancel()

    def _request(self, method: str, path: str, body: bytes, callback: ResponseCallback) -> Exchange:
        address, target = (self._peer.host, self._peer.port), self._peer.path + path
        keep = method == "POST"
        return Exchange(
            self._env, address, method, target, self._headers, body, PEER_TIMEOUT, callback, _RESPONSE_MAX, keep=keep
        )

    def _handle(self, status: int, content: bytes, read: Callable[[Any], None]) -> bool:
        """Pass the JSON of a response to ``read``, schedule the next batch, and return whether the peer accepted."""
        if status == HTTPStatus.LOOP_DETECTED:
            self.stop()
            return False
        error = f"status {status}" if status else content.decode("utf-8", "replace")
        if status == HTTPStatus.OK:
            try:
                read(json.loads(content))
                error = ""
            except _MALFORMED as reason:
                error = f"an invalid response: {reason!r}"
        if error and not self.error:
            log.warning("cannot replicate to Eureka server %s: %s", self._peer, error)
        elif self.error and not error:
            log.info("replication to Eureka server %s has resumed", self._peer)
        self.error, self._in_flight = error, False
        if error:
            self._next_batch_at = self._env.now() + RETRY_DELAY
        self._schedule()
        if self._probe is None:
            self._probe = self._env.call_at(self._env.now() + PROBE_INTERVAL, self._send_probe)
        return not error

    # ---- to the peer

    def add(self, id_: InstanceId, action: Action) -> None:
        if not self.stopped:
            self._queue.add(id_, action)
            self._schedule()

    @property
    def replicating(self) -> bool:
        return not (self.stopped or self.error) and (self._in_flight or bool(self._queue))

    def _schedule(self) -> None:
        # After an error, even an empty batch is sent, to notice when the peer is back.
        if self._timer is None and not self._in_flight and (self._queue or self.error):
            is_full = len(self._queue) >= self._batch_size and not self.error
            self._timer = self._env.call_at(max(self._env.now(), 0 if is_full else self._next_batch_at), self._send)

    def _send_probe(self) -> None:
        """Send an empty batch if the link is idle, to notice when the peer is gone."""
        self._probe = None
        if self._timer is None and not self._in_flight:
            self._send()

    def _send(self) -> None:
        self._timer, self._in_flight = None, True
        self._next_batch_at = self._env.now() + BATCH_DELAY
        tasks = self._queue.take(self._batch_size)
        body = json.dumps({"replicationList": list(map(self._queue.item, tasks))}, separators=(",", ":")).encode()
        callback = partial(self._sent, tasks)
        if self._batches is None or not self._batches.resend(body, callback):
            self._batches = self._request("POST", "peerreplication/batch/", body, callback)

    def _sent(self, tasks: Tasks, status: int, content: bytes) -> None:
        if self._handle(status, content, partial(self._read_outcomes, tasks)):
            self._batch_size = min(2 * self._batch_size, BATCH_MAX)
        else:
            # The batch may have been too large for the peer, or for a slow link.
            self._batch_size = max(len(tasks) // 2, 1)
            self._queue.put_back(tasks)

    def _read_outcomes(self, tasks: Tasks, response: Any) -> None:
        for (id_, action), outcome in zip(tasks, response["responseList"], strict=False):
            if action is not Action.HEARTBEAT or id_ not in self._instances:
                continue
            if outcome["statusCode"] == HTTPStatus.NOT_FOUND:
                self._queue.add(id_, Action.REGISTER)
            elif outcome["statusCode"] == HTTPStatus.CONFLICT and "responseEntity" in outcome:
                self._copy(id_[0], outcome["responseEntity"])

    # ---- from the peer

    def _fetched(self, status: int, content: bytes) -> None:
        if not self._handle(status, content, self._read_applications):
            self.fetching = False

    def _read_applications(self, response: Any) -> None:
        listed = response["applications"]["application"]
        rows = [(app["name"].upper(), fields) for app in listed for fields in app["instance"]]
        steps: list[Callable[[], None]] = [partial(self._copy, *row) for row in rows]

        def finish() -> None:
            self.fetching, self.has_copied = False, bool(rows)
            if rows:
                self._preservation.copied()

        in_steps(self._env, [*steps, finish], lambda step: step())

    def _copy(self, app: str, fields: object) -> None:
        try:
            self._operations.register(app, fields, replicated=True)
        except InvalidInstanceError, MalformedBodyError:
            log.warning("Eureka server %s has an invalid instance of %s", self._peer, app)
