"""The server side of ``quorate fault`` and ``quorate.testing``: it injects faults into the supervisor's children.

Requests and responses are JSON objects, one per line, on a unix socket. The response is sent when the request has taken
effect, or when the awaited condition holds.
"""

import json
import os
import selectors
import signal
import socket
import time
import zlib
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, cast

from quorate.cluster.child import Child
from quorate.common.time_units import DAY, HOUR, MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.faults import request_log
from quorate.runtime.process.sd_notify import ELECTING

if TYPE_CHECKING:
    from quorate.faults.rule_book import RuleBook

_LINE_MAX: Final = 1 << 16
_TIMEOUT: Final = 20 * SECOND
"""The time that a request may wait for its condition."""

_SEND_TIMEOUT: Final = 500 * MILLISECOND
"""The send timeout for a client that does not read."""

_ADVANCE_MAX: Final = 100 * 366 * DAY
"""The maximum offset of a service's clock."""
_DELAY_MAX: Final = 1 * HOUR
"""The maximum network delay."""
_CLIENTS_MAX: Final = 100
"""Further connections are closed, because the supervisor needs descriptors for its children."""

_EVENTS_MAX: Final = 1000

Condition = Callable[[], bool]
_Wait = tuple[Condition, str] | tuple[Condition, str, object]
"""A condition, its description, and the result to send once it holds, if that is not just True."""


