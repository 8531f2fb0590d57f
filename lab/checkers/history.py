"""The history of client operations and their outcomes, which every checker reads.

An operation is invoked, and completes at most once with one of these outcomes:

- ``ok``: It took effect, and ``result`` is its reply.
- ``fail``: It certainly had no effect.
- ``unknown``: The reply was lost. It may have taken effect once, at any time after its invocation. An operation that
  never completed is also unknown.

``began`` and ``finished`` count the history's own steps, so they order events even if two times are equal. Times are
integer nanoseconds of any one clock, virtual or monotonic. The simulation, tests with real processes and users' own
tests all use this recorder. It is thread-safe.

A history file has JSON lines in the order of the events, so that it can be written incrementally::

    {"quorate-history": 1, "model": "kv"}
    {"type": "invoke", "id": 0, "process": "c1", "name": "put", "key": "x", "value": 3, "time": 1200}
    {"type": "ok", "id": 0, "result": null, "time": 1900}

The ``type`` of a completion is its outcome, and ``id`` numbers the invocations. ``model`` and ``key`` are omitted if
there is none. A value that JSON cannot represent is written as its ``repr``. ``history_reader`` reads these files.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Literal, TextIO

from quorate.common.time_units import SECOND

Completion = Literal["ok", "fail", "unknown"]

NEVER: Final = 1 << 62
"""The ``ended`` and ``finished`` of an operation that has not completed."""

FORMAT: Final = 1
HEADER: Final = "quorate-history"
"""The key in a file's first line whose value is the format version."""


class Operation:
    """One call of one client.

    A ``process`` is sequential: it has one open operation at a time, unless the checker allows more. The model defines
    ``name`` and the shapes of ``value`` and ``result`` (see ``checkers.models``). ``key`` is the key by which the model
    can split the history, or None.
    """

    def __init__(self, process: str, name: str, key: Any, value: Any, invoked: int, began: int) -> None:
        self.process = process
        self.name = name
        self.key = key
        self.value = value
        self.invoked = invoked
        self.began = began
        self.ended = NEVER
        self.finished = NEVER
        self.outcome: Completion = "unknown"
        self.result: Any = None

    def __repr__(self) -> str:
        key = "" if self.key is None else f" {self.key!r}"
        return (
            f"{self.process} {self.name}{key} {self.value!r} -> {self.outcome} {self.result!r} [{self.began} "
            f"{self.finished}]"
        )


