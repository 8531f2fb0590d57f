"""Flows in the calling thread: it waits on all sockets at once, so that what runs side by side needs no threads, but for drivers that block."""

import os
import select
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from types import GeneratorType
from typing import Any

from quorate.errors import UsageError
from quorate.transactions.errors import TimeUp
from quorate.transactions.executors.aio import Watch, _nobody
from quorate.transactions.protocol.flow import All, Call, Done, Failed, Flow, Sleep, Value

_FOREVER = float("inf")
_LATER = object()
"""In place of a value: the strand has to wait."""
_READABLE = select.POLLIN | select.POLLHUP


class Shell:
    """``watch`` sees every call before it is made, and after it was answered; what it raises is raised by the call. ``threads``: carry what blocks while
    something else is under way, or the time for it is limited."""

    def __init__(self, watch: Watch = _nobody, threads: ThreadPoolExecutor | None = None) -> None:
        self.watch = watch
        self.threads = threads

    def run(self, flow: Flow[Value]) -> Value:
        result = _Run(self).whole(flow)
        if isinstance(result, Failed):
            raise result.error
        found: Value = result.value
        return found


class _Strand:
    """A flow on its way. ``stack``: the flows that wait for one another, innermost last. Each has the point that called it, or the time limit to go
    back to if it runs side by side with no other. ``parent`` waits for this strand."""

    __slots__ = ("awaited", "children", "left", "parent", "point", "result", "stack", "until")

    awaited: Any
    """A request, the future of a thread, or None in a sleep."""
    point: str
    children: "list[_Strand]"
    left: int
    """Children that have not ended."""
    result: Done[Any] | Failed

    def __init__(self, flow: Flow[Any], until: float, parent: "_Strand | None") -> None:
        self.stack: list[tuple[Flow[Any], str | float | None]] = [(flow, None)]
        self.until = until
        self.parent = parent
        self.children = []

    def results(self) -> list[Done[Any] | Failed]:
        """Of the children, which are forgotten."""
        children, self.children = self.children, []
        return [child.result for child in children]

    def close(self) -> None:
        for child in reversed(self.children):
            child.close()
        while self.stack:
            self.stack.pop()[0].close()


class _Bell:
    """Wakes the thread that waits. Other threads may ring it after that one is gone, when its descriptor may be another file's."""

    def __init__(self) -> None:
        self.descriptor = os.eventfd(0)
        self.over: SimpleQueue[tuple[_Strand, Future[Any]]] = SimpleQueue()
        self._guard = threading.Lock()
        self._closed = False

    def ring(self) -> None:
        with self._guard:
            if not self._closed:
                os.eventfd_write(self.descriptor, 1)

    def close(self) -> None:
        with self._guard:
            self._closed = True
            os.close(self.descriptor)


