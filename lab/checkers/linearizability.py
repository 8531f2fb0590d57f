"""The linearizability checker: it searches for a sequential order that respects real time and that the model allows.

The search is that of Wing and Gong ("Testing and verifying concurrent objects", 1993), with Lowe's memoization of pairs
of linearized set and state ("Testing for linearizability", 2017). The history is first split by key, which Horn and
Kroening prove sound ("Faster linearizability checking via P-compositionality", 2015). The problem is NP-complete. The
keys therefore get step budgets in rounds, so that one hard key does not block the others, and the check can have a time
limit.

Three reductions leave the verdict unchanged:

- A read (``Model.pure``) that is legal now and does not change the state is linearized now, and no alternative is
  tried. Any order that exists without this choice also exists with it.
- An operation with unknown outcome stays open to the end. It is not linearized where it would change nothing. Among
  equivalent ones, the first to be invoked goes first.
- A model may drop operations with unknown outcome whose effect cannot have been observed (``Model.prepare``).

A linearized set is stored as the length of its complete prefix and a bitset of the later operations. Its size therefore
depends on the concurrency, and not on the length of the history.
"""

import time
from collections.abc import Callable
from typing import Any, Final, Literal

from lab.checkers.history import History
from lab.checkers.models import INCONSISTENT, Call, Model

Conclusion = Literal["ok", "violation", "unknown"]

FIRST_BUDGET: Final = 20_000
"""The number of steps that each key gets in the first round."""
GROWTH: Final = 8
"""The factor by which the budget grows in each round."""
SLICE: Final = 20_000
"""The number of steps between two checks of the clock."""
MAX_CONFIGURATIONS: Final = 4_000_000
"""The limit on memoized pairs of set and state, about 150 bytes each. Beyond it, the verdict is unknown."""

_Chain = tuple[Any, ...]
"""One linearized operation and its undo data.

The items are: previous chain, entry, state before, leading, window, unknowns, decided, greedy, state after.
"""


class Placed:
    """An operation of the partial linearization, and the state after it."""

    def __init__(self, call: Call, state: Any) -> None:
        self.call = call
        self.state = state


class Failure:
    """The evidence that the operations of ``key`` are not linearizable.

    Attributes:
        blocked: The call whose completion ends the linearizable prefix of the history.
        placed: The longest linearization up to just before that completion.
        state: The state after ``placed``.
        open: The calls that real time allows next, each with the reason why it cannot follow.
        calls: All calls on the key, in invocation order.
    """

    def __init__(
        self,
        model: Model,
        key: Any,
        calls: list[Call],
        placed: list[Placed],
        blocked: Call,
        open_calls: list[tuple[Call, str]],
    ) -> None:
        self.model = model
        self.key = key
        self.calls = calls
        self.placed = placed
        self.initial = model.initial
        self.state = placed[-1].state if placed else model.initial
        self.blocked = blocked
        self.open = open_calls


class Verdict:
    """The result of a check.

    Attributes:
        outcome: ``ok``, ``violation`` or ``unknown``.
        failure: The evidence of a violation.
        undecided: The keys without a result, if the outcome is ``unknown``.
        reason: The reason why those keys have no result.
        operations: The number of operations that were checked.
        keys: The number of keys that they were split into.
        steps: The number of attempts to linearize an operation.
    """

    def __init__(self, outcome: Conclusion, operations: int, keys: int, steps: int) -> None:
        self.outcome: Conclusion = outcome
        self.operations = operations
        self.keys = keys
        self.steps = steps
        self.failure: Failure | None = None
        self.undecided: list[Any] = []
        self.reason = ""


