"""Executes the requests of ``quorate fault``, the console and ``quorate.testing`` in the supervisor.

``cluster.messages`` defines the requests. No method blocks: each returns a ``Completion``, which
``cluster.control_socket`` sends once the request has taken effect. An invalid request raises UsageError, and changes
nothing.
"""

import os
import selectors
import signal
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from quorate.cluster import messages
from quorate.cluster.child import Child
from quorate.cluster.control_socket import Completion, ControlSocket
from quorate.cluster.fault_state import FaultState
from quorate.cluster.member import MemberSpec
from quorate.cluster.messages import Access, Event, MemberStatus, RequestLogs
from quorate.cluster.services import HOST, SERVICES
from quorate.common.time_units import DAY, HOUR, MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.process.sd_notify import ELECTING

if TYPE_CHECKING:
    from quorate.faults.rule_book import RuleBook

_ADVANCE_MAX: Final = 100 * 366 * DAY
"""The maximum offset of a service's clock."""
_DELAY_MAX: Final = 1 * HOUR
"""The maximum network delay."""
_EVENTS_MAX: Final = 1000


class ControlServer:
    """Serves the control socket on the supervisor's selector."""

    def __init__(
        self,
        children: Sequence[Child],
        selector: selectors.BaseSelector,
        folder: str,
        path_file: str,
        faults_enabled: bool,
        faults_api: Mapping[str, str],
        shutdown: Callable[[], None],
        owner: int,
    ) -> None:
        """Start listening.

        Args:
            children: The processes that the requests control.
            selector: The supervisor's selector, with which the sockets are registered.
            folder: The directory in which the socket is created.
            path_file: The file in the data folder to which the socket's path is written.
            faults_enabled: Whether the members accept a ``FaultState``.
            faults_api: The value of ``Access.faults_api``.
            shutdown: Makes the supervisor stop.
            owner: The process that started the cluster for its tests, or 0.
        """
        self._children = children
        self._services: dict[str, list[Child]] = {}
        for child in children:
            self._services.setdefault(child.member.service, []).append(child)
        self._access = _access([child.member for child in children], os.path.dirname(path_file), faults_api)
        self._folder = folder
        self._faults_enabled = faults_enabled
        self._shutdown = shutdown
        self._owner = self._test_process = owner
        self._events: deque[Event] = deque(maxlen=_EVENTS_MAX)
        self._cleared: dict[str, float] = {}
        self.faults = FaultState(children, selector, folder)
        self.socket = ControlSocket(selector, os.path.join(folder, "control"), path_file, self._execute)

    def close(self) -> None:
        self.socket.close()
        self.faults.close()

    def record(self, member: str, what: str, *, fault: bool = False, election: bool = False) -> None:
        """Note an ``Event`` for the console's timeline."""
        self._events.append(Event(time.time(), member, what, fault, election))

    def _execute(self, request: messages.Request) -> Completion:
        if isinstance(request, messages.Query):
            return Completion(result=self._query(request))
        if isinstance(request, messages.Fault):
            return self._inject(request)
        match request:
            case messages.Serve(names):
                awaited = [self._find(name) for name in names] or self._children
                shown = ", ".join(child.name for child in awaited)
                return Completion(lambda: all(map(self._has_settled, awaited)), f"{shown} serving")
            case messages.ResetCaches():
                self.faults.cache_resets += 1
                return self._broadcast()
            case messages.MayReset(service):
                if all(name in self._access.upstream for name in ([service] if service else self._services)):
                    raise UsageError(f"reset never deletes data upstream, where {service or 'every service'} is")
                self._require_faults("reset deletes data, so it needs a cluster that was started")
            case messages.ClearRequests(service) if service in self._services:
                self._cleared[service] = time.time()
            case messages.TestProcess(pid):
                self._test_process = pid
            case messages.Shutdown():
                self._shutdown()
        return Completion()

    def _find(self, name: str) -> Child:
        """Return the child named ``service/number`` or ``service/role``, or by its container. Raises UsageError."""
        for child in self._children:
            if name and name in (child.name, f"{child.member.service}/{child.role}", child.member.container):
                return child
        names = ", ".join(child.name for child in self._children)
        raise UsageError(f"there is no member {name!r} now; the members are: {names}")

    def _require_faults(self, error: str) -> None:
        if not self._faults_enabled:
            raise UsageError(f"{error} with `quorate up --faults`")

    # ---- Queries

    def _query(self, query: messages.Query) -> object:
        match query:
            case messages.Members():
                return [self._status(child) for child in self._children]
            case messages.Events():
                return list(self._events)
            case messages.Describe():
                return self._access
            case messages.Rules():
                return [] if self.faults.rules is None else self.faults.rules.describe()
            case messages.Requests():
                self._require_faults("requests are logged only in a cluster that was started")
                return RequestLogs(self._folder, [child.name for child in self._children], self._cleared)

    def _status(self, child: Child) -> MemberStatus:
        member, unreachable = child.member, self.faults.unreachable[child]
        return MemberStatus(
            name=member.name,
            service=member.service,
            number=member.number,
            container=member.container,
            host=member.network.address if member.network else HOST,
            ports=dict(member.ports),
            address=member.address,
            endpoints=dict(member.endpoints),
            names=list(member.names),
            named=dict(member.named),
            published=dict(member.published),
            log=member.log,
            role=child.role,
            serves=child.serves,
            pid=child.process.pid if child.process is not None else 0,
            paused=child.paused,
            can_cut=self._faults_enabled and child.ours,
            cut=bool(unreachable) and len(unreachable) == len(self._children) - 1,
            lost=len(unreachable.intersection(self._services[member.service])),
        )

    def _has_settled(self, child: Child) -> bool:
        """Return whether the member is serving, or cannot serve because of an injected fault."""
        ensemble = self._services[child.member.service]
        running = {other for other in ensemble if not other.off and not other.paused}
        reached = running - self.faults.unreachable[child]
        lacks_quorum = child.ours and child.role == ELECTING and 2 * len(reached) <= len(ensemble)
        return child.serves or child.paused or lacks_quorum

    # ---- Faults

    def _inject(self, fault: messages.Fault) -> Completion:
        match fault:
            case messages.Heal():
                self.record("", "heal", fault=True)
                self.faults.heal()
                return self._broadcast()
            case messages.AddRule(fields):
                added = self._rule_book().add(fields, self._test_process)
                self.record(added["service"], added["rule"], fault=True)
                return self._broadcast(added)
            case messages.RemoveRules():
                return self._broadcast(self._rule_book().remove(fault.id))
            case messages.Advance():
                return self._advance(fault.service, fault.seconds)
            case messages.Delay():
                return self._delay(fault.member, fault.ms)
        child = self._find(fault.member)
        if child.member.upstream:
            raise UsageError(f"{child.name} is a proxy for upstream servers, which get only faults per request")
        completion = self._cut(child, fault) if isinstance(fault, messages.Cut) else _change_process(child, fault)
        self.record(child.name, messages.name_of(type(fault)), fault=True)
        return completion

    def _cut(self, child: Child, fault: messages.Cut) -> Completion:
        if not child.ours:
            raise UsageError(
                f"{child.name} is an external program, so its network cannot be cut; pause it, or cut off its peers"
            )
        self._require_faults("the network can only be cut")
        for other in [self._find(name) for name in fault.others] or self._children:
            self.faults.cut(child, other)
        if fault.clients:
            self.faults.cut_from_clients.add(child)
        return self._broadcast()

    def _delay(self, name: str, ms: float) -> Completion:
        is_container = any(name == child.member.container for child in self._children)
        children = self._services[name] if name in self._services and not is_container else [self._find(name)]
        self._require_faults("the network can only be delayed")
        for child in children:
            if not (child.ours or child.member.proxy):
                raise UsageError(f"{child.name} is an external program without a proxy, so it cannot be delayed")
        if not 0 <= ms <= _DELAY_MAX // MILLISECOND:
            raise UsageError(f"a delay is from 0 to {_DELAY_MAX // MILLISECOND} ms, found {ms:g}")
        for child in children:
            self.faults.delays_ms[child] = int(ms)
            self.record(child.name, "delay", fault=True)
        return self._broadcast()

    def _advance(self, service: str, seconds: float) -> Completion:
        if service not in self._services:
            raise UsageError(f"there is no service {service!r}; the services are: {', '.join(self._services)}")
        reason = SERVICES[service].no_clock_advance_reason
        if service in self._access.upstream:
            reason = "its servers are upstream, and use their own clocks"
        if reason:
            raise UsageError(f"the clock cannot be advanced for {service}: {reason}")
        self._require_faults("the clock can only be advanced")
        total = self.faults.advanced_ms.get(service, 0) / 1000 + seconds
        if not (seconds > 0 and total <= _ADVANCE_MAX // SECOND):
            raise UsageError(
                f"the clock advance must be above 0 and at most {_ADVANCE_MAX // SECOND} s in total, found {seconds:g}"
            )
        return Completion(self.faults.advance(service, round(seconds * 1000)), f"{service} {seconds:g} s later")

    def _rule_book(self) -> RuleBook:
        self._require_faults("faults per request need a cluster that was started")
        if self.faults.rules is None:
            from quorate.faults.rule_book import RuleBook

            intercepted = [child.member.service for child in self._children if child.ours or child.member.proxy]
            self.faults.rules = RuleBook(self._folder, intercepted, self._access.upstream, self._owner)
        return self.faults.rules

    def _broadcast(self, result: object = True) -> Completion:
        return Completion(self.faults.broadcast(), "the network fault update", result)


def _change_process(child: Child, fault: messages.MemberFault) -> Completion:
    if isinstance(fault, messages.Kill | messages.Stop):
        child.off = True
        if child.process is not None:
            child.process.send_signal(signal.SIGKILL if isinstance(fault, messages.Kill) else signal.SIGTERM)
        return Completion(lambda: child.process is None, f"the end of {child.name}")
    if isinstance(fault, messages.Start):
        child.off = False
        child.restart_at = 0.0
        return Completion(lambda: child.process is not None, f"the start of {child.name}")
    if child.process is None:
        raise UsageError(f"{child.name} is not running")
    pauses = isinstance(fault, messages.Pause)
    child.process.send_signal(signal.SIGSTOP if pauses else signal.SIGCONT)
    child.paused_process = child.process if pauses else None
    return Completion()


def _access(members: Sequence[MemberSpec], data_dir: str, faults_api: Mapping[str, str]) -> Access:
    endpoints: dict[str, list[str]] = {}
    credentials: dict[str, Mapping[str, str]] = {}
    for member in members:
        for endpoint, address in member.endpoints.items():
            endpoints.setdefault(endpoint, []).append(address)
            credentials.setdefault(member.service, member.credentials)
            credentials[address] = member.credentials
    return Access(
        os.path.realpath(data_dir),
        endpoints,
        credentials={key: found for key, found in credentials.items() if found},
        upstream={member.service: member.upstream for member in members if member.upstream},
        master_name=next((member.master_name for member in members if member.master_name), ""),
        faults_api=faults_api,
    )
