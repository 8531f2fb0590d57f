"""The policy of a member or a proxy process. It applies the supervisor's rules, and writes the request log.

A client that a rule kills may also be connected to other members, so the kill is recorded in a file. Each member checks
for that file whenever it loses a connection that has a session.
"""

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from quorate.common.environment import Handler
from quorate.faults.adapter import AnyAdapter
from quorate.faults.clients import ProcessSessions, Sender
from quorate.faults.framing import InputBudget
from quorate.faults.interceptor import Interceptor
from quorate.faults.kinds import KINDS, AwaitResponse
from quorate.faults.policy import Exchange, Fault, FaultPolicy
from quorate.faults.request import RequestOutcome
from quorate.faults.request_log import NO_RESPONSE, LogWriter
from quorate.faults.rules import RequestRules, Rule, confirm, refund
from quorate.runtime.net.asyncio_environment import Interception


class Injector(FaultPolicy):
    """Applies the rules and writes the request log in one process. The supervisor sends it each change of the rules."""

    def __init__(self, hook: Interception) -> None:
        self._hook = hook
        self.rules = RequestRules()
        self._folder: str = os.path.dirname(hook.state["log"])
        self._log = LogWriter(hook.state["log"])
        self._budget = InputBudget()
        self._sessions: ProcessSessions = {}
        self._deferred: dict[Exchange, Rule] = {}
        """The rules that have matched a request, and will inject their faults when its response arrives."""
        hook.changed = self._update
        self._update(hook.state)

    def _update(self, state: Mapping[str, Any]) -> None:
        self.rules.update([Rule(*fields) for fields in state["rules"]])
        self.armed = bool(self.rules.active)

    def wrap(self, adapter: AnyAdapter, handler: Handler) -> Interceptor:
        """Return the interceptor for one connection."""
        return Interceptor(self._hook.loop, self, adapter, handler, self._sessions, self._budget)

    def intercept(self, ports: Iterable[int], adapter: Callable[[], AnyAdapter]) -> None:
        """Wrap each new connection on these ports in an interceptor with its own adapter."""
        for port in ports:
            self._hook.wrappers[port] = lambda handler: self.wrap(adapter(), handler)

    def arrived(self, exchange: Exchange) -> Fault | None:
        request = exchange.request
        if not request.own:
            pid = exchange.sender.process.pid
            exchange.number = self._log.arrived(
                exchange.service, pid, request.client, request.operation, request.names, request.write
            )
        if not (self.armed and exchange.can_fault):
            return None
        rule = self.rules.fire(exchange.service, request, lambda rule: KINDS[rule.action].can_hit(rule, exchange))
        if rule is None:
            return None
        if not rule.after_commit:
            return self._fault(rule, exchange)
        self._deferred[exchange] = rule
        if not (request.has_response or KINDS[rule.action].needs_client) and confirm(rule):
            self._note(rule, exchange)
        return AwaitResponse(alone=not rule.error)

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> Fault | None:
        rule = self._deferred.pop(exchange, None)
        if rule is None:
            return None
        if exchange.action:  # ``arrived`` has already called ``confirm`` for this rule.
            return self._fault(rule, exchange)
        if outcome.error and exchange.request.write:
            refund(rule, "the server rejected the request")
        elif not exchange.can_fault:
            refund(rule, "the response was lost anyway")
        elif confirm(rule):
            return self._fault(rule, exchange)
        return None

    def abandoned(self, exchange: Exchange) -> None:
        rule = self._deferred.pop(exchange, None)
        if rule is not None and not exchange.action:
            refund(rule, "the connection was closed first")

    def _fault(self, rule: Rule, exchange: Exchange) -> Fault:
        self._note(rule, exchange)
        return KINDS[rule.action].of_rule(rule, exchange, self)

    def _note(self, rule: Rule, exchange: Exchange) -> None:
        exchange.action = rule.action
        self._log.update(exchange.number, NO_RESPONSE, rule.action)
        self._log.flush()

    def delivered(self, exchange: Exchange, error: str) -> None:
        self._log.update(exchange.number, error, exchange.action)

    def flush(self) -> None:
        self._log.flush()

    def kill(self, sender: Sender, rule: Rule) -> None:
        """Kill a client, and let all members know."""
        with suppress(OSError):  # If the file cannot be written, the client's sessions last until they time out.
            open(self._death_record(sender), "wb").close()
        sender.kill(rule)

    def was_killed(self, sender: Sender) -> bool:
        return os.path.exists(self._death_record(sender))

    def _death_record(self, sender: Sender) -> str:
        return os.path.join(self._folder, f"killed-{sender.process.identity}")
