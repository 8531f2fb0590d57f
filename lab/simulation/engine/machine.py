"""A virtual machine: one clock, one process at a time, and that process's environment.

Every event (received bytes, a timer, a disk completion) enters the process through :meth:`Machine.enter`. A pause holds
events back and then delivers them in one burst. A crash ends the process between two events or during one. In the
second case its next side effect, such as a write to a connection, raises :class:`ProcessKilledError`.
"""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Protocol

from lab.simulation.engine.scheduler import Call, Clock, RandomStream, Scheduler
from quorate.common.environment import Handler, Listener
from quorate.common.time_units import MICROSECOND, MILLISECOND

WALL_ORIGIN_MS = 1_700_000_000_000
"""The wall-clock time at the start of a run."""


class ProcessKilledError(BaseException):
    """Ends the process immediately. It is not an ``Exception``, so that the process cannot catch it."""


class MachineObserver(Protocol):
    """The callbacks by which machines report to their world."""

    def crashed(self, machine: Machine) -> None:
        """Called when the process died during an event. The observer must clean up the machine."""

    def failed(self, machine: Machine, error: Exception) -> None:
        """Called when the process raised an unhandled exception, which is a bug."""

    def stepped(self, machine: Machine) -> None:
        """Called after the process has handled an event."""


class MachineNetwork(Protocol):
    """The part of ``network.Network`` that a machine uses."""

    def attach(self, machine: Machine) -> None: ...

    def ended(self, machine: Machine, powered: bool) -> None: ...

    def listen(self, environment: SimulatedEnvironment, port: int, accept: Callable[[], Handler]) -> Listener: ...

    def connect(
        self, environment: SimulatedEnvironment, host: str, port: int, handler: Handler, timeout: int
    ) -> None: ...


