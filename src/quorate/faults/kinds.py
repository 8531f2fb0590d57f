"""One class for each kind of fault.

If ``FaultPolicy.arrived`` returns a fault, the interceptor calls its ``before`` method before the server sees the
request. If ``FaultPolicy.responded`` returns one, the interceptor calls ``after`` before the client sees the response.
Both methods control the connection through a ``Link``.
"""

import os
import signal
from collections.abc import Callable
from functools import partial
from typing import ClassVar, Final, Protocol, Self

from quorate.faults import protocols
from quorate.faults.clients import Sender
from quorate.faults.policy import Exchange, Fault, Link
from quorate.faults.rules import RequestRules, Rule


class RuleContext(Protocol):
    """The part of the ``injector`` that a ``RuleFault`` uses."""

    rules: RequestRules

    def kill(self, sender: Sender, rule: Rule) -> None: ...


class RuleFault(Fault):
    """A fault that rules can name."""

    action: ClassVar[str] = ""
    """The fault's name in rules."""
    options: ClassVar[tuple[str, ...]] = ()
    """The extra fields that a rule for this fault may have."""
    always_after: ClassVar[bool] = False
    """Whether the fault is always injected after the request is executed, as if the rule had ``after_commit``."""
    needs_client: ClassVar[bool] = True
    """Whether the fault counts as fired only if the client is still connected after the request was executed.

    This matters only for requests that have no response, such as Produce with acks=0.
    """

    @classmethod
    def of_rule(cls, rule: Rule, exchange: Exchange, context: RuleContext) -> Self:
        """Return the fault of a rule that fires now."""
        return cls()

    @classmethod
    def can_hit(cls, rule: Rule, exchange: Exchange) -> bool:
        """Return whether this fault can be injected into a request that matches the rule."""
        return True


class AwaitResponse(Fault):
    """Waits for a request's response, so that a fault can be injected after the request is executed.

    If the request has no response, a no-op is sent after it, and the response to the no-op is used instead.

    With ``alone``, later requests wait for the response. If the server rejects this request, the fault can then still
    be injected into the next one.
    """

    def __init__(self, *, alone: bool) -> None:
        self._alone = alone

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        request = exchange.request
        if self._alone and not request.streams:
            link.wait()
            exchange.then = link.proceed
        return message if request.has_response else message + link.mark(exchange)


class DropResponse(RuleFault):
    """Executes the request and those in flight behind it, and closes the connection instead of responding."""

    action = "drop_response"
    always_after = True
    needs_client = False

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        link.drain()


class DropRequest(RuleFault):
    """Closes the connection without executing the request. Earlier requests still get their responses."""

    action = "drop_request"

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        link.wait()
        exchange.stopped_by = self
        return link.mark(exchange)

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        link.silence()
        link.close()


class Error(RuleFault):
    """Responds with the error ``name``."""

    action = "error"
    options = ("error", "after_commit")
    needs_client = False

    def __init__(self, name: str) -> None:
        self.name = name

    @classmethod
    def of_rule(cls, rule: Rule, exchange: Exchange, context: RuleContext) -> Self:
        return cls(rule.error)

    @classmethod
    def can_hit(cls, rule: Rule, exchange: Exchange) -> bool:
        return exchange.sender.adapter.can_fail(exchange.request, rule.error)

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        exchange.stopped_by = self
        exchange.request.injected_error = self.name
        return link.mark(exchange)

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        if error := link.adapter.error(exchange.request, self.name, response):
            link.replace_response(exchange, self.name, error)
        else:
            link.silence()
            link.close()


class Hold(RuleFault):
    """Holds a request or a response, and the later ones of its connection, until ``release``."""

    def __init__(self) -> None:
        self._resume: Callable[[], object] | None = None

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        link.wait()
        self._resume = partial(link.loop.call_soon, link.proceed, message)
        return b""

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        if link.hold_output():
            self._resume = partial(link.loop.call_soon, link.release_output)

    def release(self) -> None:
        """Let the connection go on. A request whose client has gone meanwhile is not executed."""
        resume, self._resume = self._resume, None
        if resume is not None:
            resume()


class Delay(Hold):
    """Delays a request by the rule's ``ms``. As on a slow network, it is delivered even if the client has given up."""

    action = "delay"
    options = ("ms",)

    @classmethod
    def of_rule(cls, rule: Rule, exchange: Exchange, context: RuleContext) -> Self:
        fault = cls()
        context.rules.delay(rule, fault.release)
        return fault

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        link.stop_reading()
        return super().before(link, exchange, message)


class DelayResponse(Delay):
    """Delays a response by the rule's ``ms``."""

    action = "delay_response"
    always_after = True

    @classmethod
    def can_hit(cls, rule: Rule, exchange: Exchange) -> bool:
        return exchange.request.has_response


class Crash(RuleFault):
    """Kills this process, which is the server."""

    action = "crash"
    options = ("after_commit",)

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        self.after(link, exchange, b"")
        return b""

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        link.silence()
        os.kill(os.getpid(), signal.SIGKILL)


class KillClient(RuleFault):
    """Kills the sender by calling ``kill``, and then ends the connection."""

    action = "kill_client"
    options = ("after_commit", "ancestor")

    def __init__(self, kill: Callable[[], object]) -> None:
        self._kill = kill

    @classmethod
    def of_rule(cls, rule: Rule, exchange: Exchange, context: RuleContext) -> Self:
        return cls(partial(context.kill, exchange.sender, rule))

    @classmethod
    def can_hit(cls, rule: Rule, exchange: Exchange) -> bool:
        return not exchange.request.own and exchange.sender.may_kill(rule)

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        self.after(link, exchange, b"")
        return b""

    def after(self, link: Link, exchange: Exchange, response: bytes) -> None:
        link.silence()
        self._kill()
        link.abort()


class Expire(RuleFault):
    """Ends the sender's session or group membership, if it has one, just before the request is executed."""

    action = "expire"

    @classmethod
    def can_hit(cls, rule: Rule, exchange: Exchange) -> bool:
        return not exchange.request.own and bool(exchange.sender.expirable(exchange.request))

    def before(self, link: Link, exchange: Exchange, message: bytes) -> bytes:
        sessions = exchange.sender.expire(exchange.request)
        if not sessions:
            return message
        link.wait()
        link.stop_reading()
        then = link.close if link.adapter.closes_with_session else partial(link.proceed, message)
        return link.end_sessions(sessions, then)


_OF_RULES: Final[tuple[type[RuleFault], ...]] = (
    *(DropResponse, DropRequest, Error, Delay, DelayResponse),
    *(Crash, KillClient, Expire),
)
KINDS: Final = {kind.action: kind for kind in _OF_RULES}
"""The faults that rules can name, by action."""


def failure_for(exchange: Exchange) -> Fault:
    """Return a fault that refuses the request. It is chosen so that the driver reports it to the application."""
    error = protocols.load(exchange.service).refusals.get(exchange.request.operation)
    if error and exchange.sender.adapter.can_fail(exchange.request, error):
        return Error(error)
    return DropRequest()
