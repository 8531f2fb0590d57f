"""Clients that read and write under faults. Each has its own thread and sessions, and all share one history.

The history has the format of ``lab.checkers.zookeeper``: one process per session, with every request
and every connection event. If a connection breaks or is silent for TIMEOUT seconds, the request's outcome is unknown.
The session then moves to another member, as it would in a client library.
"""

import threading
from collections.abc import Mapping, Sequence
from itertools import count, cycle
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import (
    BadVersionError,
    ConnectionClosedError,
    ConnectionLoss,
    OperationTimeoutError,
    SessionExpiredError,
)
from kazoo.handlers.threading import KazooTimeoutError
from tests.support.ensembles import Member
from tests.support.zookeeper_wire import NO_PASSWORD, Frame, RawClient, ServerClosedError

from lab.checkers.history import History, Operation
from lab.simulation.zookeeper import requests
from quorate.clients.zookeeper.requests import HEADER, read_event
from quorate.clients.zookeeper.watches import ClientWatchManager
from quorate.servers.zookeeper.protocol.constants import SET_WATCHES_XID, Code

TIMEOUT = 2.0
HANDSHAKE_TIMEOUT = 0.25
"""A member that does not complete the handshake within this time is skipped."""
SESSION_MS = 3000
PACE = 0.005
SESSION_ERRORS = (Code.SESSION_EXPIRED, Code.SESSION_MOVED)
"""The errors that mean that the operation was not executed and the connection is unusable."""

REGISTER = "/register"
SWAPPED = "/swapped"
SEQUENCE = "/sequence"
EPHEMERAL = "/ephemeral"


class StoppedError(Exception):
    """The run is over."""


class DisconnectedError(Exception):
    """The connection or the session was lost."""


class Record:
    """The history of all clients, and the number of acknowledged writes."""

    def __init__(self) -> None:
        self.history = History(model="zookeeper")
        self.acknowledged = 0
        self.checked_against = "nothing"
        self.last = 0
        """The invocation time of the latest acknowledged write, in the history's nanoseconds."""
        self._guard = threading.Lock()

    def end(self, operation: Operation, outcome: Any, result: object = None) -> None:
        self.history.end(operation, outcome, result)
        if outcome == "ok" and operation.name in ("set", "create", "multi"):
            with self._guard:
                self.acknowledged += 1
                self.last = max(self.last, operation.invoked)

    def note(self, process: str, name: str, key: str | None, value: object, result: object = None) -> None:
        """Record an instantaneous session event."""
        self.history.end(self.history.invoke(process, name, key, value), "ok", result)

    def first_after(self, moment: int) -> float:
        """Return the seconds from ``moment`` to the end of the first acknowledged write invoked after it."""
        ended = [
            op.ended
            for op in reversed(self.history.operations)
            if op.invoked > moment and op.outcome == "ok" and op.name in ("set", "create", "multi")
        ]
        return (min(ended) - moment) / 1e9


