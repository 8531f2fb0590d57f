"""The Hypothesis state machine that chooses the operator's steps."""

import contextlib
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random

from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test
from tests.support.random_operator.driver import Driver
from tests.support.random_operator.model import Operator, Step


def possible_step(possible: list[Step], choice: Random) -> Step:
    """Choose a step. The kind comes first, so that one with many arguments is not more likely than others."""
    kind = choice.choice(sorted({step.kind for step in possible}))
    return choice.choice([step for step in possible if step.kind == kind])


def choose(operator: Operator, choice: Random) -> None:
    """Apply a possible step. Often also start its member or all members, and write."""
    step = possible_step(operator.possible(), choice)
    operator.apply(step)
    start = Step("start", step.node)
    if step.kind not in ("stop", "kill") and choice.random() < 0.7 and start in operator.possible():
        operator.apply(start)
    if Step("boot") in operator.possible() and choice.random() < 0.3:
        operator.apply(Step("boot"))
    if choice.random() < 0.5:
        operator.apply(Step("write"))


class RandomOperator(RuleBasedStateMachine):
    """Applies possible steps, with writes in between, and ends with a repair."""

    def __init__(self, make: Callable[[Path], Driver], finished: Callable[[Operator], None]) -> None:
        super().__init__()
        self._finished = finished
        with contextlib.ExitStack() as stack:
            root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="operator-")))
            self._operator = stack.enter_context(Operator(make(root)))
            self._stack = stack.pop_all()
        self._failed = False

    @rule(choice=st.randoms(use_true_random=True))
    def step(self, choice: Random) -> None:
        self._failed = True
        choose(self._operator, choice)
        self._failed = False

    def teardown(self) -> None:
        with self._stack:
            if not self._failed:
                self._operator.replay("repair; write")
                self._finished(self._operator)


def explore(
    make: Callable[[Path], Driver],
    sequences: int,
    steps: int,
    *,
    shrink: bool = False,
    finished: Callable[[Operator], None] = lambda _: None,
) -> None:
    """Run random sequences, each on a new cluster. A failure has its sequence in a note, for ``Operator.replay``.

    Args:
        make: Returns a driver for an empty folder.
        steps: The greatest number of choices in a sequence. Starts and a write may follow each.
        shrink: Whether to search for a shorter failing sequence, which needs a deterministic driver.
        finished: Called after each sequence that has passed.
    """
    options = settings(
        max_examples=sequences,
        stateful_step_count=steps,
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
        suppress_health_check=list(HealthCheck),
        report_multiple_bugs=False,
        database=None,
    )
    run_state_machine_as_test(lambda: RandomOperator(make, finished), settings=options)  # type: ignore[arg-type]
