"""The linearizability checker: published histories, small ones compared with brute force, and large ones."""

from itertools import count
from random import Random
from typing import Any

import pytest
from tests.servers.unit.checkers import brute
from tests.servers.unit.checkers.workload import KINDS, generate, model_for

from lab.checkers import linearizability
from lab.checkers.fifo import Queue
from lab.checkers.history import Completion, History, Operation
from lab.checkers.linearizability import check
from lab.checkers.models import Model, Register
from lab.checkers.values import ANY


class Script:
    """A history written as ``a = begin(...)`` and ``end(a, ...)`` in real-time order."""

    def __init__(self) -> None:
        ticks = count()
        self.history = History(lambda: next(ticks))

    def begin(self, process: str, name: str, value: Any = None, key: Any = None) -> Operation:
        return self.history.invoke(process, name, key, value)

    def end(self, operation: Operation, result: Any = None, outcome: Completion = "ok") -> None:
        self.history.end(operation, outcome, result)

    def call(self, process: str, name: str, value: Any = None, result: Any = None, key: Any = None) -> None:
        self.end(self.begin(process, name, value, key), result)

    def verdict(self, model: Model) -> str:
        return check(self.history, model).outcome


class TestHerlihyAndWing:
    """FIFO queue examples from section 1 of "Linearizability: a correctness condition for concurrent objects"
    (1990).
    """

    def test_concurrent_enqueues_may_be_reordered(self) -> None:
        script = Script()
        x = script.begin("a", "enqueue", "x")
        y = script.begin("b", "enqueue", "y")
        script.end(y)
        script.end(x)
        script.call("b", "dequeue", result="x")
        script.call("a", "dequeue", result="y")
        script.call("a", "enqueue", "z")
        script.begin("b", "dequeue")
        assert script.verdict(Queue()) == "ok"

    def test_sequential_enqueues_must_not_be_reordered(self) -> None:
        script = Script()
        script.call("a", "enqueue", "x")
        script.call("b", "enqueue", "y")
        script.call("a", "dequeue", result="y")
        assert script.verdict(Queue()) == "violation"

    def test_enqueue_may_be_visible_before_it_returns(self) -> None:
        script = Script()
        x = script.begin("a", "enqueue", "x")
        script.call("b", "dequeue", result="x")
        script.end(x)
        assert script.verdict(Queue()) == "ok"

    def test_value_must_not_be_dequeued_twice(self) -> None:
        script = Script()
        x = script.begin("a", "enqueue", "x")
        y = script.begin("b", "enqueue", "y")
        script.end(x)
        script.end(y)
        first = script.begin("a", "dequeue")
        second = script.begin("c", "dequeue")
        script.end(first, "y")
        script.end(second, "y")
        assert script.verdict(Queue()) == "violation"


