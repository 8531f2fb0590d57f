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

BACK_OFF = 20 * MILLISECOND
"""Typical pause after all servers have been tried."""


class Client(client.Client):
    """``ended`` hears of every operation that has come to its end. ``name`` is that of the present session; ``counts_anew``:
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
        counts_anew: bool = False,
    ) -> None:
        super().__init__(env, servers, self._hears, timeout_ms=timeout_ms)
        self.servers = stream.shuffled(servers)
        self.history = history
        self.heard = 0
        """Chunks of bytes received."""
        self._env = env
        self._stream = stream
        self._name = name
        self._sessions = 0
        """How many it has had."""
        self._held = 0
        """The present session; 0 for none."""
        self._ended = ended
        self._counts_anew = counts_anew

    @property
    def name(self) -> str:
        return f"{self._name}.{self._sessions}"

    def submit(self, name: str, key: str | None, value: Mapping[str, Any]) -> Operation:
        """Ask for something; only while connected."""
        operation = self.history.invoke(self.name, name, key, value)
        self.ask(requests.request(name, key, value), partial(self._replied, operation))
        return operation

    def act(self, call: Callable[[], None]) -> None:
        """Make the call in this client's process, as soon as that runs."""
        self._env.machine.enter(self._env, call)

    def pause(self) -> int:
        return MILLISECOND if self.next_server else self._stream.around(BACK_OFF)

    def received(self, data: bytes) -> None:
        self.heard += 1
        try:
            super().received(data)
        except RemoteProtocolError as error:
            raise InvariantError(f"wire: client {self.name}: {error}") from error

    # ---- the history

    def _replied(self, operation: Operation, reply: Reply) -> None:
        self.history.end(operation, *requests.ended(operation.name, operation.value, reply))
        self._ended(operation)

    def _note(self, name: str, key: str | None, value: object, result: object) -> None:
        """Something that happened to the session at once."""
        operation = self.history.invoke(self.name, name, key, value)
        self.history.end(operation, "ok", result)
        self._ended(operation)

    def _hears(self, event: WatchedEvent) -> None:
        session = self.session
        if event.type != Event.NONE:
            self._note("event", event.path, {"type": requests.EVENTS[event.type], "zxid": session.last_zxid}, None)
        elif event.state == KeeperState.SYNC_CONNECTED:
            self._sessions += not self._held
            self._held = session.id
            self._note(
                "connect", None, {"timeout": session.timeout_ms}, {"session": session.id, "zxid": session.last_zxid}
            )
        elif event.state == KeeperState.EXPIRED:
            self._note("expired", None, {}, {"session": self._held})
            self._held = 0
        else:
            self._note("disconnected", None, {}, None)
            self._held = session.id
            if self._counts_anew:
                session.xid = 0
