"""A sentinel announces only state that survives a power failure. These tests run the production ``StateFile``."""

import re

import pytest
from tests.servers.simulation.sentinel.scenario import Scenario

from quorate.errors import StorageError
from quorate.servers.sentinel.monitor.hello import HelloPublisher


def raise_epoch(scenario: Scenario, epoch: int) -> None:
    scenario.monitor(1).epochs.adopt(epoch, scenario.master(1))


def epoch_in_file(scenario: Scenario) -> int:
    (epoch,) = re.findall(rb"sentinel current-epoch (\d+)", scenario.world.disks[1].disks[0].read("sentinel.conf"))
    return int(epoch)


def lose_power(scenario: Scenario) -> None:
    scenario.world.kill(1, powered=False)
    scenario.world.start(1)


@pytest.fixture
def scenario() -> Scenario:
    return Scenario(replicas=1, writers=0)


def test_saved_state_survives_a_power_failure(scenario: Scenario) -> None:
    """A power failure keeps unsynced changes at random, so the test repeats it."""
    errors: list[StorageError | None] = []
    for epoch in range(1, 11):
        errors.clear()
        raise_epoch(scenario, epoch)
        scenario.monitor(1).persistence.when_durable(errors.append)
        scenario.until(lambda: errors)
        lose_power(scenario)
        assert (errors, scenario.monitor(1).config.current_epoch) == ([None], epoch)


def test_loaded_state_survives_a_power_failure(scenario: Scenario) -> None:
    """The previous process is killed between its rename and the fsync of the directory."""
    disk = scenario.world.disks[1].disks[0]

    def kill_after_rename(step: str) -> None:
        if step.startswith("renamed"):
            disk.on_step = None
            scenario.kill(1)

    for epoch in range(1, 11):
        disk.on_step = kill_after_rename
        raise_epoch(scenario, epoch)
        scenario.until(lambda: scenario.world.monitor(1) is None)
        scenario.world.start(1)
        assert scenario.monitor(1).config.current_epoch == epoch
        lose_power(scenario)
        assert scenario.monitor(1).config.current_epoch == epoch


def test_hello_that_waits_for_a_save_omits_an_epoch_that_arrives_during_the_save(scenario: Scenario) -> None:
    announced = scenario.world.invariants.announced[1]
    raise_epoch(scenario, 5)
    monitor = scenario.monitor(1)
    HelloPublisher(monitor.env, monitor.config, monitor.persistence).send(scenario.master(1))
    raise_epoch(scenario, 6)
    scenario.until(lambda: announced.current)
    assert (announced.current, epoch_in_file(scenario)) == (5, 5)


def test_failed_save_is_reported(scenario: Scenario) -> None:
    errors: list[StorageError | None] = []
    scenario.world.disks[1].failing = scenario.world.disks[1].files[0].full = True
    scenario.monitor(1).persistence.save(errors.append)
    scenario.until(lambda: errors)
    assert "no space" in str(errors[0])
