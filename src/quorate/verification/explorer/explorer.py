"""Exhaustive breadth-first exploration of a state space.

A :class:`Space` defines the initial states, the transitions and the invariants. The explorer visits every reachable
state once, in order of distance from the start, so it reaches the first violation by a shortest trace. It does not
depend on randomness, hash seeds or time. A space gives the same counts in the same order on every machine, unless the
time budget ends the run.

States are stored by their full ``key`` and not by a fingerprint, so two different states are never confused. Each state
stores only the number of its parent and the ordinal of its step. A trace is rebuilt by replaying these steps.

The counts are defined as in TLC, for comparison. ``generated`` counts the initial states and all successors, and
``distinct`` the different ones. ``depth`` is the number of states on the longest of the shortest traces, including the
initial state.
"""

import time
from array import array
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Final, Generic, Literal, Protocol, TypeVar

State = TypeVar("State")
Action = TypeVar("Action")
ActionOut = TypeVar("ActionOut", covariant=True)

_NO_PARENT: Final = -1
_ORDINALS_MAX: Final = 0xFFFF
_CLOCK_EVERY: Final = 256
"""The number of states that are expanded between two checks of the clock."""

End = Literal["complete", "violation", "states", "depth", "time"]
"""The reason why an exploration ended: it visited all states, found a violation, or reached the named bound."""


class Space(Protocol[State, ActionOut]):
    """A system to explore. All results, and their order, must depend only on the arguments."""

    def initial(self) -> Iterable[State]:
        """Return the initial states."""

    def successors(self, state: State) -> Sequence[tuple[ActionOut, State]]:
        """Return each enabled action with its resulting state. There may be at most 65,536."""

    def key(self, state: State) -> Hashable:
        """Return a value that is equal for two states if and only if they are the same."""

    def violation(self, state: State) -> str:
        """Describe the invariant that the state violates, or return an empty string."""


class Trace(Generic[State, Action]):
    """A path from an initial state. ``steps[i]`` is an action and its resulting state."""

    __slots__ = ("initial", "steps")

    def __init__(self, initial: State, steps: list[tuple[Action, State]]) -> None:
        self.initial = initial
        self.steps = steps

    @property
    def last(self) -> State:
        return self.steps[-1][1] if self.steps else self.initial


class Exploration(Generic[State, Action]):
    """The result of an exploration."""

    __slots__ = ("depth", "distinct", "end", "generated", "levels", "seconds", "trace", "violation")

    def __init__(
        self,
        end: End,
        generated: int,
        levels: list[int],
        seconds: float,
        violation: str,
        trace: Trace[State, Action] | None,
    ) -> None:
        self.end: End = end
        self.generated = generated
        self.levels = levels
        """The number of new states at each distance from the start."""
        self.distinct = sum(levels)
        self.depth = len(levels)
        self.seconds = seconds
        self.violation = violation
        """The violation. It is empty unless ``end`` is "violation"."""
        self.trace = trace
        """A shortest trace to the violation, if there is one."""


class Explorer(Generic[State, Action]):
    """One breadth-first search of a ``Space``."""

    def __init__(
        self,
        space: Space[State, Action],
        *,
        max_states: int = 0,
        max_depth: int = 0,
        time_budget: float = 0.0,
        progress: Callable[[int, int, int], None] | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create an explorer. A bound of 0 means no limit.

        Args:
            space: The system to explore.
            max_states: The limit on distinct states.
            max_depth: The limit on the depth.
            time_budget: The time limit in seconds.
            progress: Called after each level with the depth, the distinct states and the size of the frontier.
            clock: The clock for the time limit.
        """
        self._space = space
        self._max_states = max_states
        self._max_depth = max_depth
        self._budget = time_budget
        self._progress = progress
        self._clock = clock
        self._parents = array("q")
        self._ordinals = array("H")
        self._generated = 0
        self._levels: list[int] = []
        self._began = 0.0

    def run(self) -> Exploration[State, Action]:
        """Run the exploration. Call this only once. Exceptions of the space propagate."""
        self._began = self._clock()
        space = self._space
        key, violation = space.key, space.violation
        parents, ordinals = self._parents, self._ordinals
        seen: set[Hashable] = set()
        frontier: list[State] = []
        for state in space.initial():
            self._generated += 1
            name = key(state)
            if name in seen:
                continue
            seen.add(name)
            parents.append(_NO_PARENT)
            ordinals.append(self._generated - 1)
            frontier.append(state)
            if wrong := violation(state):
                self._levels.append(len(frontier))
                return self._found(wrong)
        first = 0
        max_states, max_depth = self._max_states, self._max_depth
        while frontier:
            self._levels.append(len(frontier))
            if self._progress is not None:
                self._progress(len(self._levels), len(parents), len(frontier))
            if max_depth and len(self._levels) >= max_depth:
                return self._end("depth")
            found: list[State] = []
            for offset, state in enumerate(frontier):
                if not offset % _CLOCK_EVERY and self._late():
                    self._levels.append(len(found))
                    return self._end("time")
                successors = space.successors(state)
                assert len(successors) <= _ORDINALS_MAX + 1
                self._generated += len(successors)
                for ordinal, (_, successor) in enumerate(successors):
                    name = key(successor)
                    if name in seen:
                        continue
                    seen.add(name)
                    parents.append(first + offset)
                    ordinals.append(ordinal)
                    found.append(successor)
                    if wrong := violation(successor):
                        self._levels.append(len(found))
                        return self._found(wrong)
                if max_states and len(parents) >= max_states:
                    self._levels.append(len(found))
                    return self._end("states")
            first += len(frontier)
            frontier = found
        return self._end("complete")

    def _late(self) -> bool:
        return bool(self._budget) and self._clock() - self._began >= self._budget

    def _end(self, end: End) -> Exploration[State, Action]:
        levels = [count for count in self._levels if count]
        return Exploration(end, self._generated, levels, self._clock() - self._began, "", None)

    def _found(self, wrong: str) -> Exploration[State, Action]:
        """Return the result for a violation in the state that was visited last."""
        trace = self._trace(len(self._parents) - 1)
        return Exploration("violation", self._generated, self._levels, self._clock() - self._began, wrong, trace)

    def _trace(self, number: int) -> Trace[State, Action]:
        ordinals: list[int] = []
        while number != _NO_PARENT:
            ordinals.append(self._ordinals[number])
            number = self._parents[number]
        ordinals.reverse()
        initial = state = list(self._space.initial())[ordinals[0]]
        steps: list[tuple[Action, State]] = []
        for ordinal in ordinals[1:]:
            action, state = self._space.successors(state)[ordinal]
            steps.append((action, state))
        return Trace(initial, steps)
