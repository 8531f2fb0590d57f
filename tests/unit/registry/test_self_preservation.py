"""Which leases end while heartbeats stay away, by a clock of the test's own."""

from quorate.registry.health.self_preservation import SelfPreservation
from quorate.simulation.engine.scheduler import SECOND


class Clock:
    time = 0

    def now(self) -> int:
        return self.time


def test_few_end_and_many_at_once_do_not() -> None:
    clock = Clock()
    leases: SelfPreservation[int] = SelfPreservation(clock)  # type: ignore[arg-type]
    for number in range(20):
        leases.keep(number)
    for number in range(3):
        assert leases.may_end(number)
        leases.drop(number)
    assert not leases.may_end(3)
    assert not leases.may_end(3)
    assert not leases.may_end(4)
    # a heartbeat after all
    leases.keep(4)
    clock.time = 61 * SECOND
    assert leases.may_end(3)


def test_of_few_none_ends() -> None:
    leases: SelfPreservation[int] = SelfPreservation(Clock())  # type: ignore[arg-type]
    leases.keep(1)
    leases.keep(2)
    assert not leases.may_end(1)
    leases.drop(2)
    leases.drop(3)
    assert not leases.may_end(1)