class _Client:
    """One control connection. Its requests are executed in order."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.received = b""
        self.waits: Condition | None = None
        self.condition_text = ""
        """A description of the awaited condition, for the timeout message."""
        self.until = 0.0
        self.result: object = True

    def response(self, response: Mapping[str, Any]) -> None:
        self.waits = None
        try:
            self.sock.sendall(json.dumps(response).encode() + b"\n")
        except OSError:
            # The client has disconnected or does not read. The supervisor must not block on it.
            self.received = b""
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_RDWR)


class ControlServer:
    """Serves the control socket on the supervisor's selector."""

    def __init__(
        self,
        children: Sequence[Child],
        selector: selectors.BaseSelector,
        folder: str,
        path_file: str,
        network: bool,
        description: Mapping[str, object],
        shutdown: Callable[[], None],
        owner: int,
    ) -> None:
        """Start listening.

        Args:
            children: The processes that the commands control.
            selector: The supervisor's selector, with which the sockets are registered.
            folder: The directory in which the socket is created.
            path_file: The file to which the socket's path is written.
            network: Whether the members support network and clock faults.
            description: The response to ``describe``, for ``cluster.discovery``.
            shutdown: Makes the supervisor stop.
            owner: The process that started the cluster for its tests, or 0.
        """
        self._description = description
        self._upstream = cast(Mapping[str, object], description.get("upstream", {}))
        self._shutdown = shutdown
        self._owner = owner
        self._tests = owner
        """The process that runs the tests: the owner, or its command. By default, kill_client kills only below it."""
        self._network = network
        self._children = {child.name: child for child in children}
        self._selector = selector
        self._path_file = path_file
        self._clients: list[_Client] = []
        self._events: deque[dict[str, Any]] = deque(maxlen=_EVENTS_MAX)
        """The latest faults, elections and changes of role, for the console's timeline."""
        self._paused: dict[str, object] = {}
        """The process that was paused last and has not been resumed, by member."""
        self._cuts: set[frozenset[str]] = set()
        """Pairs of members that are cut off from each other."""
        self._cut_from_clients: set[str] = set()
        """Members that are cut off from their clients."""
        self._delays: dict[str, int] = {}
        """The network delay in milliseconds, by member."""
        self._advanced: dict[str, int] = {}
        """The clock offset in milliseconds, by service."""
        self._elapsed: dict[str, int] = {}
        """The clock offset that all members have confirmed, by service."""
        self._cache_resets = 0
        """The number of requests to clear the members' response caches."""
        self._held: dict[str, int] = {}
        """The checksum of the fault state that each member's process has confirmed, by member."""
        self._sent: dict[str, bytes] = {}
        """The fault state that was last sent to each member's process, which may be paused."""
        self._cleared: dict[str, float] = {}
        """The time at which the request log was last cleared, by service."""
        self._folder = folder
        self._rules: RuleBook | None = None
        path = os.path.join(folder, "control")
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind(path)
        self._listener.listen()
        self._listener.setblocking(False)
        selector.register(self._listener, selectors.EVENT_READ, lambda _: self._accept())
        with open(path_file, "w", encoding="utf-8") as file:
            file.write(path)

    def close(self) -> None:
        with suppress(OSError):
            os.unlink(self._path_file)
        for client in self._clients:
            self._selector.unregister(client.sock)
            client.sock.close()
        self._selector.unregister(self._listener)
        self._listener.close()
        for child in self._children.values():
            self._hang_up(child)

    def record(self, member: str, what: str, *, fault: bool = False, election: bool = False) -> None:
        """Note a new role, a fault or a partition's election. ``member`` may be a service, or empty for all."""
        self._events.append({"time": time.time(), "member": member, "what": what, "fault": fault, "election": election})

    # ---- Clients

    def _accept(self) -> None:
        with suppress(OSError):
            sock, _ = self._listener.accept()
            if len(self._clients) >= _CLIENTS_MAX:
                sock.close()
                return
            sock.settimeout(_SEND_TIMEOUT / SECOND)
            client = _Client(sock)
            self._clients.append(client)
            self._selector.register(sock, selectors.EVENT_READ, lambda _: self._read(client))

    def _read(self, client: _Client) -> None:
        try:
            data = client.sock.recv(_LINE_MAX)
        except OSError:
            data = b""
        client.received += data
        if not data or len(client.received) > _LINE_MAX:
            self._selector.unregister(client.sock)
            client.sock.close()
            self._clients.remove(client)

    @property
    def deadline(self) -> float:
        return min((client.until for client in self._clients if client.waits is not None), default=float("inf"))

    def poll(self) -> None:
        """Execute the received requests, and respond to those whose condition now holds."""
        for client in self._clients:
            if client.waits is not None:
                if client.waits():
                    client.response({"ok": client.result})
                elif time.monotonic() >= client.until:
                    client.response({"error": f"{client.condition_text}: timed out after {_TIMEOUT / SECOND:g} s"})
            while client.waits is None and b"\n" in client.received:
                line, _, client.received = client.received.partition(b"\n")
                self._execute(client, line)

    def _execute(self, client: _Client, line: bytes) -> None:
        try:
            request = json.loads(line)
            if not isinstance(request, dict):
                raise ValueError(request)
            found = self._dispatch(str(request.pop("do", "")), request)
        except UsageError as error:
            client.response({"error": str(error)})
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            client.response({"error": f"invalid request: {error}"})
        else:
            if isinstance(found, tuple):
                client.waits, client.condition_text = found[:2]
                client.result = found[2] if len(found) == 3 else True
                client.until = time.monotonic() + _TIMEOUT / SECOND
                if client.waits():
                    client.response({"ok": client.result})
            else:
                client.response({"ok": found})

    # ---- Commands

    def _dispatch(self, what: str, request: dict[str, Any]) -> _Wait | list[Any] | Mapping[str, Any]:
        """Execute a command. Return its result, or a condition to wait for and its description. Raises UsageError."""
        if what == "members":
            return [self._describe(child) for child in self._children.values()]
        if what == "events":
            return list(self._events)
        if what == "describe":
            return self._description
        if what == "shutdown":
            self._shutdown()
            return (lambda: True), ""
        if what == "serve":
            names = [self._member(name).name for name in request.get("members") or self._children]
            return (lambda: all(map(self._has_settled, names))), f"{', '.join(names)} serving"
        if what == "heal":
            self.record("", what, fault=True)
            self._cuts.clear()
            self._cut_from_clients.clear()
            self._delays.clear()
            if self._rules is not None:
                self._rules.end_all()
            return self._broadcast()
        if what == "rules":
            return [] if self._rules is None else self._rules.describe()
        if what == "add_rule":
            added = self._rule_book().add(request, self._tests)
            self.record(added["service"], added["rule"], fault=True)
            return *self._broadcast(), added
        if what == "command":
            self._tests = int(request.get("pid", 0))
            return []
        if what == "remove_rules":
            removed = self._rule_book().remove(request.get("id"))
            return *self._broadcast(), removed
        if what == "requests":
            if not self._network:
                raise UsageError("requests are logged only in a cluster that was started with `quorate up --faults`")
            # The client reads the files itself, so that a long log does not block the supervisor.
            return {"folder": self._folder, "members": list(self._children), "since": self._cleared}
        if what == "clear_requests":
            self._cleared[str(request.get("service"))[:20]] = time.time()
            return (lambda: True), ""
        if what == "reset_caches":
            self._cache_resets += 1
            return self._broadcast()
        if what == "may_reset":
            named = request.get("service")
            if all(child.partition("/")[0] in self._upstream for child in ([named] if named else self._children)):
                raise UsageError(f"reset never deletes data upstream, where {named or 'every service'} is")
            if not self._network:
                raise UsageError(
                    "reset deletes data, so it needs a cluster that was started with `quorate up --faults`"
                )
            return (lambda: True), ""
        if what == "advance":
            return self._advance(str(request.get("service")), float(request.get("seconds", 0)))
        child = self._member(request.get("member"))
        awaited = self._inject(child, what, request)
        self.record(child.name, what, fault=True)
        return awaited

    def _rule_book(self) -> "RuleBook":
        """Return the rules for requests. Raises UsageError unless faults are enabled."""
        if not self._network:
            raise UsageError("faults per request need a cluster that was started with `quorate up --faults`")
        if self._rules is None:
            from quorate.faults.rule_book import RuleBook

            services = [name.partition("/")[0] for name in self._children]
            self._rules = RuleBook(self._folder, services, self._upstream, self._owner)
        return self._rules

    def _inject(self, child: Child, what: str, request: dict[str, Any]) -> tuple[Condition, str]:
        """Execute a command for one member. Raises UsageError."""
        if child.name.partition("/")[0] in self._upstream:
            raise UsageError(f"{child.name} is a proxy for upstream servers, which get only faults per request")
        if what in ("kill", "stop"):
            child.off = True
            if child.process is not None:
                child.process.send_signal(signal.SIGKILL if what == "kill" else signal.SIGTERM)
            return (lambda: child.process is None), f"the end of {child.name}"
        if what == "start":
            child.off = False
            child.restart_at = 0.0
            return (lambda: child.process is not None), f"the start of {child.name}"
        if what in ("pause", "resume"):
            if child.process is None:
                raise UsageError(f"{child.name} is not running")
            child.process.send_signal(signal.SIGSTOP if what == "pause" else signal.SIGCONT)
            self._paused[child.name] = child.process if what == "pause" else None
            return (lambda: True), ""
        if what == "cut":
            others = [self._member(name) for name in request.get("others") or ()]
            self._cut(child, others or [other for other in self._children.values() if other is not child])
            if request.get("clients"):
                self._cut_from_clients.add(child.name)
            return self._broadcast()
        if what == "delay":
            self._require_network_faults(child)
            ms = float(request.get("ms", 0))
            if not 0 <= ms <= _DELAY_MAX // MILLISECOND:
                raise UsageError(f"a delay is from 0 to {_DELAY_MAX // MILLISECOND} ms, found {ms:g}")
            self._delays[child.name] = int(ms)
            return self._broadcast()
        raise UsageError(f"there is no fault {what!r}")

    def _member(self, name: object) -> Child:
        """Return the child named ``service/number`` or ``service/role``. Raises UsageError."""
        if isinstance(name, str):
            found = self._children.get(name)
            if found is not None:
                return found
            service, _, role = name.partition("/")
            for child in self._children.values():
                if child.name.startswith(f"{service}/") and child.role == role:
                    return child
        raise UsageError(f"there is no member {name!r} now; the members are: {', '.join(self._children)}")

    def _describe(self, child: Child) -> dict[str, Any]:
        return {
            "name": child.name,
            "role": child.role,
            "serves": child.serves,
            "pid": child.process.pid if child.process is not None else 0,
            "address": child.address,
            "ports": dict(child.ports),
            "log": child.log,
            "lost": self._lost(child.name),
            "paused": self._is_paused(child),
            "can_cut": self._network and child.ours,
            "cut": sum(child.name in pair for pair in self._cuts) == len(self._children) - 1 > 0,
        }

    def _has_settled(self, name: str) -> bool:
        """Return whether the member is serving, or the injected faults keep it from that."""
        child, service = self._children[name], name.partition("/")[0] + "/"
        members = [other for other in self._children.values() if other.name.startswith(service)]
        reached = sum(
            not other.off and not self._is_paused(other) and frozenset((name, other.name)) not in self._cuts
            for other in members
        )
        lacks_quorum = child.ours and child.role == ELECTING and 2 * reached <= len(members)
        return child.serves or lacks_quorum or self._is_paused(child)

    def _lost(self, name: str) -> int:
        """Return how many members of its own service the member is cut off from."""
        service = name.partition("/")[0] + "/"
        return sum(name in pair and all(other.startswith(service) for other in pair) for pair in self._cuts)

    # ---- Network faults

    def open_fault_channel(self, child: Child) -> tuple[socket.socket, bytes]:
        """Return the child's end of a new fault channel for its next process, and the state with which that starts."""
        self._hang_up(child)
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        ours.setblocking(False)
        child.fault_channel = ours
        self._held.pop(child.name, None)

        def hear() -> None:
            with suppress(OSError):
                self._held[child.name] = int.from_bytes(ours.recv(4))

        self._selector.register(ours, selectors.EVENT_READ, lambda _: hear())
        self._sent[child.name] = self._state(child)
        return theirs, self._sent[child.name]

    def _send_state(self, name: str, channel: socket.socket, state: bytes) -> None:
        """Replace the file with a member's fault state, and send the member its path. Raises OSError."""
        path = os.path.join(self._folder, f"faults-{name.replace('/', '-')}")
        with open(f"{path}.new", "wb") as file:
            file.write(state)
        os.replace(f"{path}.new", path)
        self._sent[name] = state
        # If the channel is full, the member will read the file anyway. If it has died, its successor will.
        with suppress(OSError):
            channel.send(os.fsencode(path))

    def _hang_up(self, child: Child) -> None:
        if child.fault_channel is not None:
            self._selector.unregister(child.fault_channel)
            child.fault_channel.close()
            child.fault_channel = None

    def _require_network_faults(self, child: Child) -> None:
        """Raise UsageError unless the child supports network faults."""
        if not child.ours:
            raise UsageError(
                f"{child.name} is an external program, so its network cannot be cut; pause it, or cut off its peers"
            )
        if not self._network:
            raise UsageError("the network can only be cut with `quorate up --faults`")

    def _cut(self, child: Child, others: Sequence[Child]) -> None:
        self._require_network_faults(child)
        self._cuts.update(frozenset((child.name, other.name)) for other in others if other is not child)

    def _state(self, child: Child) -> bytes:
        ports = sorted(
            port
            for pair in self._cuts
            if child.name in pair
            for other in pair - {child.name}
            for port in self._children[other].ports.values()
        )
        service = child.name.partition("/")[0]
        # The proxy of the sentinels also leads to the Redis servers that they announce.
        ruled = "redis" if service == "sentinel" and service in self._upstream else service
        state = {
            "ports": ports,
            "clients": child.name in self._cut_from_clients,
            "delay_ms": self._delays.get(child.name, 0),
            "advanced_ms": self._advanced.get(service, 0),
            "elapsed_ms": self._elapsed.get(service, 0),
            "cache_resets": self._cache_resets,
            "rules": [] if self._rules is None else self._rules.active(ruled),
            "log": request_log.path_of(self._folder, child.name),
        }
        return json.dumps(state).encode()

    def _is_paused(self, child: Child) -> bool:
        return child.process is not None and self._paused.get(child.name) is child.process

    def _broadcast(self, *, await_paused: bool = False) -> tuple[Condition, str]:
        """Send each member its fault state. A paused member reads it when it resumes."""
        fault_states = {
            name: self._state(child) for name, child in self._children.items() if child.fault_channel is not None
        }
        for name, state in fault_states.items():
            channel = self._children[name].fault_channel
            if channel is not None and self._sent[name] != state:
                with suppress(OSError):  # The request then times out.
                    self._send_state(name, channel, state)

        def held() -> bool:
            # Another client may have changed the state meanwhile.
            return all(
                self._held.get(name, -1) in map(zlib.crc32, (state, self._state(self._children[name])))
                or self._children[name].process is None
                or (not await_paused and self._is_paused(self._children[name]))
                for name, state in fault_states.items()
            )

        return held, "the network fault update"

    # ---- Clock faults

    def _advance(self, service: str, seconds: float) -> tuple[Condition, str]:
        """Advance a service's clock in two phases: all members apply the offset before any of them expires anything.

        This is necessary because a member may query the others for the age of an entry.
        """
        children = [child for child in self._children.values() if child.name.startswith(f"{service}/")]
        if not children:
            names = dict.fromkeys(name.partition("/")[0] for name in self._children)
            raise UsageError(f"there is no service {service!r}; the services are: {', '.join(names)}")
        if children[0].no_clock_advance_reason:
            raise UsageError(f"the clock cannot be advanced for {service}: {children[0].no_clock_advance_reason}")
        if not self._network:
            raise UsageError("the clock can only be advanced with `quorate up --faults`")
        before = self._advanced.get(service, 0)
        if not (seconds > 0 and before / 1000 + seconds <= _ADVANCE_MAX // SECOND):
            raise UsageError(
                f"the clock advance must be above 0 and at most {_ADVANCE_MAX // SECOND} s in total, found {seconds:g}"
            )
        self._advanced[service] = before + round(seconds * 1000)
        counted, _ = self._broadcast(await_paused=True)
        finished: Condition | None = None

        def passed() -> bool:
            nonlocal finished
            if finished is None and counted():
                self._elapsed[service] = self._advanced[service]
                finished, _ = self._broadcast(await_paused=True)
            return finished is not None and finished()

        return passed, f"{service} {seconds:g} s later"
