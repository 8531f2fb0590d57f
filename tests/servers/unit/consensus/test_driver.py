"""The drain loop: one drain per batch, one timer, and nothing after a stop."""

from collections.abc import Iterable

from tests.support.clock import Clock

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.driver import Driver


class Recorder(Driver):
    """A driver without cores. ``calls`` has its drains and failures, and the milliseconds of its ticks."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.calls: list[str | int] = []
        self.deadlines: list[int] = []
        self._start = self.clock.now()
        super().__init__(self.clock, self.calls.append)

    def expect(self, *milliseconds: int) -> None:
        self.deadlines = [NEVER, *[self._start + each * MILLISECOND for each in milliseconds], NEVER]
        self.schedule()
        self.schedule()
        self.clock.go()

    def _carry_out(self) -> None:
        self.calls.append("drain")

    def _deadlines(self) -> Iterable[int]:
        return self.deadlines

    def _tick(self, now: int) -> None:
        self.calls.append((now - self._start) // MILLISECOND)
        self.deadlines = [deadline for deadline in self.deadlines if deadline > now]


def test_each_deadline_gets_one_tick_and_one_drain() -> None:
    driver = Recorder()
    driver.expect(30)
    driver.expect(20, 10, 40)
    driver.clock.go(100)
    assert driver.calls == ["drain", "drain", 10, "drain", 20, "drain", 40, "drain"]


def test_stopped_driver_gets_no_tick_and_reports_no_failure() -> None:
    for deadlines in ((), (10,)):
        driver = Recorder()
        driver.expect(*deadlines)
        driver.schedule()
        driver.stop()
        driver.failed("late")
        driver.clock.go(100)
        assert driver.calls == ["drain"]


def test_only_the_first_failure_is_reported() -> None:
    driver = Recorder()
    for reason in ("first", "second"):
        driver.failed(reason)
    driver.expect(10)
    assert driver.calls == ["first"]
