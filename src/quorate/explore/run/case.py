"""The knowledge about an application, and the sets of actions that are searched with it."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from quorate.explore.application.interface import Snapshot
from quorate.explore.application.traffic import Signature
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import Point
from quorate.explore.common import waits
from quorate.explore.common.footprints import Footprint, union


class LateWorkError(Exception):
    """An application that was assumed to be synchronous has done background work.

    The runs so far may have ended before that work, so the search must start again.
    """


class Restarts(NamedTuple):
    """The difference between a restarted app and a running one. By default it is unknown: see ``learn.restarts``."""

    only_at_startup: Mapping[str, Footprint] = {}
    """For each app that can recover, the data that it touches when it starts, with requests that are not its polls."""
    allow_clock_to_go_back: bool = False
    """Whether the apps work as before, once their wall clock has been ahead and has gone back."""
    may_write_later: bool = True
    """False if the apps wrote nothing in the minutes after an action, with or without a restart."""


@dataclass(frozen=True)
class Profile:
    """The knowledge about the application. Learning more gives a new profile."""

    is_synchronous: bool
    """Whether the application is assumed to work only during requests, so that a run ends with its last response."""
    quiet: float
    """The seconds of silence after which the application's work counts as finished."""
    longest_sleep: float
    """A more cautious version of ``quiet``, in seconds.

    It also covers sleeps that occur only in an action's first run, and the full polling interval of an app that is
    usually woken by a notification.
    """
    background_apps: frozenset[str] = frozenset()
    """The apps that look for work by themselves. Their second copies never run in a fault-free run."""
    recovering_apps: frozenset[str] = frozenset()
    """The apps whose restart might repair data: the background apps, and those that touch data when they start."""
    effects: Mapping[str, Counter[Point]] = field(default_factory=dict)
    """The effects that each action always has when it runs alone."""
    spared_tables: frozenset[str] = frozenset()
    """The tables in which running processes register themselves. They are not restored while the processes run."""
    polled: Footprint = field(default_factory=Footprint)
    """The data that the idle apps touch."""
    synchronous_actions: frozenset[str] = frozenset()
    """The recorded requests that have never caused any work after their responses."""
    cached_readers: tuple[str, ...] = ()
    """The actions that only read, and that fill a cache. They are repeated after each run: see ``learn.caches``."""
    deletions: frozenset[str] = frozenset()
    """The recorded DELETE requests whose paths end with the id of the row that they delete."""
    ambient: frozenset[Point] = frozenset()
    """The statements that most recorded requests send: see ``requests.kinds``."""
    restarts: Restarts = field(default_factory=Restarts)
    heartbeats: frozenset[Signature] = frozenset()
    """The periodic requests that the first watch of the idle apps has missed: see ``learn.heartbeats``."""

    def with_effects(self, action: str, effects: Counter[Point]) -> "Profile":
        return replace(self, effects={**self.effects, action: effects})

    def with_sleep(self, *, usual: float, longest: float) -> "Profile":
        """Return a profile whose silences also cover a sleep, which usually lasts ``usual`` seconds."""
        return replace(
            self,
            quiet=max(self.quiet, waits.QUIET_MIN + waits.SLEEP_MARGIN * usual),
            longest_sleep=max(self.longest_sleep, waits.QUIET_MIN + waits.SLEEP_MARGIN * longest),
        )

    def with_idle_work(self, others: Iterable["Profile"]) -> "Profile":
        """Return a profile that also has the work that other deployments have seen in the idle application."""
        profiles = [self, *others]
        return replace(
            self,
            is_synchronous=all(profile.is_synchronous for profile in profiles),
            background_apps=frozenset(app for profile in profiles for app in profile.background_apps),
            recovering_apps=frozenset(app for profile in profiles for app in profile.recovering_apps),
            polled=union(profile.polled for profile in profiles),
        )


@dataclass(eq=False)
class Case:
    """Some actions, and the data from which their runs start. The scenario's own actions are one case."""

    actions: Mapping[str, str | WebRequest]
    """The command or the recorded request for each name."""
    profile: Profile
    """The latest profile. The fault-free runs of the case replace it as they show more."""
    snapshot: Snapshot | None = None
    """The seed. If it is None, each runner uses the data that its own ``setup`` command has left."""
    id: str = ""

    @property
    def is_recorded(self) -> bool:
        return self.snapshot is not None
