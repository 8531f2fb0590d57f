"""Saves of the state: their batching, the callers that wait for them, and a disk that fails or hangs."""

import pytest
from tests.support.clock import Clock

from quorate.errors import StorageError
from quorate.servers.sentinel.monitor.persistence import Persistence, SaveCallback


class Disk:
    """A ``Persistence`` whose writes the test completes."""

    def __init__(self) -> None:
        self.env = Clock()
        self.writes: list[SaveCallback] = []
        self.persistence = Persistence(self.env, lambda done: self.writes.append(done))
        self.results: list[StorageError | None] = []

    def change_and_wait(self) -> None:
        self.persistence.changed()
        self.persistence.when_durable(self.results.append)


def test_changes_that_nobody_waits_for_are_batched() -> None:
    disk = Disk()
    for _ in range(7):
        assert not disk.writes
        disk.persistence.changed()
        disk.env.go(7)
    disk.env.go(1)
    disk.writes.pop()(None)
    disk.persistence.when_durable(disk.results.append)
    disk.env.go(20_000)
    assert (disk.results, disk.writes, disk.persistence.failed) == ([None], [], False)


def test_change_during_a_write_waits_for_the_next_write() -> None:
    disk = Disk()
    disk.change_and_wait()
    disk.change_and_wait()
    disk.env.go(100)
    for results in ([None], [None, None]):
        (write,) = disk.writes
        disk.writes.clear()
        write(None)
        assert disk.results == results


def test_change_during_a_write_is_saved_although_nobody_waits() -> None:
    disk = Disk()
    disk.change_and_wait()
    disk.persistence.changed()
    disk.writes.pop()(None)
    assert not disk.writes
    disk.env.go(50)
    assert len(disk.writes) == 1


def test_explicit_save_writes_without_a_change() -> None:
    disk = Disk()
    disk.persistence.save(disk.results.append)
    assert (len(disk.writes), disk.results) == (1, [])


def test_failed_write_is_reported_and_repeated_for_the_next_caller(caplog: pytest.LogCaptureFixture) -> None:
    disk, error = Disk(), StorageError("full")
    disk.change_and_wait()
    disk.writes.pop()(error)
    assert disk.persistence.failed
    assert caplog.messages == ["the configuration could not be saved: full"]
    disk.persistence.when_durable(disk.results.append)
    disk.writes.pop()(None)
    assert (disk.results, disk.persistence.failed) == ([error, None], False)


def test_write_that_hangs_fails_its_callers_until_it_ends(caplog: pytest.LogCaptureFixture) -> None:
    disk = Disk()
    disk.change_and_wait()
    disk.env.go(9999)
    assert not disk.results
    disk.env.go(1)
    disk.change_and_wait()
    assert [str(one) for one in disk.results] == ["the disk has not responded for 10000 ms"] * 2
    assert (disk.persistence.failed, len(caplog.messages)) == (True, 1)
    disk.writes.pop()(None)
    assert not disk.writes
    disk.change_and_wait()
    disk.writes.pop()(None)
    assert disk.results[2:] == [None]


def test_stop_cancels_the_scheduled_save() -> None:
    disk = Disk()
    disk.persistence.changed()
    disk.persistence.stop()
    disk.env.go(100)
    assert not disk.writes
