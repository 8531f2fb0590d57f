"""The explorer, compared with TLC's state counts and run on small known state spaces."""

from tests.mutation.explorer.paxos import Paxos

from quorate.verification.explorer.explorer import Explorer


class Grid:
    """A walk right and up from (0, 0). ``bad`` is the state that violates the invariant."""

    def __init__(self, size: int, bad: tuple[int, int] | None = None) -> None:
        self._size = size
        self._bad = bad

    def initial(self) -> list[tuple[int, int]]:
        return [(0, 0)]

    def key(self, state: tuple[int, int]) -> tuple[int, int]:
        return state

    def successors(self, state: tuple[int, int]) -> list[tuple[str, tuple[int, int]]]:
        x, y = state
        steps = [("right", (x + 1, y)), ("up", (x, y + 1))]
        return [(name, (a, b)) for name, (a, b) in steps if a < self._size and b < self._size]

    def violation(self, state: tuple[int, int]) -> str:
        return "Bad" if state == self._bad else ""


class Jugs:
    """The puzzle of measuring 4 litres with jugs of 3 and 5 litres."""

    def initial(self) -> list[tuple[int, int]]:
        return [(0, 0)]

    def key(self, state: tuple[int, int]) -> int:
        return state[0] * 10 + state[1]

    def successors(self, state: tuple[int, int]) -> list[tuple[str, tuple[int, int]]]:
        small, big = state
        to_big, to_small = min(small, 5 - big), min(big, 3 - small)
        return [
            ("fill small", (3, big)),
            ("fill big", (small, 5)),
            ("empty small", (0, big)),
            ("empty big", (small, 0)),
            ("small to big", (small - to_big, big + to_big)),
            ("big to small", (small + to_small, big - to_small)),
        ]

    def violation(self, state: tuple[int, int]) -> str:
        return "NotFour" if state[1] == 4 else ""


def test_paxos_state_counts_match_tlc() -> None:
    """With 3 acceptors, 2 values and ballots 0 to 2, TLC 2.15 counts 1361380, 185369 and 25 for Paxos.tla."""
    found = Explorer(Paxos()).run()
    assert (found.end, found.generated, found.distinct, found.depth) == ("complete", 1_361_380, 185_369, 25)


def test_disjoint_quorums_yield_shortest_counterexample() -> None:
    found = Explorer(Paxos(quorum=1)).run()
    assert (found.end, found.violation) == ("violation", "Agreement: [0, 1] are chosen")
    assert found.trace is not None
    # The trace has two ballots of four steps each: 1a, 1b, 2a and 2b.
    assert sorted(str(action[0]) for action, _ in found.trace.steps) == sorted(
        ["Phase1a", "Phase1b", "Phase2a", "Phase2b"] * 2
    )


def test_levels_count_states_by_distance() -> None:
    found = Explorer(Grid(4)).run()
    assert found.levels == [1, 2, 3, 4, 3, 2, 1]
    assert (found.distinct, found.depth, found.generated) == (16, 7, 1 + 2 * 3 * 4)
    assert (found.end, found.violation, found.trace) == ("complete", "", None)


def test_shortest_trace_is_found_and_replayable() -> None:
    found = Explorer(Jugs()).run()
    assert found.violation == "NotFour"
    assert found.trace is not None
    assert len(found.trace.steps) == 6
    assert found.trace.last[1] == 4
    state = found.trace.initial
    for action, reached in found.trace.steps:
        assert (action, reached) in Jugs().successors(state)
        state = reached


def test_violation_in_initial_state_has_empty_trace() -> None:
    found = Explorer(Grid(3, bad=(0, 0))).run()
    assert (found.violation, found.depth, found.distinct) == ("Bad", 1, 1)
    assert found.trace is not None
    assert found.trace.steps == []
    assert found.trace.last == (0, 0)


def test_max_depth_stops_search() -> None:
    found = Explorer(Grid(4, bad=(3, 3)), max_depth=6).run()
    assert (found.end, found.levels) == ("depth", [1, 2, 3, 4, 3, 2])
    assert Explorer(Grid(4, bad=(3, 3)), max_depth=7).run().end == "violation"


def test_max_states_stops_search() -> None:
    found = Explorer(Grid(100), max_states=50).run()
    assert found.end == "states"
    assert 50 <= found.distinct <= 51


def test_time_budget_stops_search() -> None:
    clock = iter(range(1_000_000))
    found = Explorer(Grid(100), time_budget=20, clock=lambda: float(next(clock))).run()
    assert found.end == "time"
    assert 0 < found.distinct < 10_000


def test_progress_is_reported_after_each_level() -> None:
    reported: list[tuple[int, int, int]] = []
    Explorer(Grid(3), progress=lambda *level: reported.append(level)).run()
    assert reported == [(1, 1, 1), (2, 3, 2), (3, 6, 3), (4, 8, 2), (5, 9, 1)]


class Twice(Grid):
    """A grid with several initial states, including a duplicate."""

    def initial(self) -> list[tuple[int, int]]:
        return [(0, 0), (0, 0), (2, 0)]


def test_multiple_initial_states() -> None:
    found = Explorer(Twice(3, bad=(2, 1))).run()
    assert found.trace is not None
    assert (found.trace.initial, found.trace.steps) == ((2, 0), [("up", (2, 1))])