class Session:
    """A session that moves between members. ``number`` increases with each new session after an expiry."""

    def __init__(self, name: str, members: Sequence[Member], first: int, stop: threading.Event, record: Record) -> None:
        self._name = name
        self._addresses = cycle([*members[first % len(members) :], *members[: first % len(members)]])
        self._stop = stop
        self._record = record
        self._client: RawClient | None = None
        self._id, self._password = 0, NO_PASSWORD
        self._zxid = 0
        self._watches = ClientWatchManager()
        self.number = 0

    @property
    def process(self) -> str:
        return f"{self._name}.{self.number}"

    def call(self, name: str, key: str | None, value: Mapping[str, Any]) -> Operation:
        """Run and record one operation.

        Raises:
            DisconnectedError: The outcome is unknown.
            StoppedError: The run ended before anything was sent.
        """
        client = self.connected()
        record = self._record
        operation = record.history.invoke(self.process, name, key, value)
        request = requests.request(name, key, value)
        try:
            *before, reply = client.call(request.op, request.body)
        except (ServerClosedError, TimeoutError) as error:
            record.end(operation, "unknown")
            self.disconnect()
            raise DisconnectedError(str(error)) from None
        self._events(before)
        self._zxid = max(self._zxid, reply.zxid)
        record.end(operation, *requests.completion(name, value, request.reply(_frame_bytes(reply))))
        if operation.outcome == "ok" and request.watch:
            self._watches.add(request, reply.err == 0)
        if reply.err in SESSION_ERRORS:
            self.disconnect()
        return operation

    def _events(self, frames: Sequence[Frame]) -> None:
        for frame in frames:
            event = read_event(_frame_bytes(frame))
            self._watches.fired(event.type, event.path)
            kind = requests.EVENTS[event.type]
            self._record.note(self.process, "event", event.path, {"type": kind, "zxid": self._zxid})

    def _restore_watches(self, client: RawClient) -> bool:
        """Restore the session's watches, as client libraries do after a reconnect."""
        try:
            for op, body in self._watches.pack(self._zxid):
                self._events(client.call(op, body, SET_WATCHES_XID)[:-1])
        except ServerClosedError, TimeoutError:
            return False
        return True

    def connected(self) -> RawClient:
        """Return a connection once a member accepts the session. Raises StoppedError if the run ends first."""
        while self._client is None:
            if self._stop.is_set():
                raise StoppedError
            member = next(self._addresses)
            try:
                client = RawClient(
                    member.host,
                    member.client_port,
                    timeout_ms=SESSION_MS,
                    session=self._id,
                    password=self._password,
                    last_zxid=self._zxid,
                    timeout=HANDSHAKE_TIMEOUT,
                )
            except ServerClosedError, OSError:
                self._stop.wait(PACE)
                continue
            shake = client.handshake
            if shake.session == 0:
                client.close()
                self._record.note(self.process, "expired", None, {"session": self._id})
                self.forget()
                continue
            if shake.session != self._id:
                self.number += 1
            self._id, self._password = shake.session, shake.password
            self._record.note(
                self.process, "connect", None, {"timeout": shake.timeout}, {"session": self._id, "zxid": self._zxid}
            )
            client.set_timeout(TIMEOUT)
            self._client = client
            if not self._restore_watches(client):
                self.disconnect()
        return self._client

    def disconnect(self) -> None:
        """Close the connection without closing the session."""
        if self._client is not None:
            self._client.close()
            self._client = None
            self._record.note(self.process, "disconnected", None, {})

    def forget(self) -> None:
        """Close the connection and abandon the session."""
        self.disconnect()
        self._id, self._password = 0, NO_PASSWORD
        self._zxid = 0
        self._watches = ClientWatchManager()

    def close(self) -> bool:
        """Close the session, and return whether the server acknowledged that."""
        if self._client is None:
            return False
        try:
            return self.call("close", None, {}).outcome == "ok"
        except DisconnectedError:
            return False
        finally:
            self.forget()


def _frame_bytes(frame: Frame) -> bytes:
    """Return the bytes of a frame, including its header."""
    return HEADER.pack(frame.xid, frame.zxid, frame.err) + bytes(frame.body)


class Worker(threading.Thread):
    """A thread that runs ``step`` until it is stopped, and collects invariant violations in ``violations``."""

    def __init__(self, name: str, members: Sequence[Member], index: int, record: Record) -> None:
        super().__init__(name=name, daemon=True)
        self.members = members
        self.record = record
        self.halt = threading.Event()
        self.index = index
        self.session = Session(name, members, index, self.halt, record)
        self.violations: list[str] = []
        self.numbers = count()

    def run(self) -> None:
        try:
            while not self.halt.wait(PACE):
                try:
                    self.step()
                except DisconnectedError:
                    continue
        except StoppedError:
            return
        except BaseException as error:
            self.violations.append(f"{self.name}: {type(error).__name__}: {error}")
            raise

    def step(self) -> None:
        raise NotImplementedError

    def end(self) -> None:
        self.halt.set()
        self.join()
        self.session.close()

    def data(self) -> str:
        """Return a unique value."""
        return f"{self.name}:{next(self.numbers)}"


class RegisterWriter(Worker):
    """Sets the register unconditionally."""

    def step(self) -> None:
        self.session.call("set", REGISTER, {"data": self.data(), "version": -1})


class Swapper(Worker):
    """Runs compare-and-set on a node. At most one writer may succeed per version."""

    def step(self) -> None:
        read = self.session.call("get", SWAPPED, {"watch": False})
        if read.outcome == "ok":
            version = read.result["stat"]["version"]
            self.session.call("set", SWAPPED, {"data": self.data(), "version": version})


class Sequencer(Worker):
    """Creates sequential nodes with unique data."""

    def step(self) -> None:
        self.session.call("create", f"{SEQUENCE}/n-", {"data": self.data(), "sequential": True})
        self.halt.wait(4 * PACE)