class _Run:
    __slots__ = ("_bell", "_due", "_live", "_poll", "_requests", "_threads", "_watch")

    def __init__(self, shell: Shell) -> None:
        self._watch = None if shell.watch is _nobody else shell.watch
        self._threads = shell.threads
        self._poll = select.poll()
        self._requests: dict[int, _Strand] = {}
        self._due: dict[_Strand, float] = {}
        """Strands that wait, and until when. They are too few for a heap to pay."""
        self._live = 1
        """Strands that have not ended and do not wait for children."""
        self._bell: _Bell | None = None

    def whole(self, flow: Flow[Any]) -> Done[Any] | Failed:
        root = _Strand(flow, _FOREVER, None)
        try:
            self._go_on(root, None, None)
            while root.stack:
                self._turn()
        except BaseException:
            # what came (Ctrl-C, say) comes to the flows as their end, so that they let go of what they hold
            root.close()
            raise
        finally:
            if self._bell is not None:
                self._bell.close()
        return root.result

    # ---- strands

    def _go_on(self, strand: _Strand, value: Any, error: Exception | None) -> None:
        """Until it waits, or is at its end."""
        stack = strand.stack
        while True:
            try:
                step = stack[-1][0].send(value) if error is None else stack[-1][0].throw(error)
            except StopIteration as end:
                value, error = end.value, None
            except Exception as raised:
                value, error = None, raised
            else:
                error = None
                try:
                    if type(step) is Call:
                        value = self._call(strand, step)
                    elif type(step) is All:
                        value = self._side_by_side(strand, step)
                    elif type(step) is Sleep:
                        strand.awaited = None
                        self._due[strand] = time.monotonic() + step.seconds
                        return
                    else:
                        value = time.time()
                except Exception as raised:
                    value, error = None, raised
                if value is _LATER:
                    return
                continue
            caller = stack.pop()[1]
            if caller is None:
                self._ended(strand, Done(value) if error is None else Failed(error))
                return
            if not isinstance(caller, str):
                strand.until = caller
                value, error = [Done(value) if error is None else Failed(error)], None
            elif self._watch is not None and error is None:
                try:
                    self._watch("after", caller)
                except Exception as raised:
                    value, error = None, raised

    def _call(self, strand: _Strand, step: Call) -> Any:
        if self._watch is not None:
            self._watch("before", step.point)
        strand.point = step.point
        if step.blocks and (self._live > 1 or strand.until != _FOREVER) and self._threads is not None:
            self._in_a_thread(strand, step, self._threads)
            return _LATER
        return self._result(strand, step.function())

    def _result(self, strand: _Strand, found: Any) -> Any:
        """The value that the strand goes on with, after a call gave ``found``."""
        if type(found) is GeneratorType:
            strand.stack.append((found, strand.point))
            return None
        if hasattr(found, "advance"):
            descriptor = found.fileno()
            self._poll.register(descriptor, _READABLE)
            self._requests[descriptor] = strand
            strand.awaited = found
            self._due[strand] = strand.until
            return _LATER
        if hasattr(found, "__await__"):
            if hasattr(found, "close"):
                found.close()
            raise UsageError(
                f"{strand.point}: this needs an event loop: use quorate.transactions.Coordinator for asynchronous connections"
            )
        if self._watch is not None:
            self._watch("after", strand.point)
        return found

    def _side_by_side(self, strand: _Strand, step: All) -> Any:
        until, flows = strand.until, step.flows
        if step.seconds is not None and (own := time.monotonic() + step.seconds) < until:
            until = own
        if len(flows) == 1:
            strand.stack.append((flows[0], strand.until))
            strand.until = until
            return None
        for flow in flows:
            strand.children.append(_Strand(flow, until, strand))
        # all are counted before the first one goes, so that it knows whether it is alone
        self._live += len(flows) - 1
        # one more, so that no child lets the strand go on from within this loop
        strand.left = len(flows) + 1
        for child in strand.children:
            self._go_on(child, None, None)
        strand.left -= 1
        if strand.left:
            return _LATER
        self._live += 1
        return strand.results()

    def _ended(self, strand: _Strand, result: Done[Any] | Failed) -> None:
        strand.result = result
        parent = strand.parent
        if parent is not None:
            parent.left -= 1
            if parent.left:
                self._live -= 1
            else:
                self._go_on(parent, parent.results(), None)

    # ---- waiting

    def _in_a_thread(self, strand: _Strand, step: Call, threads: ThreadPoolExecutor) -> None:
        if self._bell is None:
            self._bell = _Bell()
            self._poll.register(self._bell.descriptor, select.POLLIN)
        bell = self._bell

        def over(future: "Future[Any]") -> None:
            bell.over.put((strand, future))
            bell.ring()

        strand.awaited = threads.submit(step.function)
        strand.awaited.add_done_callback(over)
        self._due[strand] = strand.until

    def _turn(self) -> None:
        first = min(self._due.values())
        left = first - time.monotonic()
        for descriptor, _ in self._poll.poll(None if first == _FOREVER else left * 1000 if left > 0 else 0):
            if descriptor in self._requests:
                self._readable(descriptor)
            elif self._bell is not None and descriptor == self._bell.descriptor:
                os.eventfd_read(descriptor)
                while not self._bell.over.empty():
                    self._thread_over(*self._bell.over.get())
        if left <= 0:
            for strand in [strand for strand, due in self._due.items() if due <= first]:
                self._time_up(strand)

    def _readable(self, descriptor: int) -> None:
        strand = self._requests[descriptor]
        try:
            if not strand.awaited.advance():
                return
            value, error = strand.awaited.answer(), None
            if self._watch is not None:
                self._watch("after", strand.point)
        except Exception as raised:
            value, error = None, raised
        del self._requests[descriptor], self._due[strand]
        self._poll.unregister(descriptor)
        self._go_on(strand, value, error)

    def _time_up(self, strand: _Strand) -> None:
        del self._due[strand]
        awaited, strand.awaited = strand.awaited, None
        if hasattr(awaited, "advance"):
            del self._requests[awaited.fileno()]
            self._poll.unregister(awaited.fileno())
        self._go_on(strand, None, None if awaited is None else TimeUp("no answer in time"))

    def _thread_over(self, strand: _Strand, future: "Future[Any]") -> None:
        if strand.awaited is not future:
            # its time was up
            return
        strand.awaited = None
        del self._due[strand]
        error = future.exception()
        if error is not None:
            self._go_on(strand, None, error if isinstance(error, Exception) else RuntimeError(str(error)))
            return
        try:
            value, failed = self._result(strand, future.result()), None
        except Exception as raised:
            value, failed = None, raised
        if value is not _LATER:
            self._go_on(strand, value, failed)