class Machine:
    """A machine that runs at most one process.

    Attributes:
        batching: the probability that ``call_soon`` callbacks are delayed until after other events.
    """

    def __init__(
        self,
        name: str,
        address: str,
        scheduler: Scheduler,
        network: MachineNetwork,
        stream: RandomStream,
        observer: MachineObserver,
    ) -> None:
        self.name = name
        self.address = address
        self.scheduler = scheduler
        self.network = network
        self.stream = stream
        self.observer = observer
        self.clock = Clock(stream.between(0, 1 << 40))
        self.wall_offset_ms = 0
        self.batching = 0.0
        self.powered = True
        self.environment: SimulatedEnvironment | None = None
        """The environment of the running process, or None."""
        self.paused_until = 0
        self.effects_left = -1
        """The number of side effects left before the process is killed; -1 for no limit."""
        self._backlog: deque[tuple[SimulatedEnvironment, Call, tuple[object, ...]]] = deque()
        self._ready: list[Callable[[], None]] = []
        self._ready_due = False
        self._timers: dict[_Timer, None] = {}
        network.attach(self)

    # ---- process lifecycle

    @property
    def alive(self) -> bool:
        return self.environment is not None

    def start(self, random: Random) -> SimulatedEnvironment:
        """Return the environment of a new process. The caller starts the process itself with :meth:`enter`."""
        assert self.environment is None, f"{self.name} is already running"
        self.powered = True
        self.paused_until = 0
        self.effects_left = -1
        self.environment = environment = SimulatedEnvironment(self, random)
        return environment

    def end(self, powered: bool) -> None:
        """End the process. If ``powered`` is False, the machine loses power and its peers are not notified."""
        environment = self.environment
        if environment is not None:
            environment.alive = False
            self.environment = None
        self.powered = powered
        self._backlog.clear()
        self._ready.clear()
        self._timers.clear()
        self.network.ended(self, powered)

    def pause(self, until: int) -> None:
        if until > self.paused_until:
            self.paused_until = until
            self.scheduler.at(until, self._resume)

    def resume(self) -> None:
        """End a pause early."""
        self.paused_until = self.scheduler.now
        self._resume()

    def _resume(self) -> None:
        if self.scheduler.now < self.paused_until:
            return
        backlog, self._backlog = self._backlog, deque()
        while backlog:
            environment, call, args = backlog.popleft()
            self.enter(environment, call, *args)
        if self._ready and not self._ready_due:
            self._ready_due = True
            self.scheduler.after(0, self._run_ready)

    # ---- events

    def enter(self, environment: SimulatedEnvironment, call: Call, *args: object) -> None:
        """Deliver an event to the process, now or when its pause ends. Drop it if the process is dead."""
        if not environment.alive:
            return
        if self.scheduler.now < self.paused_until:
            self._backlog.append((environment, call, args))
            return
        try:
            call(*args)
            if self._ready and not self._ready_due:
                if self.batching and self.stream.chance(self.batching):
                    self._ready_due = True
                    self.scheduler.after(self.stream.around(MILLISECOND // 4), self._run_ready)
                else:
                    self._call_ready()
        except ProcessKilledError:
            self.observer.crashed(self)
            return
        except Exception as error:
            self.observer.failed(self, error)
            return
        self.observer.stepped(self)

    def _run_ready(self) -> None:
        self._ready_due = False
        environment = self.environment
        if environment is None or not self._ready or self.scheduler.now < self.paused_until:
            return
        try:
            self._call_ready()
        except ProcessKilledError:
            self.observer.crashed(self)
            return
        except Exception as error:
            self.observer.failed(self, error)
            return
        self.observer.stepped(self)

    def _call_ready(self) -> None:
        """Run one iteration of the event loop. Callbacks that it schedules run in the next iteration."""
        ready, self._ready = self._ready, []
        for callback in ready:
            callback()
        if self._ready and not self._ready_due:
            self._ready_due = True
            self.scheduler.after(MICROSECOND, self._run_ready)

    def enter_first(self, environment: SimulatedEnvironment, call: Call, *args: object) -> None:
        """Like ``enter``, but ahead of the events that wait for the end of a pause.

        An event loop that wakes up may poll its connections before it runs its timers.
        """
        if environment.alive and self.scheduler.now < self.paused_until:
            self._backlog.appendleft((environment, call, args))
        else:
            self.enter(environment, call, *args)

    def effect(self) -> None:
        """Count one externally visible side effect. Raise ProcessKilledError if the process must die before it."""
        if self.effects_left >= 0:
            if self.effects_left == 0:
                raise ProcessKilledError
            self.effects_left -= 1

    # ---- time

    def change_clock(self, jump: int, drift_ppm: int) -> None:
        self.clock.change(self.scheduler.now, jump, drift_ppm)
        for timer in list(self._timers):
            self.scheduler.at(self.clock.when(timer.when), timer.fire)


class _Timer:
    def __init__(self, environment: SimulatedEnvironment, when: int, callback: Callable[[], None]) -> None:
        self._environment = environment
        self._callback: Callable[[], None] | None = callback
        self.when = when

    def cancel(self) -> None:
        self._callback = None
        self._environment.machine._timers.pop(self, None)

    def fire(self) -> None:
        environment = self._environment
        machine = environment.machine
        if self not in machine._timers or not environment.alive:
            return
        now = machine.scheduler.now
        if machine.clock.local(now) < self.when:
            machine.scheduler.at(machine.clock.when(self.when), self.fire)
            return
        del machine._timers[self]
        machine.enter(environment, self._run)

    def _run(self) -> None:
        # After a pause, an event that was held back before this one may have cancelled the timer.
        callback, self._callback = self._callback, None
        if callback is not None:
            callback()


class SimulatedEnvironment:
    """An implementation of ``common.environment.Environment`` for one process on a machine."""

    def __init__(self, machine: Machine, random: Random) -> None:
        self.machine = machine
        self.random = random
        self.alive = True
        self._clock = machine.clock
        self._scheduler = machine.scheduler

    def now(self) -> int:
        return self._clock.local(self._scheduler.now)

    def wall_ms(self) -> int:
        return WALL_ORIGIN_MS + self.machine.wall_offset_ms + self._scheduler.now // MILLISECOND

    def secret(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        if self.alive:
            self.machine._ready.append(callback)

    def next_period(self, period: int, phase: int = 0) -> int:
        """Return the latest permitted time. Virtual wakeups cost nothing, so tasks keep their own phases."""
        return self.now() + period

    def call_at(self, when: int, callback: Callable[[], None]) -> _Timer:
        timer = _Timer(self, when, callback)
        self.machine._timers[timer] = None
        self._scheduler.at(self._clock.when(when), timer.fire)
        return timer

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return self.machine.network.listen(self, port, accept)

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.machine.effect()
        self.machine.network.connect(self, host, port, handler, timeout)