class TestRegisters:
    def test_reads_of_a_concurrent_write_are_monotonic(self) -> None:
        for last, verdict in ((1, "ok"), (0, "violation")):
            script = Script()
            script.call("a", "write", 0)
            write = script.begin("a", "write", 1)
            script.call("b", "read", result=1)
            script.call("c", "read", result=last)
            script.end(write)
            assert script.verdict(Register()) == verdict

    def test_indeterminate_write_takes_effect_at_most_once(self) -> None:
        script = Script()
        script.call("a", "write", 0)
        script.end(script.begin("b", "write", 1), outcome="unknown")
        script.call("a", "read", result=0)
        script.call("a", "write", 2)
        script.call("a", "read", result=1)
        assert script.verdict(Register()) == "ok"
        script.call("a", "write", 3)
        assert script.verdict(Register()) == "ok"
        script.call("a", "read", result=1)
        assert script.verdict(Register()) == "violation"

    def test_equal_indeterminate_writes_may_each_take_effect(self) -> None:
        script = Script()
        script.begin("b", "write", 1)
        script.begin("c", "write", 1)
        for other in (5, 6):
            script.call("a", "write", other)
            script.call("a", "read", result=1)
        assert script.verdict(Register()) == "ok"
        script.call("a", "write", 7)
        script.call("a", "read", result=1)
        assert script.verdict(Register()) == "violation"

    def test_a_failed_write_has_no_effect(self) -> None:
        script = Script()
        script.call("a", "write", 0)
        script.end(script.begin("b", "write", 1), outcome="fail")
        script.call("a", "read", result=1)
        assert script.verdict(Register()) == "violation"

    def test_write_of_current_value_may_take_effect_later(self) -> None:
        """If the write were linearized eagerly like a read, it could not explain the second read of 1."""
        script = Script()
        script.call("a", "write", 1)
        again = script.begin("b", "write", 1)
        script.call("a", "read", result=1)
        script.call("a", "write", 2)
        script.call("a", "read", result=2)
        script.call("a", "read", result=1)
        script.end(again)
        assert script.verdict(Register()) == "ok"

    def test_keys_are_checked_independently(self) -> None:
        script = Script()
        script.call("a", "write", 1, key="x")
        script.call("a", "read", result=None, key="y")
        verdict = check(script.history, Register())
        assert (verdict.outcome, verdict.keys, verdict.operations) == ("ok", 2, 2)
        script.call("a", "read", result=None, key="x")
        verdict = check(script.history, Register())
        assert verdict.outcome == "violation"
        assert verdict.failure is not None
        assert verdict.failure.key == "x"

    @pytest.mark.parametrize(("seen", "verdict"), [([4, 4], "ok"), ([4, 5], "violation")])
    def test_unknown_initial_value(self, seen: list[int], verdict: str) -> None:
        script = Script()
        for value in seen:
            script.call("a", "read", result=value)
        assert script.verdict(Register(initial=ANY)) == verdict

    def test_true_is_not_one(self) -> None:
        script = Script()
        script.call("a", "write", True)
        script.call("a", "read", result=1)
        assert script.verdict(Register()) == "violation"


class TestFailureReport:
    def _stale_read(self) -> linearizability.Failure:
        script = Script()
        script.call("a", "write", 1)
        script.call("b", "write", 2)
        late = script.begin("d", "write", 3)
        script.call("c", "read", result=1)
        script.end(late)
        script.call("c", "read", result=3)
        failure = check(script.history, Register()).failure
        assert failure is not None
        return failure

    def test_blocked_operation_and_longest_prefix(self) -> None:
        failure = self._stale_read()
        assert failure.blocked.operation.name == "read"
        assert failure.blocked.operation.result == 1
        assert [placed.call.operation.value for placed in failure.placed][:2] == [1, 2]
        assert [placed.state for placed in failure.placed][:2] == [1, 2]

    def test_reason_for_each_open_operation(self) -> None:
        failure = self._stale_read()
        reasons = {call.operation.process: why for call, why in failure.open}
        assert "it read 1, the register holds" in reasons["c"]

    def test_failure_is_reported_at_the_earliest_point(self) -> None:
        """Each failing history is checked when cut at that point, and without the operations invoked later."""
        failed = 0
        for seed in range(300):
            history = _scrambled("cas-register", seed)
            failure = check(history, Register(cas=True)).failure
            if failure is None:
                continue
            failed += 1
            last = failure.blocked.finished
            assert check(_cut(history, last), Register(cas=True)).outcome == "ok"
            history.operations = [op for op in history.operations if op.began < last]
            assert check(history, Register(cas=True)).outcome == "violation"
        assert failed >= 20


def _cut(history: History, before: int) -> History:
    """Return the history as it was before step ``before``."""
    cut = History(lambda: 0)
    for operation in history.operations:
        if operation.began >= before:
            break
        copy = Operation(operation.process, operation.name, operation.key, operation.value, 0, operation.began)
        if operation.finished < before:
            copy.outcome, copy.result, copy.finished = operation.outcome, operation.result, operation.finished
        cut.operations.append(copy)
    return cut