def check(
    history: History,
    model: Model,
    *,
    time_limit: float | None = None,
    clock: Callable[[], float] = time.monotonic,
    configurations: int = MAX_CONFIGURATIONS,
) -> Verdict:
    """Check whether a history is linearizable. The check stops at the first key that is not.

    Args:
        history: The operations.
        model: The sequential specification.
        time_limit: The limit in seconds, or None for no limit.
        clock: The clock for the time limit.
        configurations: The limit on memoized configurations.

    Raises:
        UsageError: The model does not support one of the operations.
    """
    deadline = None if time_limit is None else clock() + time_limit
    subhistories = model.subhistories(history)
    searches = [Search(model, key, calls) for key, calls in subhistories]
    searches.sort(key=lambda search: len(search.calls))
    verdict = Verdict(
        "ok", len({id(call.operation) for _, calls in subhistories for call in calls}), len(subhistories), 0
    )
    budget = FIRST_BUDGET
    held = 0
    reason = ""
    while searches and not reason:
        undecided: list[Search] = []
        for number, search in enumerate(searches):
            held -= search.kept()
            found, reason = _turn(search, budget, deadline, clock, configurations - held)
            held += search.kept()
            if found == "violation":
                verdict.outcome = "violation"
                verdict.failure = search.failure()
                verdict.steps += search.steps + sum(other.steps for other in [*undecided, *searches[number + 1 :]])
                return verdict
            if found == "ok":
                verdict.steps += search.steps
            else:
                undecided.append(search)
            if reason:
                undecided += searches[number + 1 :]
                break
        searches = undecided
        budget *= GROWTH
    if searches:
        verdict.outcome = "unknown"
        verdict.undecided = [search.key for search in searches]
        verdict.steps += sum(search.steps for search in searches)
        verdict.reason = reason
    return verdict


def _turn(
    search: Search, budget: int, deadline: float | None, clock: Callable[[], float], configurations: int
) -> tuple[Conclusion, str]:
    """Run ``search`` for up to ``budget`` steps. Return its result, and the reason to stop all searches or ""."""
    while budget > 0:
        found = search.run(min(budget, SLICE))
        if found != "unknown":
            return found, ""
        budget -= SLICE
        if search.kept() > configurations:
            return "unknown", "the search holds too many configurations"
        if deadline is not None and clock() >= deadline:
            return "unknown", "the time limit was reached"
    return "unknown", ""


