"""The sequential specification of a FIFO queue. ``models`` lists its operations and results."""

from collections.abc import Iterator
from typing import Any

from lab.checkers.history import NEVER, Operation
from lab.checkers.models import INCONSISTENT, Call, Model
from lab.checkers.values import freeze, show
from quorate.errors import UsageError

_ENQUEUE, _DEQUEUE, _DRAIN, _EMPTY = range(4)


class Item:
    """One value in a queue. Every occurrence of the value shares this object.

    Attributes:
        taken_from: The earliest step of the history at which it can be dequeued.
        taken_by: The latest such step.
        claimed: True if a dequeue with a known outcome takes it.
        takers: The invocation steps of the dequeues with unknown outcome, if only those can take it.
    """

    def __init__(self, value: Any) -> None:
        self.value = value
        self.taken_from = 0
        self.taken_by = NEVER
        self.claimed = False
        self.takers: list[int] | None = None

    def __repr__(self) -> str:
        return show(self.value)


class Queue(Model):
    """A FIFO queue.

    The state is ``(bound, unclaimed, items)``. ``items`` is the content. ``unclaimed`` counts the enqueued values that
    no known dequeue takes. ``bound`` is the step before which no later item can be dequeued.

    The order of two concurrent enqueues shows only when they are dequeued, which can be much later. Two rules save the
    search from guessing. An item is not enqueued behind one that is certainly dequeued after it. A dequeue with unknown
    outcome does not take an item that another is known to have taken. The rules need distinct values, as queue tests
    have.
    """

    name = "queue"
    pure = frozenset({_EMPTY})
    initial: Any = (0, 0, ())

    def __init__(self) -> None:
        self.codes = {
            "enqueue": _ENQUEUE, "dequeue": _DEQUEUE, "drain": _DRAIN, "push": _ENQUEUE, "pop": _DEQUEUE,
            "offer": _ENQUEUE, "poll": _DEQUEUE,
        }  # fmt: skip

    def calls(self, operation: Operation, code: int) -> Iterator[Call]:
        if operation.outcome == "fail" or (code == _ENQUEUE and operation.result is False):
            return
        if code == _ENQUEUE:
            if operation.value is None:
                raise UsageError(f"{operation.name} has no value")
            yield Call(operation, code, freeze(operation.value))
        elif code == _DEQUEUE:
            yield _dequeue(operation, operation.result)
        elif operation.outcome == "unknown":
            raise UsageError("a drain of unknown outcome cannot be checked: the number of dequeued values is unknown")
        elif not isinstance(operation.result, list | tuple):
            raise UsageError(f"the result of drain is {show(operation.result)}, expected a list")
        else:
            for value in operation.result:
                yield _dequeue(operation, value)

    def step(self, state: Any, call: Call) -> Any:
        code = call.code
        bound, unclaimed, items = state
        if code == _ENQUEUE:
            item = call.argument
            if item.taken_by < bound:
                return INCONSISTENT
            takers = item.takers
            if takers is None:
                return (max(bound, item.taken_from), unclaimed, (*items, item))
            # The first unclaimed item needs one such dequeue to leave the queue, the second needs two, and so on.
            begun = takers[unclaimed] if unclaimed < len(takers) else NEVER
            return (max(bound, begun), unclaimed + 1, (*items, item))
        if code == _EMPTY:
            return INCONSISTENT if items else state
        if call.known:
            matches = items and items[0] is call.argument
        else:
            matches = items and not items[0].claimed
        return (bound, unclaimed, items[1:]) if matches else INCONSISTENT

    def explain(self, state: Any, call: Call) -> str:
        held = f"the queue is {self.describe(state)}"
        if call.code == _ENQUEUE:
            return f"its value was dequeued before one enqueued earlier could be, {held}"
        if call.code == _EMPTY:
            return f"it found the queue empty, {held}"
        return (
            f"it took {show(call.seen)}, {held}"
            if call.known
            else f"another dequeue took the value that it could take, {held}"
        )

    def describe(self, state: Any) -> str:
        items = state[2]
        if len(items) > 8:
            return f"[{', '.join(map(str, items[:8]))} and {len(items) - 8} more]"
        return f"[{', '.join(map(str, items))}]" if items else "empty"

    def prepare(self, calls: list[Call]) -> list[Call]:
        # If no known dequeue returned the value of an unknown enqueue, it stayed or an unknown dequeue took it. Omit
        # it.
        seen = {call.seen for call in calls if call.code == _DEQUEUE and call.known}
        kept = [call for call in calls if call.known or call.code != _ENQUEUE or call.argument in seen]
        items: dict[Any, Item] = {}
        enqueued: dict[Any, int] = {}
        taken: dict[Any, list[Call]] = {}
        takers: list[int] = []
        for call in kept:
            if call.code == _ENQUEUE:
                call.argument = items.setdefault(call.argument, Item(call.argument))
                enqueued[call.argument.value] = enqueued.get(call.argument.value, 0) + 1
            elif call.code == _DEQUEUE:
                call.argument = items.setdefault(call.seen, Item(call.seen))
                if call.known:
                    taken.setdefault(call.seen, []).append(call)
                else:
                    takers.append(call.began)
        takers.sort()
        for value, item in items.items():
            takes = taken.get(value, [])
            if enqueued.get(value, 0) > 1 or len(takes) > 1:
                continue
            if takes:
                item.taken_from, item.taken_by, item.claimed = takes[0].began, takes[0].finished, True
            else:
                item.takers = takers
        return kept


def _dequeue(operation: Operation, value: Any) -> Call:
    empty = value is None and operation.outcome == "ok"
    return Call(operation, _EMPTY if empty else _DEQUEUE, seen=freeze(value))