class ShortSessionClient(Worker):
    """Opens short sessions with one ephemeral node each. It closes some and lets the others expire."""

    def __init__(self, name: str, members: Sequence[Member], index: int, record: Record) -> None:
        super().__init__(name, members, index, record)
        self.observer = Session(f"{name}-observer", members, index + 1, self.halt, record)

    def step(self) -> None:
        number = next(self.numbers)
        path = f"{EPHEMERAL}/{self.name}-{number}"
        try:
            self.session.call("create", path, {"data": "", "ephemeral": True})
        except DisconnectedError:
            self.session.forget()
            raise
        if number % 3 == 0:
            self.session.forget()
        elif self.session.close():
            # After a sync, every session must see that the node is gone.
            self.observer.call("sync", path, {})
            seen = self.observer.call("exists", path, {"watch": False})
            if seen.outcome == "ok" and seen.result["stat"] is not None:
                self.violations.append(f"{path} still exists after its session was closed")
        self.halt.wait(4 * PACE)

    def end(self) -> None:
        super().end()
        self.observer.close()


class LongSessionClient(Worker):
    """Keeps one session with an ephemeral node, and reads that node at every member that the session moves to."""

    def __init__(self, name: str, members: Sequence[Member], index: int, record: Record) -> None:
        super().__init__(name, members, index, record)
        self._path = ""
        self._made_in = 0

    def step(self) -> None:
        if not self._path or self.session.number != self._made_in:
            path = f"{EPHEMERAL}/{self.name}-{next(self.numbers)}"
            made = self.session.call("create", path, {"data": "", "ephemeral": True})
            if made.outcome == "ok":
                self._path, self._made_in = path, self.session.number
            return
        self.session.call("exists", self._path, {"watch": False})


class Observer(Worker):
    """Reads the register and watches it."""

    def step(self) -> None:
        self.session.call("get", REGISTER, {"watch": next(self.numbers) % 3 == 0})


class KazooWriter(Worker):
    """Writes and reads the register with kazoo, which numbers the requests of each connection from 1."""

    def __init__(self, name: str, members: Sequence[Member], index: int, record: Record) -> None:
        super().__init__(name, members, index, record)
        self._client: Any = None
        self._session = 0
        self._number = 0

    def step(self) -> None:
        client = self._connected()
        if next(self.numbers) % 2:
            data = self.data()
            value = {"data": data, "version": -1}
            self._call("set", REGISTER, value, lambda: client.set(REGISTER, data.encode()))
        else:
            self._call("get", REGISTER, {"watch": False}, lambda: client.get(REGISTER))

    def _call(self, name: str, path: str, value: dict[str, Any], call: Any) -> None:
        operation = self.record.history.invoke(f"{self.name}.{self._number}", name, path, value)
        try:
            response = call()
        except BadVersionError:
            self.record.end(operation, "fail", {"error": Code.BAD_VERSION})
            return
        except ConnectionLoss, ConnectionClosedError, OperationTimeoutError, SessionExpiredError, KazooTimeoutError:
            self.record.end(operation, "unknown")
            self._close()
            return
        if name == "set":
            # kazoo does not expose the zxid in the response header, but the Stat has the zxid of the set.
            self.record.end(operation, "ok", {"zxid": response.mzxid, "stat": _stat(response)})
        else:
            self.record.end(operation, "ok", {"data": response[0].decode(), "stat": _stat(response[1])})

    def _connected(self) -> Any:
        # If the session expires between two calls, kazoo opens another one without an error.
        if self._client is not None and (self._client.client_id or [0])[0] != self._session:
            self._close()
        while self._client is None:
            if self.halt.is_set():
                raise StoppedError
            hosts = ",".join(member.address for member in self.members)
            client = KazooClient(hosts, timeout=SESSION_MS / 1000, connection_retry={"max_tries": 0, "delay": 0.05})
            try:
                client.start(timeout=TIMEOUT)
            except KazooTimeoutError:
                client.stop()
                client.close()
                continue
            self._client = client
            self._number += 1
            self._session = client.client_id[0]
            process = f"{self.name}.{self._number}"
            self.record.note(process, "connect", None, {"timeout": SESSION_MS}, {"session": self._session, "zxid": 0})
        return self._client

    def end(self) -> None:
        self.halt.set()
        self.join()
        self._close()

    def _close(self) -> None:
        if self._client is not None:
            self._client.stop()
            self._client.close()
            self._client = None


def _stat(stat: Any) -> dict[str, int]:
    return {
        "czxid": stat.czxid,
        "mzxid": stat.mzxid,
        "pzxid": stat.pzxid,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeralOwner": stat.ephemeralOwner,
        "dataLength": stat.dataLength,
        "numChildren": stat.numChildren,
    }
