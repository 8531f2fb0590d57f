"""The simulator's driver for the relay's core. ``quorate.outbox.relay`` is the real one."""

from collections.abc import Callable
from functools import partial
from typing import Final

from lab.simulation.outbox.world import World
from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND
from quorate.outbox.core.dispatcher import Dispatcher
from quorate.outbox.core.lanes import Limits
from quorate.outbox.core.messages import (
    Command,
    Delete,
    LongPoll,
    Page,
    Read,
    RecordError,
    SeriesOutcome,
    Survey,
    TakeLease,
    Wait,
)

_ROW_TIME: Final = 1 * MICROSECOND
_CHECK_INTERVAL: Final = 5 * MILLISECOND


class Relay:
    """One process."""

    def __init__(self, world: World, name: str, limits: Limits) -> None:
        self.name, self.alive, self.paused_until = name, True, 0
        self.disconnected = False
        """If set, the next statement fails."""
        self.core = Dispatcher(limits, 100 * MILLISECOND, 0)
        self._world, self._scheduler = world, world.scheduler
        self._holder = f"{name}:{world.scheduler.now}"
        self._outcomes: list[SeriesOutcome] = []
        self._waiting: Wait | None = None
        self._resume(lambda _: None)

    def _resume(self, report: Callable[[int], None]) -> None:
        """Pass a result to the core, and start its next command."""
        world, now = self._world, self._scheduler.now
        if not self.alive:
            return
        if now < self.paused_until:
            self._scheduler.at(self.paused_until, self._resume, report)
            return
        report(now)
        command = self.core.next_command(now)
        if isinstance(command, Wait):
            self._waiting = command
            self._scheduler.at(max(0 if self._outcomes else command.until, now + MILLISECOND), self._wake, command)
        else:
            world.probe(text := type(command).__name__)
            world.message(self.name, "database", text, self._latency(), partial(self._execute, command))

    def _latency(self) -> int:
        return self._world.random.around(self._world.options["query_time"] // 2)

    def _wake(self, wait: Wait) -> None:
        if self._waiting is wait:
            outcomes, self._outcomes, self._waiting = self._outcomes, [], None
            self._resume(partial(self.core.on_waited, outcomes))

    def _on_outcome(self, outcome: SeriesOutcome) -> None:
        self._outcomes.append(outcome)
        if self._waiting:
            self._wake(self._waiting)

    def _execute(self, command: Command) -> None:
        world = self._world
        if self.disconnected or (world.faults["database-errors", None] and world.random.chance(0.2)):
            if world.random.chance(0.5):
                self._apply(command)
            self.disconnected = False
            self._scheduler.after(SECOND, self._resume, lambda _: self.core.on_database_error())
            return
        self._respond(command)

    def _respond(self, command: Command) -> None:
        world = self._world
        if isinstance(command, LongPoll) and command.timeout > 0 and not world.database.has_event(command.after):
            remainder = command._replace(timeout=command.timeout - _CHECK_INTERVAL)
            self._scheduler.after(_CHECK_INTERVAL, self._respond, remainder)
            return
        scanned = world.database.scanned
        report = self._apply(command)
        delay = self._latency() + (world.database.scanned - scanned) * _ROW_TIME
        world.message("database", self.name, "result", delay, partial(self._resume, report))

    def _apply(self, command: Command) -> Callable[[int], None]:
        database, core = self._world.database, self.core
        match command:
            case Read():
                page = database.read(command)
                can_long_poll = self._world.options["long_polls"] and not page.events
                return partial(self._on_page, command, page._replace(can_long_poll=can_long_poll))
            case Survey():
                return partial(core.on_survey, database.survey(command))
            case TakeLease(duration):
                return partial(core.on_lease, command, database.take_lease(self._holder, duration, self._scheduler.now))
            case Delete(events):
                self._world.delete(events)
                return lambda _: core.on_deleted()
            case RecordError(events, error):
                database.rows |= {event.number: event._replace(error=error) for event in database.matching(events)}
        return lambda _: None

    def _on_page(self, read: Read, page: Page, now: int) -> None:
        for series in self.core.on_page(read, page, now):
            self._world.produce(self.name, series, self._on_outcome)
