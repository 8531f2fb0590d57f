"""The shrinker: what it removes, what it must keep, and when it stops."""

from collections.abc import Mapping
from typing import Any

import pytest
from tests.servers.unit.simulation.lock_service import EXPLODING, FORGETFUL

from lab.simulation.engine.guarded import GuardedSimulation
from lab.simulation.engine.result import Result
from lab.simulation.engine.shrinker import differences, failure_kind, shrink
from lab.simulation.protocols import PROTOCOLS, load

pytestmark = pytest.mark.slow


class FakeSimulation:
    """A fake simulation whose failure depends on the injected faults and on a size. It counts its runs."""

    def __init__(self, needed: set[int], fault_count: int = 40) -> None:
        self.needed = needed
        self.fault_count = fault_count
        self.runs = 0

    def options(self, seed: int) -> dict[str, object]:
        return {"size": 64, "schedule": None}

    def smaller(self, options: Mapping[str, Any]) -> list[tuple[str, dict[str, object]]]:
        return [("half the size", {**options, "size": options["size"] // 2})] if options["size"] > 1 else []

    def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
        self.runs += 1
        complete: dict[str, Any] = {**self.options(seed), **(options or {})}
        schedule = complete["schedule"]
        if schedule is None:
            schedule = [[time, "fault", time] for time in range(self.fault_count)]
        result = Result(seed, {**complete, "schedule": schedule})
        injected = {fault[2] for fault in schedule}
        if complete["size"] < 8:
            result.failure = f"too small: {complete['size']}"
        elif self.needed <= injected:
            result.failure = f"broken: {len(schedule)} faults injected"
        return result


def faults(result: Result) -> set[int]:
    schedule = result.options["schedule"]
    assert isinstance(schedule, list)
    return {fault[2] for fault in schedule}


@pytest.mark.parametrize("needed", [set[int](), {0}, {39}, {3, 4}, {0, 17, 39}, set(range(0, 40, 5)), set(range(40))])
def test_only_necessary_faults_remain(needed: set[int]) -> None:
    fake = FakeSimulation(needed)
    smallest, _ = shrink(fake, fake.run(1), None)
    assert faults(smallest) == needed
    assert smallest.failure == f"broken: {len(needed)} faults injected"


def test_a_given_schedule_is_not_drawn_again() -> None:
    fake = FakeSimulation({3})
    given = {"size": 64, "schedule": [[1, "fault", 1], [3, "fault", 3], [4, "fault", 4]]}
    _, options = shrink(fake, fake.run(1, given), given)
    assert options["schedule"] == [[3, "fault", 3]]


def test_backtracks_when_replayed_schedule_passes() -> None:
    class Unrepeatable(FakeSimulation):
        """Fails with a random schedule, but with a given schedule only if the size is large."""

        def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
            result = super().run(seed, options)
            size = result.options["size"]
            assert isinstance(size, int)
            if options is not None and options["schedule"] is not None and size < 32:
                result.failure = ""
            return result

    fake = Unrepeatable({5})
    smallest, options = shrink(fake, fake.run(1), None)
    assert options == {"size": 32, "schedule": [[5, "fault", 5]]}
    assert fake.run(1, options).failure == smallest.failure == "broken: 1 faults injected"


def test_another_kind_of_failure_does_not_count() -> None:
    """Below size 8 the run also fails, but with a different failure."""
    fake = FakeSimulation({1})
    smallest, options = shrink(fake, fake.run(1), None)
    assert smallest.options["size"] == options["size"] == 8


def test_dependent_faults_are_removed_in_turn() -> None:
    class Chained(FakeSimulation):
        """Fault n can be removed only after fault n + 1."""

        def run(self, seed: int, options: Mapping[str, object] | None = None, trace: bool = False) -> Result:
            result = super().run(seed, options)
            injected = sorted(faults(result))
            result.failure = "broken: chained" if injected == list(range(len(injected))) and injected else ""
            return result

    fake = Chained(set(), fault_count=7)
    assert faults(shrink(fake, fake.run(1), None)[0]) == {0}


def test_the_number_of_runs_is_bounded() -> None:
    fake = FakeSimulation({0, 20})
    first = fake.run(1)
    smallest, _ = shrink(fake, first, None, runs_max=5)
    assert fake.runs == 6
    assert failure_kind(smallest.failure) == failure_kind(first.failure)


def test_expired_time_budget_returns_the_original_run() -> None:
    fake = FakeSimulation({0})
    first = fake.run(1)
    assert shrink(fake, first, None, time_budget=1e-9) == (first, fake.options(1))
    assert fake.runs == 1


def test_lock_service_failures_shrink_to_minimal_crashes() -> None:
    failing = [result for seed in range(1, 61) if (result := FORGETFUL.run(seed)).failure]
    assert failing
    for result in failing:
        messages: list[str] = []
        smallest, options = shrink(FORGETFUL, result, None, progress=messages.append)
        again = FORGETFUL.run(result.seed, options)
        assert (again.failure, again.digest) == (smallest.failure, smallest.digest)
        assert failure_kind(again.failure) == "mutual exclusion"
        schedule = options["schedule"]
        assert isinstance(schedule, list)
        assert {fault[1] for fault in schedule} == {"crash"}
        assert not any(FORGETFUL.run(result.seed, less).failure for _, less in FORGETFUL.smaller(options))
        fewer = [schedule[:place] + schedule[place + 1 :] for place in range(len(schedule))]
        assert not any(FORGETFUL.run(result.seed, {**options, "schedule": rest}).failure for rest in fewer)
        assert messages


def test_simulator_exceptions_are_shrunk() -> None:
    guarded = GuardedSimulation(EXPLODING)
    first = guarded.run(5)
    assert first.failure == "the simulator crashed: ZeroDivisionError: the simulator itself is wrong"
    assert "lock_service.py" in guarded.crash
    smallest, _ = shrink(guarded, first, None)
    assert smallest.options["clients"] == 1
    assert smallest.options["requests"] == 1
    assert guarded.run(4).failure == ""
    assert guarded.crash == ""


def test_differences_list_only_changed_options() -> None:
    before = {"voters": 5, "tick": 50, "enabled": ["crash", "loss"], "schedule": [[1, "crash"], [2, "loss"]]}
    after = {"voters": 3, "tick": 50, "enabled": ["crash"], "schedule": [[1, "crash"]]}
    assert differences(before, after) == [
        "voters: 5 -> 3",
        'enabled: ["crash", "loss"] -> ["crash"]',
        "injected faults: 2 -> 1",
    ]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_reductions_change_only_options_that_exist(protocol: str) -> None:
    """Reductions name options by keyword, which a rename of an identifier can break unnoticed."""
    simulation = load(protocol)
    for seed in range(1, 31):
        options = simulation.options(seed)
        for _, reduced in simulation.smaller(options):
            assert reduced.keys() == options.keys()
