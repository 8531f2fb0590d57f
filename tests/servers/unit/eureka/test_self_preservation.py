"""Self-preservation limits how many leases may expire when heartbeats stop."""

from quorate.common.time_units import SECOND
from quorate.servers.eureka.self_preservation import SelfPreservation


class Clock:
    time = 0

    def now(self) -> int:
        return self.time


def test_few_leases_expire_but_mass_expiry_is_blocked() -> None:
    clock = Clock()
    leases: SelfPreservation[int] = SelfPreservation(clock, 0.85)  # type: ignore[arg-type]
    for number in range(20):
        leases.keep(number)
    for number in range(3):
        assert leases.may_end(number)
        leases.drop(number)
    assert not leases.may_end(3)
    assert not leases.may_end(3)
    assert not leases.may_end(4)
    # A late heartbeat arrives.
    leases.keep(4)
    clock.time = 61 * SECOND
    assert leases.may_end(3)


def test_no_lease_expires_in_a_small_registry() -> None:
    leases: SelfPreservation[int] = SelfPreservation(Clock(), 0.85)  # type: ignore[arg-type]
    leases.keep(1)
    leases.keep(2)
    assert not leases.may_end(1)
    leases.drop(2)
    leases.drop(3)
    assert not leases.may_end(1)
