"""The knowledge about an application, and the sets of actions that are searched with it."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from quorate.explore.application.interface import Snapshot
from quorate.explore.application.traffic import Signature
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import Point
from quorate.explore.common.footprints import Footprint


class Restarts(NamedTuple):
    """The difference between a restarted app and a running one. By default it is unknown: see ``learn.restarts``."""

    only_at_startup: Mapping[str, Footprint] = {}
    """For each app that can recover, the data that it touches when it starts, with requests that are not its polls."""
    allow_clock_to_go_back: bool = False
    """Whether the apps work as before, once their wall clock has been ahead and has gone back."""
    may_write_later: bool = True
    """False if the apps wrote nothing in the minutes after an action, with or without a restart."""


class Profile(NamedTuple):
    """What the apps do by themselves. It is complete before the first experiment is planned."""

    background_apps: frozenset[str] = frozenset()
    """The apps that look for work by themselves. Their second copies never run in a fault-free run."""
    recovering_apps: frozenset[str] = frozenset()
    """The apps whose restart might repair data: the background apps, and those that touch data when they start."""
    polled: Footprint = Footprint()
    """The data that the idle apps touch."""
    spared_tables: frozenset[str] = frozenset()
    """The tables in which running processes register themselves. They are not restored while the processes run."""
    restarts: Restarts = Restarts()


class Habit(NamedTuple):
    """What an action does when it runs alone."""

    effects: Counter[Point]
    """The effects that it always has."""
    heartbeats: frozenset[Signature] = frozenset()
    """The periodic requests that its recordings have caught by chance: see ``learn.heartbeats``."""
    is_synchronous: bool = False
    """Whether it has never caused any work after its response."""
    reads_cache: bool = False
    """Whether it only reads, and fills a cache. It is then repeated after each run: see ``learn.caches``."""
    deletes_named_row: bool = False
    """Whether it is a DELETE request whose path ends with the id of the row that it deletes."""


@dataclass(eq=False)
class Case:
    """Some actions, and the data from which their runs start. The scenario's own actions are one case."""

    actions: Mapping[str, str | WebRequest]
    """The command or the recorded request for each name."""
    profile: Profile
    snapshot: Snapshot | None = None
    """The seed. If it is None, each runner uses the data that its own ``setup`` command has left."""
    id: str = ""
    ambient: frozenset[Point] = frozenset()
    """The statements that most recorded requests send: see ``requests.kinds``."""
    habits: dict[str, Habit] = field(default_factory=dict)
    usual_sleep: float = 0.0
    """The longest silence that has usually interrupted the work of an action. Each fault-free run may raise it."""
    longest_sleep: float = 0.0
    """Also covers sleeps in only an action's first run, and the polling interval of an app that is usually woken."""
    ambiguous_writes: set[Point] = field(default_factory=set)
    """The heartbeats that may also be a step of a job: see ``learn.heartbeats``."""

    @property
    def is_recorded(self) -> bool:
        return self.snapshot is not None

    @property
    def is_synchronous(self) -> bool:
        return bool(self.habits) and all(habit.is_synchronous for habit in self.habits.values())

    @property
    def cached_readers(self) -> list[str]:
        return sorted(action for action, habit in self.habits.items() if habit.reads_cache)

    def effects(self, action: str) -> Counter[Point]:
        """Return the effects that an action always has. There are none until it has been recorded."""
        return self.habits[action].effects if action in self.habits else Counter()
