"""A ZooKeeper client on a virtual machine that records all its operations and events in a history.

It numbers its requests continuously, or from 1 on each connection as kazoo does. A malformed response is a violation.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from lab.checkers.history import History, Operation
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.result import InvariantError
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper import requests
from quorate.clients import zookeeper as client
from quorate.clients.zookeeper.requests import Reply, WatchedEvent
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.protocol.constants import Code, Event, KeeperState

BACKOFF = 20 * MILLISECOND
"""The typical pause after all servers have been tried."""


class ZooKeeperClient(client.Client):
    """A client that records a history.

    Args:
        ended: called for each completed operation.
        resets_xid: whether requests are numbered from 1 on every connection.
    """

    def __init__(
        self,
        env: SimulatedEnvironment,
        stream: RandomStream,
        name: str,
        servers: Sequence[tuple[str, int]],
        timeout_ms: int,
        history: History,
        ended: Callable[[Operation], None],
        resets_xid: bool = False,
    ) -> None:
        super().__init__(env, servers, self._on_event, timeout_ms=timeout_ms)
        self.servers = stream.shuffled(servers)
        self.history = history
        self.local_sessions = False
        """True if the servers create local sessions."""
        self.chunks_received = 0
        self._env = env
        self._stream = stream
        self._name = name
        self._sessions = 0
        """The number of sessions that the client has had."""
        self._session_id = 0
        """The id of the current session, or 0."""
        self._ended = ended
        self._resets_xid = resets_xid

    @property
    def name(self) -> str:
        """The name of the current session in the history."""
        return f"{self._name}.{self._sessions}"

    def submit(self, name: str, key: str | None, value: Mapping[str, Any]) -> Operation:
        """Send a request and record its invocation. The client must be connected."""
        operation = self.history.invoke(self.name, name, key, value)
        self.send(requests.request(name, key, value), partial(self._replied, operation))
        return operation

    def run_in_process(self, call: Callable[[], None]) -> None:
        """Run ``call`` in this client's process, as soon as that is not paused."""
        self._env.machine.enter(self._env, call)

    def pause(self) -> int:
        return MILLISECOND if self.next_server else self._stream.around(BACKOFF)

    def received(self, data: bytes) -> None:
        self.chunks_received += 1
        try:
            super().received(data)
        except RemoteProtocolError as error:
            raise InvariantError(f"wire: client {self.name}: {error}") from error

    # ---- history

    def _replied(self, operation: Operation, reply: Reply) -> None:
        outcome, result = requests.completion(operation.name, operation.value, reply)
        if (
            result is not None
            and self.local_sessions
            and (operation.name == "close" or reply.code == Code.NOT_READ_ONLY)
        ):
            del result["zxid"]  # the member may have replied alone, so this is not the zxid of a transaction
        self.history.end(operation, outcome, result)
        self._ended(operation)

    def _note(self, name: str, key: str | None, value: object, result: object) -> None:
        """Record a session event as an operation that completes at once."""
        operation = self.history.invoke(self.name, name, key, value)
        self.history.end(operation, "ok", result)
        self._ended(operation)

    def _on_event(self, event: WatchedEvent) -> None:
        session = self.session
        if event.type != Event.NONE:
            self._note("event", event.path, {"type": requests.EVENTS[event.type], "zxid": session.last_zxid}, None)
        elif event.state == KeeperState.SYNC_CONNECTED:
            self._sessions += not self._session_id
            self._session_id = session.id
            self._note(
                "connect", None, {"timeout": session.timeout_ms}, {"session": session.id, "zxid": session.last_zxid}
            )
        elif event.state == KeeperState.EXPIRED:
            self._note("expired", None, {}, {"session": self._session_id})
            self._session_id = 0
        else:
            self._note("disconnected", None, {}, None)
            self._session_id = session.id
            if self._resets_xid:
                session.xid = 0
