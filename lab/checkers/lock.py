"""The sequential specification of a lock. ``models`` lists its operations and results."""

from collections.abc import Iterator
from typing import Any

from lab.checkers.history import Operation
from lab.checkers.models import INCONSISTENT, Call, Model

_ACQUIRE, _HELD, _RELEASE, _NOT_HELD, _LOST = range(5)


class Lock(Model):
    """A mutex with optional increasing fencing tokens. The state is ``(holder, last token)``, and each may be None."""

    name = "lock"
    pure = frozenset({_HELD, _NOT_HELD})
    initial: Any = (None, None)

    def __init__(self) -> None:
        self.codes = {
            "acquire": _ACQUIRE, "release": _RELEASE, "lost": _LOST, "lock": _ACQUIRE, "unlock": _RELEASE,
            "expire": _LOST,
        }  # fmt: skip

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        if operation.outcome == "fail":
            return
        value, result = operation.value, operation.result
        owner = operation.process
        if isinstance(value, dict) and "owner" in value:
            owner = str(value["owner"])
        if result is False and code != _LOST:
            yield Call(operation, _HELD if code == _ACQUIRE else _NOT_HELD, owner=owner)
            return
        token = None
        if code == _ACQUIRE:
            token = result.get("token", result.get("fence")) if isinstance(result, dict) else result
            token = token if type(token) is int else None
        yield Call(operation, code, seen=token, owner=owner)

    def step(self, state: Any, call: Call) -> Any:
        holder, last = state
        code = call.code
        if code == _ACQUIRE:
            token = call.seen
            if holder is not None or (token is not None and last is not None and token <= last):
                return INCONSISTENT
            return (call.owner, last if token is None else token)
        if code == _RELEASE:
            return (None, last) if holder == call.owner else INCONSISTENT
        if code == _HELD:
            return INCONSISTENT if holder is None else state
        if code == _NOT_HELD:
            return INCONSISTENT if holder == call.owner else state
        return (None, last) if holder == call.owner else state

    def explain(self, state: Any, call: Call) -> str:
        holder, last = state
        if call.code == _ACQUIRE:
            if holder is not None:
                return f"{call.owner} acquired the lock, which {holder} holds"
            return f"{call.owner} was given the token {call.seen}, the last one was {last}"
        if call.code == _HELD:
            return "it found the lock held, which is free"
        if call.code == _NOT_HELD:
            return f"{call.owner} got the reply that it did not hold the lock, but it does"
        return f"{call.owner} released the lock, which {'is free' if holder is None else f'{holder} holds'}"

    def describe(self, state: Any) -> str:
        holder, last = state
        held = "free" if holder is None else f"held by {holder}"
        return held if last is None else f"{held}, last token {last}"

    def prepare(self, calls: list[Call]) -> list[Call]:
        # An unknown acquire by an owner that never releases can only block others, so it can be omitted. It is needed
        # only if some call found the lock held.
        if any(call.code == _HELD for call in calls):
            return calls
        leaves = {call.owner for call in calls if call.code in (_RELEASE, _LOST)}
        return [call for call in calls if call.known or call.code != _ACQUIRE or call.owner in leaves]