class History:
    """A recorder of operations, which it keeps in invocation order.

    Args:
        clock: Returns the time in nanoseconds.
        model: The name of the model to check it with (see ``checkers.table``), or None to choose one later.
        stream: Receives each line of the file format as it happens. The caller closes it.
    """

    def __init__(
        self, clock: Callable[[], int] = time.monotonic_ns, *, model: str | None = None, stream: TextIO | None = None
    ) -> None:
        self.operations: list[Operation] = []
        self.model = model
        self.source: str | None = None
        """The file that the history was read from."""
        self.lines: list[int] = []
        """The line number of each operation's invocation in ``source``."""
        self._last_ok: dict[str, int] = {}
        """The latest invocation time of a successful operation, by name."""
        self._clock = clock
        self._steps = 0
        self._guard = threading.Condition()
        self._stream = stream
        self._ids: dict[Operation, int] = {}
        if stream is not None:
            stream.write(_header(model))

    def invoke(self, process: str, name: str, key: Any = None, value: Any = None) -> Operation:
        """Record the invocation of an operation, and return it. Pass it to ``end`` when it completes."""
        with self._guard:
            operation = Operation(process, name, key, value, self._clock(), self._steps)
            self._steps += 1
            if self._stream is not None:
                self._ids[operation] = len(self.operations)
                self._stream.write(_invocation(operation, len(self.operations)))
            self.operations.append(operation)
        return operation

    def end(self, operation: Operation, outcome: Completion, result: Any = None) -> None:
        """Record the completion of an operation. Raise ValueError if it has already completed."""
        with self._guard:
            if operation.finished != NEVER:
                raise ValueError(f"ended twice: {operation}")
            operation.outcome = outcome
            operation.result = result
            operation.ended = self._clock()
            operation.finished = self._steps
            self._steps += 1
            if self._stream is not None:
                self._stream.write(_ending(operation, self._ids.pop(operation)))
            if outcome == "ok":
                self._last_ok[operation.name] = max(self._last_ok.get(operation.name, 0), operation.invoked)
            self._guard.notify_all()

    @contextmanager
    def call(
        self,
        process: str,
        name: str,
        key: Any = None,
        value: Any = None,
        *,
        refused: tuple[type[BaseException], ...] = (),
    ) -> Iterator[Operation]:
        """Record a ``with`` block as one operation. The block stores its result in ``operation.result``.

        An exception of a type in ``refused`` means that the operation had no effect (``fail``). Any other exception
        makes the outcome unknown. All exceptions propagate. The block may also end the operation itself. ::

            with history.call("c1", "put", "x", 3, refused=(NotLeader,)) as operation:
                operation.result = client.put("x", 3)
        """
        operation = self.invoke(process, name, key, value)
        outcome: Completion = "unknown"
        try:
            yield operation
            outcome = "ok"
        except refused as error:
            outcome = "fail"
            if operation.result is None:
                operation.result = str(error)
            raise
        finally:
            if operation.finished == NEVER:
                self.end(operation, outcome, operation.result)

    def wait_ok_after(self, name: str, moment: int, seconds: float) -> float:
        """Wait until an operation that was invoked after ``moment`` has succeeded.

        Args:
            name: The name of the operation. Operations with other names do not count.
            moment: A time of the history's clock, in nanoseconds.
            seconds: The timeout, in real time.

        Returns:
            The seconds from ``moment`` to that success.

        Raises:
            TimeoutError: No such operation succeeded in time.
        """
        deadline = time.monotonic() + seconds
        with self._guard:
            while self._last_ok.get(name, 0) <= moment:
                left = deadline - time.monotonic()
                if left <= 0:
                    raise TimeoutError(f"no {name} operation succeeded for {seconds:g} s")
                self._guard.wait(left)
            first = min(op.ended for op in self.ended(name, "ok") if op.invoked > moment)
        return (first - moment) / SECOND

    def acknowledged(self) -> int:
        """Return the number of successful operations."""
        with self._guard:
            return sum(op.outcome == "ok" for op in self.operations)

    def ended(self, name: str, *outcomes: Completion) -> list[Operation]:
        """Return the operations called ``name`` that have one of ``outcomes``, in invocation order."""
        with self._guard:
            return [op for op in self.operations if op.name == name and op.outcome in outcomes]

    def location(self, number: int) -> str:
        """Return the location of an operation for error messages: ``file:line``, or its number."""
        return f"{self.source}:{self.lines[number]}" if self.lines else f"operation {number}"

    def write(self, file: Path) -> None:
        """Write the history so far to a file. Raise OSError if that fails."""
        with self._guard:
            lines = [(op.began, _invocation(op, number)) for number, op in enumerate(self.operations)]
            lines += [(op.finished, _ending(op, n)) for n, op in enumerate(self.operations) if op.finished != NEVER]
        lines.sort()
        with file.open("w", encoding="utf-8") as out:
            out.write(_header(self.model))
            out.writelines(line for _, line in lines)


def _header(model: str | None) -> str:
    return _line({HEADER: FORMAT} if model is None else {HEADER: FORMAT, "model": model})


def _invocation(op: Operation, number: int) -> str:
    record = {"type": "invoke", "id": number, "process": op.process, "name": op.name, "value": op.value}
    if op.key is not None:
        record["key"] = op.key
    record["time"] = op.invoked
    return _line(record)


def _ending(op: Operation, number: int) -> str:
    return _line({"type": op.outcome, "id": number, "result": op.result, "time": op.ended})


def _line(record: dict[str, Any]) -> str:
    return json.dumps(record, default=repr) + "\n"
