"""The backlog: other callbacks run between the steps of expensive work."""

from collections.abc import Iterator
from itertools import groupby

from tests.support.clock import Clock

from quorate.common.net.backlog import Backlog
from quorate.common.time_units import MILLISECOND


def test_every_long_step_is_followed_by_a_pause() -> None:
    clock = Clock()
    turns: list[str] = []

    def steps() -> Iterator[None]:
        for _ in range(50):
            clock.spend(30)
            turns.append("step")
            yield

    def beat() -> None:
        turns.append("beat")
        clock.call_at(clock.now() + MILLISECOND, beat)

    beat()
    Backlog(clock).run_steps(steps())
    clock.go(10_000)
    assert [len([*run]) for turn, run in groupby(turns) if turn == "step"] == [1] * 50
