"""Runs the steps of the store's intent resolution inside a member, on behalf of Consul's clients.

A member holds all shards, so it reads transaction decisions locally.
"""

from collections.abc import Callable, Sequence
from typing import TypeVar

from quorate.common.environment import Environment
from quorate.common.time_units import SECOND
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import commands, intent_resolver, wire
from quorate.kv.protocol.intent_resolver import Get, Pause, Settle, Submit, Work
from quorate.kv.protocol.results import Locker, Result, unpack_result
from quorate.kv.server.forwarder import OUTCOME_UNKNOWN, Forwarder
from quorate.kv.server.server import KvServer
from quorate.kv.server.service import KvService
from quorate.kv.store.intents import Intent

WAIT = 2 * SECOND
"""The time that a write waits for transactions that lock its keys."""
Value = TypeVar("Value")
Callback = Callable[[Value | HttpError], None]
Attempt = Callable[[Callback[Result]], None]
"""Runs a client's command once."""


class IntentResolver:
    """Finishes the transactions whose intents block a request. ``by`` is this member's name."""

    def __init__(self, env: Environment, server: KvServer, forwarder: Forwarder, by: str) -> None:
        self._env = env
        self._server = server
        self._forwarder = forwarder
        self.by = by

    def retry_blocked(
        self, service: KvService, kind: int, body: bytes, first: Result, again: Attempt, callback: Callback[Result]
    ) -> None:
        """Retry a command that transactions blocked. ``first`` is its first result, which names them."""

        def ended(result: Result | HttpError) -> None:
            if isinstance(result, Result) and result.status == commands.LOCKED:
                result = locked(result.lockers)
            callback(result)

        work = intent_resolver.execute(kind, body, service.replica.group, WAIT / SECOND, first=first)
        self.run(work, ended, again=again)

    def settle(self, found: Sequence[tuple[KvService, Intent]], callback: Callback[bool]) -> None:
        """Finish the transactions that are decided. ``callback`` receives whether there was one."""

        def resolve_all() -> Work[bool]:
            finished = False
            for service, intent in found:
                finished = (yield from intent_resolver.settle(intent, service.replica.group, self.by)) or finished
            return finished

        self.run(resolve_all(), callback)

    def run(
        self, work: Work[Value], callback: Callback[Value], response: object = None, again: Attempt | None = None
    ) -> None:
        """Run ``work``, and pass its result or error to ``callback``. ``again`` retries the client's command."""
        while True:
            try:
                step = work.send(response)
            except StopIteration as end:
                callback(end.value)
                return
            except RemoteProtocolError as error:
                callback(HttpError(500, str(error)))
                return
            if not isinstance(step, intent_resolver.Clock):
                break
            response = self._env.wall_ms() / 1000

        def done(response: object) -> None:
            if isinstance(response, HttpError):
                work.close()
                callback(response)
            else:
                self.run(work, callback, response, again)

        if isinstance(step, Get):
            self._read_key(step.key, done)
        elif isinstance(step, Settle):
            self.run(intent_resolver.settle(step.locker, step.group, self.by), done)
        elif isinstance(step, Submit) and step.own and again is not None:
            again(done)
        elif isinstance(step, Submit):
            shards = self._server.shards
            service = shards.of_group(step.group) if step.group else shards.of_key(step.key)
            assert service is not None, f"group {step.group}, which reported an intent"
            command = commands.pack_command(step.kind, step.body)
            self._forwarder.submit(service, command, lambda status, body: done(result_of(status, body)))
        else:
            assert isinstance(step, Pause)
            self._env.call_at(self._env.now() + int(step.seconds * 1e9), lambda: done(None))

    def _read_key(self, key: bytes, done: Callable[[object], None]) -> None:
        service = self._server.shards.of_key(key)

        def ready(fresh: bool) -> None:
            done(service.machine.store.current.get(key) if fresh else HttpError(500, NO_LEADER))

        service.read(ready)


def locked(lockers: Sequence[Locker]) -> HttpError:
    """Return the error for keys that undecided transactions lock."""
    names = ", ".join(dict.fromkeys(locker.transaction for locker in lockers[:5]))
    return HttpError(500, f"keys are locked by transaction {names}, which is not decided yet")


def result_of(status: int, body: bytes) -> Result | HttpError:
    """Convert the response to a forwarded command into a result or an error."""
    if status == wire.DONE:
        return unpack_result(body)
    if status == wire.REFUSED:
        return HttpError(400, body.decode("utf-8", "replace"))
    if status == wire.UNKNOWN:
        return HttpError(500, OUTCOME_UNKNOWN)
    return HttpError(500, NO_LEADER)
