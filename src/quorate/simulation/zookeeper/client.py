"""The client for ZooKeeper's protocol on a virtual machine, with a history of all it asked for and heard.

It numbers its requests through, or from 1 again on each connection, as kazoo does. Bytes that it cannot understand are a violation.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from quorate.errors import RemoteProtocolError
from quorate.simulation.engine.machine import SimulatedEnvironment
from quorate.simulation.engine.result import InvariantError
from quorate.simulation.engine.scheduler import MILLISECOND, RandomStream
from quorate.simulation.zookeeper import requests
from quorate.verification.history import History, Operation
from quorate.zookeeper import client
from quorate.zookeeper.client.requests import Reply, WatchedEvent
from quorate.zookeeper.protocol.constants import Event, KeeperState

BACKOFF = 20 * MILLISECOND
"""Typical pause after all servers have been tried."""


class ZooKeeperClient(client.Client):
    """``completion`` hears of every operation that has come to its end. ``name`` is that of the present session; ``resets_xid``:
    requests are numbered from 1 on every connection."""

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
        self.chunks_received = 0
        """Chunks of bytes received."""
        self._env = env
        self._stream = stream
        self._name = name
        self._sessions = 0
        """How many it has had."""
        self._session_id = 0
        """The present session; 0 for none."""
        self._ended = ended
        self._resets_xid = resets_xid

    @property
    def name(self) -> str:
        return f"{self._name}.{self._sessions}"

    def submit(self, name: str, key: str | None, value: Mapping[str, Any]) -> Operation:
        """Ask for something; only while connected."""
        operation = self.history.invoke(self.name, name, key, value)
        self.ask(requests.request(name, key, value), partial(self._replied, operation))
        return operation

    def run_in_process(self, call: Callable[[], None]) -> None:
        """Make the call in this client's process, as soon as that runs."""
        self._env.machine.enter(self._env, call)

    def pause(self) -> int:
        return MILLISECOND if self.next_server else self._stream.around(BACKOFF)

    def received(self, data: bytes) -> None:
        self.chunks_received += 1
        try:
            super().received(data)
        except RemoteProtocolError as error:
            raise InvariantError(f"wire: client {self.name}: {error}") from error

    # ---- the history

    def _replied(self, operation: Operation, reply: Reply) -> None:
        self.history.end(operation, *requests.completion(operation.name, operation.value, reply))
        self._ended(operation)

    def _note(self, name: str, key: str | None, value: object, result: object) -> None:
        """Something that happened to the session at once."""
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
