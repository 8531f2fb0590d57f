"""Planted bugs in the outbox's relay."""

from collections.abc import Iterable
from functools import partial
from typing import Final

from tests.servers.mutation.bugs import Bug, Catalog, Patch

from lab.simulation.outbox.run import SIMULATION
from quorate.outbox.core.dispatcher import Dispatcher
from quorate.outbox.core.horizon import Horizon
from quorate.outbox.core.lanes import Lane, Lanes
from quorate.outbox.core.messages import Page, Read, Series, SeriesOutcome, SurveyResult

_on_survey, _on_waited, _on_page = Horizon.on_survey, Dispatcher.on_waited, Dispatcher.on_page
_bug = partial(Bug, SIMULATION)


def _ignore_writers(self: Horizon, result: SurveyResult, now: int) -> None:
    _on_survey(self, result._replace(writers=frozenset()), now)


def _acknowledge_all(self: Dispatcher, outcomes: Iterable[SeriesOutcome], now: int) -> None:
    _on_waited(
        self, [SeriesOutcome(one.events, len(one.events), None) if one.acknowledged else one for one in outcomes], now
    )


def _ignore_source(self: Dispatcher, read: Read, page: Page, now: int) -> list[Series]:
    return _on_page(self, read, page._replace(source=self._source), now)


BUGS: Final = Catalog(
    _bug("cursor", "The horizon passes open transactions.", Patch(Horizon, "on_survey", _ignore_writers)),
    _bug(
        "prefix-for-series",
        "A series is deleted if a part of it is acknowledged.",
        Patch(Dispatcher, "on_waited", _acknowledge_all),
    ),
    _bug(
        "merge-keeps-floor",
        "A lane keeps its floor when it takes back a key.",
        Patch(Lane, "merge", lambda self, child: self.children.pop(child.path[-1])),
    ),
    _bug(
        "slow-keys-stay",
        "A lane waits for its slowest key.",
        Patch(Lanes, "separate_slow_keys", lambda self, now: None),
        options={"enabled": ["slow-topic"]},
    ),
    _bug(
        "floors-survive-errors",
        "The floors are kept after a reconnection.",
        Patch(Dispatcher, "on_database_error", lambda self: None),
        options={"enabled": ["failover", "burst"]},
    ),
    _bug(
        "source-ignored",
        "A page from another server is trusted.",
        Patch(Dispatcher, "on_page", _ignore_source),
        options={"enabled": ["failover", "burst"]},
    ),
)

__getattr__ = BUGS.attribute
