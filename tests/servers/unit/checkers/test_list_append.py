import itertools
import random
import re
from collections.abc import Sequence
from typing import Any

import pytest

from lab.checkers import table
from lab.checkers.history import History
from lab.checkers.history_reader import parse_history
from lab.checkers.list_append import check
from quorate.errors import UsageError

pytestmark = pytest.mark.slow

Step = tuple[str, str, Any]


class Script:
    """A scripted history of transactions."""

    def __init__(self) -> None:
        self.history = History(itertools.count().__next__, model="list-append")

    def serial(self, *steps: Step, outcome: str = "ok") -> None:
        """Record a transaction that starts after all earlier ones have ended."""
        self.concurrent([(steps, outcome)])

    def concurrent(self, transactions: Sequence[tuple[Sequence[Step], str]]) -> None:
        """Record concurrent transactions."""
        opened = [
            self.history.invoke(f"c{i}", "txn", None, [[f, k, None if f == "r" else v] for f, k, v in steps])
            for i, (steps, _) in enumerate(transactions)
        ]
        for operation, (steps, outcome) in zip(opened, transactions, strict=True):
            result = [list(step) for step in steps]
            if outcome == "ok":
                self.history.end(operation, "ok", result)
            elif outcome == "fail":
                self.history.end(operation, "fail")
            else:
                self.history.end(operation, "unknown")

    @property
    def findings(self) -> str:
        return "\n".join(check(self.history))


def test_serial_history_is_serializable() -> None:
    script = Script()
    script.serial(("r", "x", None), ("append", "x", 1), ("r", "x", [1]))
    script.serial(("r", "x", [1]), ("append", "y", 2))
    script.serial(("append", "x", 3), ("append", "x", 4), ("r", "x", [1, 3, 4]))
    script.serial(("r", "x", [1, 3, 4]), ("r", "y", [2]))
    assert script.findings == ""


def test_concurrent_transactions_may_take_any_order() -> None:
    script = Script()
    script.concurrent([((("append", "x", 1),), "ok"), ((("r", "x", []),), "ok"), ((("r", "x", [1]),), "ok")])
    script.concurrent([((("append", "x", 2),), "unknown"), ((("append", "x", 3),), "unknown")])
    script.serial(("r", "x", [1, 3]))
    assert script.findings == ""


def test_write_skew() -> None:
    """Each transaction reads the key that the other then writes, so no serial order exists (G2)."""
    script = Script()
    one: Sequence[Step] = (("r", "x", []), ("append", "y", 1))
    other: Sequence[Step] = (("r", "y", []), ("append", "x", 2))
    script.concurrent([(one, "ok"), (other, "ok")])
    script.serial(("r", "x", [2]), ("r", "y", [1]))
    assert "not serializable (G2)" in script.findings
    assert "transaction 0 (c0) read 'x' without 2, which transaction 1 (c1) appended [rw]" in script.findings


def test_a_lost_update() -> None:
    """Both transactions read the list before either writes it, and one append overwrites the other."""
    script = Script()
    both: list[tuple[Sequence[Step], str]] = [
        ((("r", "x", []), ("append", "x", 1)), "ok"),
        ((("r", "x", []), ("append", "x", 2)), "ok"),
    ]
    script.concurrent(both)
    script.serial(("r", "x", [2]))
    assert "not serializable" in script.findings


def test_read_skew() -> None:
    script = Script()
    script.concurrent([((("append", "x", 1), ("append", "y", 1)), "ok"), ((("r", "x", [1]), ("r", "y", [])), "ok")])
    script.serial(("r", "y", [1]))
    assert "(G-single)" in script.findings


def test_circular_information_flow() -> None:
    script = Script()
    one = (("append", "x", 1), ("r", "y", [2]))
    other = (("append", "y", 2), ("r", "x", [1]))
    script.concurrent([(one, "ok"), (other, "ok")])
    assert "(G1c)" in script.findings


def test_write_cycle() -> None:
    script = Script()
    script.concurrent(
        [((("append", "x", 1), ("append", "y", 1)), "ok"), ((("append", "x", 2), ("append", "y", 2)), "ok")]
    )
    script.serial(("r", "x", [1, 2]), ("r", "y", [2, 1]))
    assert "(G0)" in script.findings


def test_stale_read_violates_strict_serializability() -> None:
    script = Script()
    script.serial(("append", "x", 1))
    script.serial(("r", "x", []))
    script.serial(("r", "x", [1]))
    assert "not strictly serializable (G-single in real time)" in script.findings
    assert "transaction 0 (c0) ended before transaction 1 (c0) began" in script.findings


def test_lost_acknowledged_append() -> None:
    script = Script()
    script.serial(("append", "x", 1))
    script.serial(("r", "x", []))
    assert "not strictly serializable" in script.findings


def test_aborted_read() -> None:
    script = Script()
    script.serial(("append", "x", 1), outcome="fail")
    script.serial(("r", "x", [1]))
    assert "aborted read (G1a): 1 was read from 'x'" in script.findings


def test_indeterminate_transaction_must_be_atomic() -> None:
    script = Script()
    script.serial(("append", "x", 1), ("append", "y", 1), outcome="unknown")
    script.serial(("r", "x", [1]))
    assert script.findings == ""
    script.serial(("r", "y", []))
    assert "not" in script.findings


def test_intermediate_read() -> None:
    script = Script()
    script.concurrent([((("append", "x", 1), ("append", "x", 2)), "ok"), ((("r", "x", [1]),), "ok")])
    script.serial(("r", "x", [1, 2]))
    assert "intermediate read (G1b)" in script.findings


def test_duplicate_element() -> None:
    script = Script()
    script.serial(("append", "x", 1))
    script.serial(("r", "x", [1, 1]))
    assert "1 was appended once to 'x' and occurs twice" in script.findings


