"""Deadlines on a clock that the test turns."""

from collections.abc import Callable
from random import Random
from typing import cast

import pytest

from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.health.deadlines import Deadlines

SECOND = 1000 * MILLISECOND


class Clock:
    """As much of an environment as is needed."""

    random = Random(1)

    def __init__(self) -> None:
        self.time = 0
        self.timers: dict[object, tuple[int, Callable[[], None]]] = {}

    def now(self) -> int:
        return self.time

    def call_at(self, when: int, callback: Callable[[], None]) -> "Call":
        call = Call(self)
        self.timers[call] = when, callback
        return call

    def turn(self, to: int) -> None:
        """To the time ``to`` at once, as after a stop of the process."""
        self.time = to
        while due := [call for call, (when, _) in self.timers.items() if when <= to]:
            self.timers.pop(due[0])[1]()


class Call:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def cancel(self) -> None:
        self._clock.timers.pop(self, None)


def made() -> tuple[Clock, Deadlines[str], list[str]]:
    clock, due = Clock(), list[str]()
    return clock, Deadlines(cast(Environment, clock), due.append), due


def test_each_is_due_once_and_at_its_latest_time() -> None:
    clock, deadlines, due = made()
    deadlines.set("a", 100)
    deadlines.set("b", 50)
    deadlines.set("c", 70)
    deadlines.set("b", 200)
    deadlines.drop("c")
    clock.turn(99)
    assert due == []
    clock.turn(100)
    assert due == ["a"]
    deadlines.set("b", 150)
    clock.turn(150)
    assert due == ["a", "b"]
    clock.turn(1000)
    assert due == ["a", "b"]
    assert len(clock.timers) == len(deadlines) == 0


def run(clock: Clock, to: int) -> None:
    """As a process that is never late."""
    while clock.timers and (first := min(when for when, _ in clock.timers.values())) <= to:
        clock.turn(max(first, clock.time))
    clock.turn(to)


@pytest.mark.parametrize("seconds", [1.0, 2.5, 7.0])
def test_only_time_in_which_the_process_runs_counts(seconds: float) -> None:
    clock, deadlines, due = made()
    deadlines.set("a", 3 * SECOND)
    run(clock, SECOND)
    stood = int(seconds * SECOND)
    # what waited unread comes before the timer
    clock.time += stood
    deadlines.set("b", clock.time + SECOND)
    run(clock, 3 * SECOND + stood - SECOND // 4 - 1)
    assert due == ["b"]
    run(clock, 3 * SECOND + stood)
    assert due == ["b", "a"]


def test_a_process_that_is_always_late_ends_what_is_dead() -> None:
    clock, deadlines, due = made()
    deadlines.set("a", 3 * SECOND)
    while not due:
        clock.turn(clock.time + SECOND)
        assert clock.time < 60 * SECOND
