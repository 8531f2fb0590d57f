"""The sequential specification of a node with one service and one check, its sessions, and one key that they lock."""

from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from lab.checkers.history import Operation
from lab.checkers.models import INCONSISTENT, Call, Model
from quorate.servers.registry.state.records import PASSING


class State(NamedTuple):
    """The default values stand for a missing node, service, check, key or holder."""

    node: bool = False
    port: int = 0
    check: str = ""
    sessions: frozenset[str] = frozenset()
    value: int = 0
    holder: str = ""


Outcome = tuple[State, object]
"""The state after an operation, and its result."""


def _keep_sessions(state: State, sessions: frozenset[str]) -> State:
    return state._replace(sessions=sessions, holder=state.holder if state.holder in sessions else "")


def _set_check(state: State, status: str) -> State:
    """Set or remove the check. All sessions depend on it."""
    return _keep_sessions(state._replace(check=status), state.sessions if status == PASSING else frozenset())


def _create_session(state: State, session: str) -> Outcome:
    return (state._replace(sessions=state.sessions | {session}), True) if state.check == PASSING else (state, False)


def _acquire(state: State, session: str, value: int) -> Outcome:
    if session not in state.sessions or state.holder not in ("", session):
        return state, False
    return state._replace(value=value, holder=session), True


def _release(state: State, session: str, value: int) -> Outcome:
    return (state._replace(value=value, holder=""), True) if state.holder == session else (state, False)


def _lock_and_register(state: State, session: str, number: int) -> Outcome:
    locked, acquired = _acquire(state, session, number)
    return (locked._replace(port=number), True) if acquired else (state, False)


def _put_and_register(state: State, number: int) -> Outcome:
    return (state._replace(value=number, port=number), True) if state.node else (state, False)


READS: Final[dict[str, Callable[..., Outcome]]] = {
    "get_key": lambda state: (state, (state.value, state.holder)),
    "get_service": lambda state: (state, state.port),
    "get_session": lambda state, session: (state, session in state.sessions),
    "get_both": lambda state: (state, state.port and (state.port, state.value, state.holder)),
}
WRITES: Final[dict[str, Callable[..., Outcome]]] = {
    "register": lambda state, port: (state._replace(node=True, port=port), True),
    "deregister": lambda state: (state._replace(port=0), True),
    "set_check": lambda state, status: (_set_check(state._replace(node=True), status), True),
    "remove_check": lambda state: (_set_check(state, ""), True),
    "remove_node": lambda state: (_set_check(state._replace(node=False, port=0), ""), True),
    "create_session": _create_session,
    "destroy_session": lambda state, session: (_keep_sessions(state, state.sessions - {session}), True),
    "acquire": _acquire,
    "release": _release,
    "put": lambda state, value: (state._replace(value=value), True),
    "delete": lambda state: (state._replace(value=0, holder=""), True),
    "lock_and_register": _lock_and_register,
    "put_and_register": _put_and_register,
}
_Steps = Mapping[str, Callable[..., tuple[Any, object]]]


class StepModel(Model):
    """A model whose operations are functions of the state and their arguments, which return a state and a result.

    An operation's value is the tuple of its arguments. That of ``create_session`` has the new session's ID.
    """

    def __init__(self, name: str, initial: Hashable, reads: _Steps, writes: _Steps) -> None:
        self.name = name
        self.initial = initial
        self.reads = reads
        self.pure = frozenset(range(len(reads)))
        self.codes = {name: code for code, name in enumerate([*reads, *writes])}
        self._steps = [*reads.values(), *writes.values()]

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        # No client can use a session whose ID was lost.
        matters = code not in self.pure and operation.name != "create_session"
        if operation.outcome == "ok" or (operation.outcome == "unknown" and matters):
            yield Call(operation, code, operation.value, operation.result)

    def step(self, state: Any, call: Call) -> Any:
        after, result = self._steps[call.code](state, *call.argument)
        if call.known and result != call.seen:
            return INCONSISTENT
        return state if after == state else after

    def explain(self, state: Any, call: Call) -> str:
        return f"it returned {call.seen}, expected {self._steps[call.code](state, *call.argument)[1]}"
