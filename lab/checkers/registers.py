"""The sequential specification of transactions over several registers. ``models`` lists its operations."""

from collections.abc import Iterator
from typing import Any

from lab.checkers.history import Operation
from lab.checkers.models import INCONSISTENT, Call, Model
from lab.checkers.values import freeze, show
from quorate.errors import UsageError

_READS, _WRITES = range(2)
_NAMES = {"r": False, "read": False, "w": True, "write": True}


class Registers(Model):
    """Registers that transactions read and write atomically.

    The state is a set of ``(key, value)`` without the registers that were never written. A call's argument has
    ``(is a write, key, value)`` for each step.
    """

    name = "registers"
    pure = frozenset({_READS})

    def __init__(self, initial: Any = None) -> None:
        if initial is not None and not isinstance(initial, dict):
            raise UsageError(f"the initial state is {show(initial)}, expected a map of registers and values")
        self.codes = {"txn": _WRITES}
        self.initial = frozenset((freeze(key), freeze(value)) for key, value in (initial or {}).items())

    def key(self, operation: Operation) -> Any:
        return None if operation.key is None else freeze(operation.key)

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        if operation.outcome == "fail":
            return
        known = operation.outcome == "ok"
        steps = tuple(self._steps(operation.result if known else operation.value, known))
        if steps:
            yield Call(operation, _WRITES if any(writes for writes, _, _ in steps) else _READS, steps)

    def _steps(self, steps: Any, known: bool) -> Iterator[tuple[bool, Any, Any]]:
        if not isinstance(steps, list | tuple):
            raise UsageError(f"a transaction of {show(steps)}, expected a list of [name, key, value]")
        for step in steps:
            if not isinstance(step, list | tuple) or len(step) != 3 or step[0] not in _NAMES:
                raise UsageError(f'a step {show(step)}, expected ["r", key, value] or ["w", key, value]')
            writes = _NAMES[step[0]]
            if writes or (known and not (step[2] is None and self.null_unknown)):
                yield writes, freeze(step[1]), freeze(step[2])

    def step(self, state: Any, call: Call) -> Any:
        held = dict(state)
        for writes, key, value in call.argument:
            if writes:
                held[key] = value
            elif held.get(key) != value:
                return INCONSISTENT
        return state if call.code == _READS else frozenset(held.items())

    def explain(self, state: Any, call: Call) -> str:
        held = dict(state)
        for writes, key, value in call.argument:
            if writes:
                held[key] = value
            elif held.get(key) != value:
                return f"it read {show(value)} of {show(key)}, which holds {show(held.get(key))}"
        return ""

    def describe(self, state: Any) -> str:
        return ", ".join(sorted(f"{show(key)} holds {show(value)}" for key, value in state)) or "nothing is written"

    def prepare(self, calls: list[Call]) -> list[Call]:
        # As for one register, an unknown write that was never read can be omitted.
        seen = {(key, value) for call in calls if call.known for writes, key, value in call.argument if not writes}
        return [call for call in calls if call.known or any((key, value) in seen for _, key, value in call.argument)]