class Search:
    """The resumable search for a linearization of one key's calls.

    The entries 1 to m are the invocations and completions in time order. They form a doubly linked list with head 0,
    from which linearized operations are removed. A call with unknown outcome has no completion. The search succeeds
    once all calls with known outcome are linearized.
    """

    def __init__(self, model: Model, key: Any, calls: list[Call]) -> None:
        self.model = model
        self.key = key
        self.calls = calls
        self.steps = 0
        searched = model.prepare(calls)
        events: list[tuple[int, int, int]] = []
        for index, call in enumerate(searched):
            events.append((call.began, 0, index))
            if call.known:
                events.append((call.finished, 1, index))
        events.sort()
        size = len(events) + 1
        self._after = [*range(1, size), 0]
        self._before = [size - 1, *range(size - 1)]
        self._entry_call: list[Call | None] = [None] * size
        self._partner = [0] * size
        """For an invocation, the entry of its completion (or 0). For a completion, the entry of its invocation."""
        self._number = [0] * size
        """For a known call's invocation, the number of known calls that were invoked before it."""
        self._bit = [0] * size
        """For an unknown call's invocation, its bit."""
        self._twin = [0] * size
        """The bit of the latest earlier unknown call that is equivalent to this one."""
        self._index_entries(searched, events)
        self._to_decide = sum(call.known for call in searched)
        self._memory: set[tuple[int, int, int, Any]] = set()
        self._chain: _Chain | None = None
        self._entry = self._after[0]
        self._state = model.initial
        self._leading = self._window = self._unknowns = self._decided = 0
        self._furthest = self._fewest = 0
        self._furthest_chain: _Chain | None = None

    def _index_entries(self, calls: list[Call], events: list[tuple[int, int, int]]) -> None:
        invoked: dict[int, int] = {}
        alike: dict[Any, int] = {}
        known = unknown = 0
        for entry, (_, ending, index) in enumerate(events, 1):
            call = calls[index]
            if ending:
                self._partner[entry] = invoked[index]
                self._partner[invoked[index]] = entry
                continue
            invoked[index] = entry
            self._entry_call[entry] = call
            if call.known:
                self._number[entry] = known
                known += 1
            else:
                self._bit[entry] = 1 << unknown
                signature = call.signature()
                self._twin[entry] = alike.get(signature, 0)
                alike[signature] = 1 << unknown
                unknown += 1

    def kept(self) -> int:
        return len(self._memory)

    def run(self, budget: int) -> Conclusion:
        """Run up to ``budget`` steps. Return ``unknown`` if they are not enough."""
        after, before, partner = self._after, self._before, self._partner
        calls, number, bits, twins = self._entry_call, self._number, self._bit, self._twin
        memory, remember = self._memory, self._memory.add
        to_decide, step, pure = self._to_decide, self.model.step, self.model.pure
        chain, entry, state, decided = self._chain, self._entry, self._state, self._decided
        leading, window, unknowns = self._leading, self._window, self._unknowns
        furthest, fewest = self._furthest, self._fewest
        outcome: Conclusion = "unknown"
        left = budget
        while True:
            if decided == to_decide:
                outcome = "ok"
                break
            if not left:
                break
            left -= 1
            call = calls[entry]
            if call is not None:
                ending = partner[entry]
                if ending:
                    new = step(state, call)
                    if new is INCONSISTENT:
                        entry = after[entry]
                        continue
                    greedy = new is state and call.code in pure
                    offset = number[entry] - leading
                    if offset:
                        ahead, inside, maybe = leading, window | 1 << offset, unknowns
                    else:
                        # Move the lowest run of ones from the window to the complete prefix.
                        inside = window >> 1
                        run = (~inside & (inside + 1)).bit_length() - 1
                        ahead, inside, maybe = leading + 1 + run, inside >> run, unknowns
                    gained = 1
                else:
                    if twins[entry] and not unknowns & twins[entry]:
                        entry = after[entry]
                        continue
                    new = step(state, call)
                    if new is INCONSISTENT or new == state:
                        entry = after[entry]
                        continue
                    greedy = False
                    ahead, inside, maybe = leading, window, unknowns | bits[entry]
                    gained = 0
                size = len(memory)
                remember((ahead, inside, maybe, new))
                if len(memory) == size:
                    if not greedy:
                        entry = after[entry]
                        continue
                    # The configuration after this read has been explored, which covers all alternatives to it.
                else:
                    chain = (chain, entry, state, leading, window, unknowns, decided, greedy, new)
                    state, leading, window, unknowns = new, ahead, inside, maybe
                    decided += gained
                    previous, following = before[entry], after[entry]
                    after[previous] = following
                    before[following] = previous
                    if ending:
                        previous, following = before[ending], after[ending]
                        after[previous] = following
                        before[following] = previous
                    entry = after[0]
                    continue
            elif entry > furthest or (entry == furthest and unknowns.bit_count() < fewest):
                # Among equally long linearizations, prefer the one with the fewest unknown operations.
                self._furthest = furthest = entry
                self._fewest = fewest = unknowns.bit_count()
                self._furthest_chain = chain
            while True:
                if chain is None:
                    outcome = "violation"
                    break
                chain, entry, state, leading, window, unknowns, decided, greedy, _ = chain
                ending = partner[entry]
                if ending:
                    after[before[ending]] = ending
                    before[after[ending]] = ending
                after[before[entry]] = entry
                before[after[entry]] = entry
                if not greedy:
                    break
            if outcome == "violation":
                break
            entry = after[entry]
        self.steps += budget - left
        self._chain, self._entry, self._state, self._decided = chain, entry, state, decided
        self._leading, self._window, self._unknowns = leading, window, unknowns
        if outcome != "unknown":
            memory.clear()
            self._chain = None
        return outcome

    def failure(self) -> Failure:
        """Return the evidence, after ``run`` has returned ``violation``."""
        placed: list[Placed] = []
        chain = self._furthest_chain
        taken = set()
        while chain is not None:
            call = self._entry_call[chain[1]]
            assert call is not None
            placed.append(Placed(call, chain[-1]))
            taken.add(chain[1])
            chain = chain[0]
        placed.reverse()
        blocked = self._entry_call[self._partner[self._furthest]]
        assert blocked is not None
        state = placed[-1].state if placed else self.model.initial
        open_calls = []
        for entry in range(1, self._furthest):
            call = self._entry_call[entry]
            if call is None or entry in taken:
                continue
            new = self.model.step(state, call)
            if new is INCONSISTENT:
                why = self.model.explain(state, call)
            elif call is blocked:
                why = "is legal here, but the operations that must follow are not"
            elif new == state:
                why = "changes nothing"
            else:
                why = f"leads to {self.model.describe(new)}, from which no order continues"
            open_calls.append((call, why))
        return Failure(self.model, self.key, self.calls, placed, blocked, open_calls)