class TestBounds:
    def test_time_limit_gives_unknown_verdict(self) -> None:
        history = _hard(14)
        times = count()
        verdict = check(history, Register(cas=True), time_limit=1.5, clock=lambda: float(next(times)))
        assert verdict.outcome == "unknown"
        assert verdict.undecided == ["hard"]
        assert verdict.reason == "the time limit was reached"

    def test_configuration_limit_gives_unknown_verdict(self) -> None:
        verdict = check(_hard(14), Register(cas=True), configurations=1000)
        assert verdict.outcome == "unknown"
        assert verdict.undecided == ["hard"]
        assert "configurations" in verdict.reason

    def test_expensive_key_does_not_hide_a_violation(self) -> None:
        history = _hard(18)
        for number in range(200):
            write = history.invoke("z", "write", "bad", number)
            history.end(write, "ok")
        history.end(history.invoke("z", "read", "bad"), "ok", 0)
        verdict = check(history, Register(cas=True))
        assert verdict.outcome == "violation"
        assert verdict.failure is not None
        assert verdict.failure.key == "bad"
        assert verdict.steps <= 4 * linearizability.FIRST_BUDGET

    def test_interrupted_search_resumes(self, monkeypatch: pytest.MonkeyPatch) -> None:
        history = generate("cas-register", 3, operations=150, clients=8, keys=1, values=3, lost=0.03)
        history.end(history.invoke("z", "read", "k0"), "ok", 99)
        whole = check(history, Register(cas=True))
        monkeypatch.setattr(linearizability, "FIRST_BUDGET", 7)
        monkeypatch.setattr(linearizability, "SLICE", 3)
        pieces = check(history, Register(cas=True))
        assert whole.outcome == pieces.outcome == "violation"
        assert whole.steps == pieces.steps
        assert whole.failure is not None
        assert pieces.failure is not None
        assert [placed.state for placed in whole.failure.placed] == [placed.state for placed in pieces.failure.placed]


def _hard(width: int) -> History:
    """Return concurrent writes and a read of an unwritten value: about ``2 ** width`` configurations."""
    history = History(lambda: 0)
    running = [history.invoke(f"w{number}", "write", "hard", number) for number in range(width)]
    history.end(history.invoke("r", "read", "hard"), "ok", -1)
    for operation in running:
        history.end(operation, "ok")
    return history


_BRUTE: dict[str, tuple[brute.Specification, Any]] = {
    "register": (brute.register, None),
    "cas-register": (brute.register, None),
    "kv": (brute.register, None),
    "versioned kv": (brute.versioned, (None, 0)),
    "queue": (brute.queue, ()),
    "lock": (brute.lock, (None, -1)),
}


def _scrambled(kind: str, seed: int) -> History:
    """Return a tiny history, usually with one result replaced by another plausible one."""
    chance = Random(f"{kind} {seed}")
    history = generate(
        kind,
        seed,
        operations=chance.randrange(4, 8),
        clients=4,
        keys=1,
        values=chance.choice([2, 3, None]),
        lost=chance.choice([0.0, 0.4, 0.7]),
    )
    done = [op for op in history.operations if op.outcome == "ok"]
    if done and chance.random() < 0.7:
        changed = chance.choice(done)
        alike = [op.result for op in done if op.name == changed.name and op.result != changed.result]
        other: list[Any] = [False] if changed.name in ("cas", "release", "acquire") else [1, None]
        if changed.name == "delete":
            other = [True, False, None]
        elif kind == "versioned kv":
            other = []
        if alike or other:
            changed.result = chance.choice([*alike, *other])
    return history


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_agrees_with_brute_force(kind: str) -> None:
    specification, initial = _BRUTE[kind]
    found = {True: 0, False: 0}
    for seed in range(400):
        history = _scrambled(kind, seed)
        expected = brute.linearizable(history, specification, initial)
        verdict = check(history, model_for(kind)).outcome
        if kind == "versioned kv" and not expected:
            # The model accepts any increasing versions; the workload's versions increase by one.
            assert verdict in ("ok", "violation")
        else:
            assert verdict == ("ok" if expected else "violation"), f"seed {seed}: {history.operations}"
        found[expected] += 1
    assert min(found.values()) >= 20