def test_unwritten_element() -> None:
    script = Script()
    script.serial(("r", "x", [7]))
    assert "no transaction appended it" in script.findings


def test_incompatible_order() -> None:
    script = Script()
    script.concurrent([((("append", "x", 1),), "ok"), ((("append", "x", 2),), "ok")])
    script.serial(("r", "x", [1, 2]))
    script.serial(("r", "x", [2]))
    assert "incompatible order" in script.findings


def test_transaction_must_read_its_own_appends() -> None:
    script = Script()
    script.serial(("append", "x", 1), ("r", "x", []))
    assert "internal: transaction 0 (c0) read [] of 'x', expected [1]" in script.findings


def test_read_of_own_future_append() -> None:
    script = Script()
    script.serial(("r", "x", [1]), ("append", "x", 1))
    assert "internal: transaction 0 (c0) read 1 of 'x' before it appended that" in script.findings


@pytest.mark.parametrize("seen", [[2, 1], [2]])
def test_reordered_or_partial_appends(seen: list[int]) -> None:
    script = Script()
    script.serial(("append", "x", 1), ("append", "x", 2))
    script.serial(("r", "x", seen))
    assert f"2 is in {seen} of 'x' without 1, which transaction 0 (c0) appended before it" in script.findings


def test_jepsen_history() -> None:
    text = """
    {:type :invoke, :process 0, :f :txn, :value [[:append 5 1] [:r 6 nil]], :time 1, :index 0}
    {:type :ok, :process 0, :f :txn, :value [[:append 5 1] [:r 6 []]], :time 2, :index 1}
    {:type :invoke, :process 1, :f :txn, :value [[:r 5 nil] [:r 6 nil]], :time 3, :index 2}
    {:type :ok, :process 1, :f :txn, :value [[:r 5 nil] [:r 6 nil]], :time 4, :index 3}
    """
    report = table.check_history(parse_history(text, "history.edn"), "list-append")
    assert report.outcome == "violation"
    assert "transaction 0 (0) ended before transaction 1 (1) began" in report.details


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ([["w", "x", 1]], "a step ['w', 'x', 1], expected"),
        (7, "a transaction of 7"),
        ([["append", "x", 1], ["append", "x", 1]], "operation 0: 1 is appended to 'x' a second time"),
    ],
)
def test_malformed_history_is_rejected(value: object, message: str) -> None:
    history = History(itertools.count().__next__)
    history.end(history.invoke("c", "txn", None, value), "ok", value)
    with pytest.raises(UsageError, match=re.escape(message)):
        check(history)


def test_agrees_with_brute_force() -> None:
    """A small random history passes if and only if a serial order explains all reads and respects real time."""
    stream = random.Random(7)
    outcomes = [0, 0]
    for _ in range(1500):
        history = random_history(stream)
        expected = has_serial_order(history)
        outcomes[expected] += 1
        assert (check(history) == []) is expected, [repr(op) for op in history.operations]
    assert min(outcomes) > 200


def random_history(stream: random.Random) -> History:
    """Return a random history with occasional stale reads, reads of future appends and reordered appends.

    A final read observes every append, so the version order is fully known.
    """
    history = History(itertools.count().__next__)
    states: list[dict[str, list[int]]] = [{"x": [], "y": []}]
    element = 0
    opened: list[Any] = []
    for number in range(stream.randint(2, 5)):
        steps: list[list[Any]] = []
        seen = states[stream.choice([-1, -1, -1, 0])]
        state = {key: list(value) for key, value in states[-1].items()}
        for key in stream.choices(["x", "y"], k=stream.randint(2, 3)):
            own = state[key][len(states[-1][key]) :]
            if stream.random() < 0.6:
                steps.append(["r", key, [*seen[key], *own, *([element + 1] if stream.random() < 0.1 else [])]])
            if stream.random() < 0.6:
                element += 1
                steps.append(["append", key, element])
                state[key].append(element)
                if own and stream.random() < 0.1:
                    state[key][-2:] = state[key][:-3:-1]
        operation = history.invoke(f"c{number}", "txn", None, [[f, k, None if f == "r" else v] for f, k, v in steps])
        opened.append((operation, steps))
        states.append(state)
        while opened and stream.random() < 0.6:
            ended, result = opened.pop(0)
            history.end(ended, "ok", result)
    for operation, steps in opened:
        history.end(operation, "ok", steps)
    last = [["r", key, value] for key, value in states[-1].items()]
    history.end(history.invoke("last", "txn", None, last), "ok", last)
    return history


def has_serial_order(history: History) -> bool:
    operations = history.operations
    for order in itertools.permutations(range(len(operations))):
        ranked = [operations[i] for i in order]
        if any(later.finished < earlier.began for i, earlier in enumerate(ranked) for later in ranked[i + 1 :]):
            continue
        if replays(ranked):
            return True
    return False


def replays(operations: Sequence[Any]) -> bool:
    state: dict[str, list[int]] = {}
    for operation in operations:
        for name, key, value in operation.result:
            if name == "append":
                state.setdefault(key, []).append(value)
            elif state.get(key, []) != value:
                return False
    return True


def test_ten_thousand_transactions_take_seconds() -> None:
    """No step of the checker may be quadratic in the number of transactions."""
    history = History(itertools.count().__next__)
    lists: dict[str, list[int]] = {}
    stream = random.Random(1)
    for number in range(10_000):
        key = f"k{number // 100}.{stream.randrange(10)}"
        steps = [["r", key, list(lists.get(key, []))], ["append", key, number]]
        lists.setdefault(key, []).append(number)
        operation = history.invoke("c", "txn", None, steps)
        history.end(operation, "ok", steps)
    assert check(history) == []
