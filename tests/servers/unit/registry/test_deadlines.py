"""``Deadlines`` on a manual clock."""

from collections.abc import Callable
from random import Random
from typing import cast

import pytest

from quorate.common.environment import Environment
from quorate.common.time_units import SECOND
from quorate.servers.registry.health.deadlines import Deadlines


class Clock:
    """The part of ``Environment`` that ``Deadlines`` uses."""

    random = Random(1)

    def __init__(self) -> None:
        self.time = 0
        self.timers: dict[object, tuple[int, Callable[[], None]]] = {}

    def now(self) -> int:
        return self.time

    def call_at(self, when: int, callback: Callable[[], None]) -> Call:
        call = Call(self)
        self.timers[call] = when, callback
        return call

    def jump(self, to: int) -> None:
        """Jump to the time ``to`` and fire the due timers, as after a pause of the process."""
        self.time = to
        while due := [call for call, (when, _) in self.timers.items() if when <= to]:
            self.timers.pop(due[0])[1]()


class Call:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def cancel(self) -> None:
        self._clock.timers.pop(self, None)


def make_deadlines() -> tuple[Clock, Deadlines[str], list[str]]:
    clock, due = Clock(), list[str]()
    return clock, Deadlines(cast(Environment, clock), due.append), due


def test_deadline_fires_once_at_its_last_set_time() -> None:
    clock, deadlines, due = make_deadlines()
    deadlines.set("a", 100)
    deadlines.set("b", 50)
    deadlines.set("c", 70)
    deadlines.set("b", 200)
    deadlines.drop("c")
    clock.jump(99)
    assert due == []
    clock.jump(100)
    assert due == ["a"]
    deadlines.set("b", 150)
    clock.jump(150)
    assert due == ["a", "b"]
    clock.jump(1000)
    assert due == ["a", "b"]
    assert len(clock.timers) == len(deadlines) == 0


def run(clock: Clock, to: int) -> None:
    """Advance to the time ``to`` and fire every timer on time."""
    while clock.timers and (first := min(when for when, _ in clock.timers.values())) <= to:
        clock.jump(max(first, clock.time))
    clock.jump(to)


@pytest.mark.parametrize("seconds", [1.0, 2.5, 7.0])
def test_process_pause_extends_deadlines(seconds: float) -> None:
    clock, deadlines, due = make_deadlines()
    deadlines.set("a", 3 * SECOND)
    run(clock, SECOND)
    pause = int(seconds * SECOND)
    # Input that queued up during the pause is handled before the timer fires.
    clock.time += pause
    deadlines.set("b", clock.time + SECOND)
    run(clock, 3 * SECOND + pause - SECOND // 4 - 1)
    assert due == ["b"]
    run(clock, 3 * SECOND + pause)
    assert due == ["b", "a"]


def test_deadline_fires_even_if_every_timer_is_late() -> None:
    clock, deadlines, due = make_deadlines()
    deadlines.set("a", 3 * SECOND)
    while not due:
        clock.jump(clock.time + SECOND)
        assert clock.time < 60 * SECOND
