"""The saving of state that must survive a restart: epochs, votes, known replicas and sentinels.

A vote or a new epoch waits for its save, so that a restart cannot lead to two votes in one epoch while the disk works.
One save runs at a time, and it covers all changes made before it started.
"""

from collections import deque
from collections.abc import Callable
from logging import getLogger
from typing import Protocol

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import StorageError
from quorate.servers.sentinel.config import model
from quorate.servers.sentinel.monitor.instances import RECONF_SLAVES, Master

log = getLogger(__name__)

SAVE_DELAY = 50 * MILLISECOND
"""The time for which changes are batched if no caller waits for them."""
OVERDUE_AFTER = 10 * SECOND
"""The time after which a save that has not ended counts as failed, so that nothing waits for a disk that hangs."""

SaveCallback = Callable[[StorageError | None], None]
"""Receives None once a file is durable, or else the error. A sentinel keeps running after a failed save."""


class WriteConfig(Protocol):
    """The callback that writes the configuration and its state to disk."""

    def __call__(self, done: SaveCallback) -> None:
        """Start the write, and call ``done`` when it has ended. Later changes may be missing."""


class Persistence:
    """Tracks unsaved changes and the callbacks that wait for them."""

    def __init__(self, env: Environment, write: WriteConfig) -> None:
        self._env = env
        self._write = write
        self._changed: dict[str, Master] = {}
        """The masters whose part of the configuration is out of date."""
        self._changes = 0
        self._saved = 0
        self._saving = False
        self._overdue: StorageError | None = None
        """The error for all callers until the save in progress ends."""
        self._waiting: deque[tuple[int, SaveCallback]] = deque()
        self._timer: Timer | None = None
        self.save_time = 0
        """The duration of the last save, in nanoseconds."""
        self.failed = False
        """True if the last save failed, or the current one is overdue."""

    def changed(self, master: Master | None = None) -> None:
        """Record a change of the saved state, and schedule a save."""
        self._changes += 1
        if master is not None:
            self._changed[master.name] = master
        self._schedule_save()

    def _schedule_save(self) -> None:
        if self._timer is None and not self._saving:
            env = self._env
            self._timer = env.call_at(env.now() + SAVE_DELAY, self._save)

    def when_durable(self, done: SaveCallback) -> None:
        """Call ``done`` once all changes so far are on disk, possibly at once, or once the save has failed."""
        if self._saved == self._changes:
            done(None)
            return
        if self._overdue is not None:
            done(self._overdue)
            return
        self._waiting.append((self._changes, done))
        if not self._saving:
            self._save()

    def save(self, done: SaveCallback) -> None:
        """Write the file, even if nothing has changed."""
        self._changes += 1
        self.when_durable(done)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _save(self) -> None:
        self.stop()
        for master in self._changed.values():
            record(master)
        self._changed.clear()
        self._saving = True
        covered = self._changes
        started_at = self._env.now()
        self._timer = self._env.call_at(started_at + OVERDUE_AFTER, self._give_up)

        def saved(error: StorageError | None) -> None:
            self.save_time = self._env.now() - started_at
            self._done(covered, error)

        self._write(saved)

    def _give_up(self) -> None:
        self._overdue = error = StorageError(f"the disk has not responded for {OVERDUE_AFTER // MILLISECOND} ms")
        self.failed = True
        log.warning("the configuration could not be saved: %s", error)
        waiting, self._waiting = self._waiting, deque()
        for _, done in waiting:
            done(error)

    def _done(self, covered: int, error: StorageError | None) -> None:
        self.stop()
        self._overdue = None
        if error is None:
            self._saved = covered
        elif not self.failed:
            log.warning("the configuration could not be saved: %s", error)
        self._saving, self.failed = False, error is not None
        ready = []
        while self._waiting and self._waiting[0][0] <= covered:
            ready.append(self._waiting.popleft()[1])
        if self._waiting:
            self._save()
        elif self._changes != covered:
            self._schedule_save()
        for done in ready:
            done(error)


def record(master: Master) -> None:
    """Copy the state of ``master`` into its configuration."""
    config = master.config
    current = master.current
    config.host, config.port = current.host, current.port
    config.config_epoch = master.config_epoch
    config.leader_epoch = master.leader_epoch
    # At the end of a failover, the promoted replica is saved as the master, and the old master as a replica.
    switching = master.failover_state == RECONF_SLAVES
    config.replicas = [
        model.Address(address.host, address.port)
        for replica in master.replicas.values()
        if not replica.foreign  # After a restart, nothing would show that it is foreign.
        for address in (master.address if switching and replica is master.promoted else replica.address,)
    ]
    config.sentinels = [
        model.KnownSentinel(sentinel.address.host, sentinel.address.port, sentinel.runid)
        for sentinel in master.sentinels.values()
    ]
