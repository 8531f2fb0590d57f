"""An exhaustive search of a simulated web app, which shares neither its plan nor its verdict with the real one.

It pauses each route at each of its requests while each route runs. It also kills each route at each request, and makes
each effect fail. A result is wrong if no serial run has the same statuses and the same data.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from typing import Final, NamedTuple

from tests.explore.support.simulation import (
    Ending,
    SimulatedClocks,
    SimulatedProcess,
    SimulatedServers,
    Simulation,
    status_after,
)
from tests.explore.support.virtual_time import run_virtually

from quorate.explore.application.idle import IdleClock
from quorate.explore.application.traffic import PAUSE, PAUSE_COMMIT, Call, Injection, Tap, Traffic
from quorate.explore.application.workload import OCCURRENCES, Point
from quorate.explore.common.data import FIRST_NEW_ID
from quorate.explore.experiments.failed_request import LOST_RESPONSE, REFUSAL
from quorate.explore.scenario import App
from quorate.explore.services.messages import MessageStore
from quorate.faults.request import RequestOutcome

_ENOUGH: Final = 1.0
"""The seconds after which a route has ended, or is blocked."""


class State(NamedTuple):
    """An ``Ending`` without its generated ids, and without the order of its requests."""

    statuses: tuple[tuple[str, int], ...]
    data: tuple[str, ...]

    @classmethod
    def of(cls, ending: Ending) -> State:
        data = []
        for entry in ending.data:
            values = [value for value in entry.fields.values() if not (value.isdigit() and int(value) >= FIRST_NEW_ID)]
            data.append(f"{entry.resource}({', '.join(values)})")
        # After a fault, all errors tell the caller the same. In a race, only a rejection is correct.
        lowest_error = 400 if len(ending.statuses) == 1 else 500
        statuses = [(route, 500 if status >= lowest_error else status) for route, status in ending.statuses]
        return cls(tuple(sorted(statuses)), tuple(sorted(data)))


class Trial(NamedTuple):
    """A route that is disturbed at one request. After a pause, the competitor runs, or else the route is killed."""

    route: str
    at: int = 0
    """The number of the request, starting at 1. Without one, the competitor follows the route."""
    injection: Injection = PAUSE
    competitor: str = ""

    def __str__(self) -> str:
        return f"request {self.at} of {self.route} is {self.injection.label}, then {self.competitor or 'nothing'} runs"


class _ScriptedTraffic(Traffic):
    """Injects a trial's fault into the first copy, and notes which of its requests have had an effect."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(IdleClock(), MessageStore(), lambda: True)
        self.effects: list[bool] = []
        self.points: Counter[Point] = Counter()
        self._trial = trial

    def _due(self, call: Call) -> Injection | None:
        return self._trial.injection if call.tap.name == "web" and len(self.effects) == self._trial.at else None

    def before(self, call: Call) -> Injection | None:
        self.effects += [False] if call.tap.name == "web" else []
        self.points[call.point] += bool(call.footprint)
        injection = self._due(call)
        is_possible = injection is not PAUSE_COMMIT or getattr(call.request, "is_transaction", False)
        return injection if is_possible and injection is not LOST_RESPONSE.injection else None

    def executed(self, call: Call, *, has_rows: bool) -> bool:
        return True

    def after(self, call: Call, outcome: RequestOutcome) -> Injection | None:
        if call.tap.name == "web":
            self.effects[-1] = outcome.effect
        return LOST_RESPONSE.injection if self._due(call) is LOST_RESPONSE.injection else None


class Exhaustive:
    """The results of all trials of one simulation."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._routes = list(simulation.programs["web"].routes)
        self._alone = {route: self._run(Trial(route)) for route in self._routes}
        self._seed = self._run(None)[0].data

    @property
    def is_searchable(self) -> bool:
        """Whether each route succeeds and writes if it runs alone, and is within the search's limit for loops."""
        return all(
            state.statuses[0][1] == 200 and any(traffic.effects) and max(traffic.points.values()) <= OCCURRENCES
            for state, traffic in self._alone.values()
        )

    def wrong_states(self) -> dict[State, Trial]:
        """Return each wrong result, with a trial that leads to it."""
        allowed = set(self._allowed_states())
        states = {self._run(trial)[0]: trial for trial in self._trials()}
        return {state: trial for state, trial in states.items() if state not in allowed}

    def _allowed_states(self) -> Iterator[State]:
        for route, (state, _) in self._alone.items():
            yield state
            yield from (State(((route, 500),), data) for data in (self._seed, state.data))
            for other in self._routes:
                yield self._run(Trial(route, competitor=other))[0]
                yield State(tuple(sorted([(route, 200), (other, 409)])), state.data)

    def _trials(self) -> Iterator[Trial]:
        for route, (_, traffic) in self._alone.items():
            for at, is_effect in enumerate(traffic.effects, 1):
                pauses = [PAUSE, PAUSE_COMMIT] if is_effect else [PAUSE]
                yield from (Trial(route, at, *race) for race in product(pauses, self._routes))
                yield Trial(route, at)
                yield from (Trial(route, at, kind.injection) for kind in (REFUSAL, LOST_RESPONSE) if is_effect)

    def _run(self, trial: Trial | None) -> tuple[State, _ScriptedTraffic]:
        return run_virtually(self._perform(trial))

    async def _perform(self, trial: Trial | None) -> tuple[State, _ScriptedTraffic]:
        simulation, traffic = self._simulation, _ScriptedTraffic(trial or Trial(""))
        servers = SimulatedServers(SimulatedClocks(["web"]), simulation.schema, lambda _: None)
        requests = []
        with closing(servers.sql):
            for name, route in (("web", trial.route), ("second web", trial.competitor)) if trial else ():
                process = SimulatedProcess(App("web", "", True), Tap(traffic, "web", name), servers, simulation)
                await process.start({})
                await asyncio.sleep(_ENOUGH)
                requests += [(route, process.handle(route))] if route else []
                await asyncio.sleep(_ENOUGH)
            if trial and not trial.competitor:
                requests[0][1].cancel()
            traffic.release()
            await asyncio.sleep(_ENOUGH)
            statuses = [
                (route, 502 if task.cancelled() else status_after(task.exception())) for route, task in requests
            ]
            return State.of(Ending(statuses, await servers.read())), traffic
