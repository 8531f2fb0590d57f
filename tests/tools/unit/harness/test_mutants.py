"""Instrumented code behaves like the source, and each mutant makes exactly the change that it names."""

import sys
from collections.abc import Callable
from typing import Any

import pytest
from tests.support.mutants import switch
from tests.support.mutants.operators import SWITCH_MODULE, Mutant, instrument

pytestmark = pytest.mark.slow

SOURCE = '''
"""A docstring."""
from __future__ import annotations
import logging

log = logging.getLogger(__name__)
LIMIT = 10 if log else 0

def withdraw(balance: int, amounts: list[int] | None, frozen: bool = False) -> int:
    """Another docstring."""
    assert balance >= 0
    total = sum(each for each in amounts or [] if each > 0)
    if total:
        log.debug("withdrawing")
    if frozen or total > balance:
        return -1
    total = min(total, LIMIT)
    return balance - total
'''
INSTRUMENTED, MUTANTS = instrument("bank.py", SOURCE, 7)
Withdraw = Callable[..., int]


@pytest.fixture
def withdraw(monkeypatch: pytest.MonkeyPatch) -> Withdraw:
    monkeypatch.setattr(switch, "STATES", bytearray(switch.CAPACITY))
    monkeypatch.setitem(sys.modules, SWITCH_MODULE, switch)
    names: dict[str, Any] = {"__name__": "bank"}
    exec(INSTRUMENTED, names)
    function: Withdraw = names["withdraw"]
    return function


def mutant(change: str) -> Mutant:
    (found,) = (each for each in MUTANTS if each.change == f"withdraw: {change}")
    return found


def test_assertions_log_messages_and_code_outside_functions_have_no_mutants() -> None:
    assert [(each.number, each.kind, str(each)) for each in MUTANTS] == [
        (7, "condition", "bank.py:12 withdraw: replace `amounts` by False"),
        (8, "condition", "bank.py:12 withdraw: replace `each > 0` by True"),
        (9, "definition", "bank.py:12 withdraw: delete `total = sum((each for each in amounts or [] if each > 0))`"),
        (10, "condition", "bank.py:15 withdraw: replace `frozen` by False"),
        (11, "condition", "bank.py:15 withdraw: replace `total > balance` by False"),
        (12, "condition", "bank.py:15 withdraw: replace `frozen or total > balance` by False"),
        (13, "statement", "bank.py:17 withdraw: delete `total = min(total, LIMIT)`"),
        (14, "definition", "bank.py:18 withdraw: delete `return balance - total`"),
    ]


@pytest.mark.parametrize(
    ("change", "arguments", "without", "mutated"),
    [
        ("replace `amounts` by False", (5, [2]), 3, 5),
        ("replace `each > 0` by True", (5, [2, -1]), 3, 4),
        ("replace `frozen` by False", (5, [2], True), -1, 3),
        ("replace `total > balance` by False", (5, [8]), -1, -3),
        ("delete `total = min(total, LIMIT)`", (50, [20]), 40, 30),
    ],
)
def test_active_mutant_makes_its_change(
    withdraw: Withdraw, change: str, arguments: tuple[object, ...], without: int, mutated: int
) -> None:
    assert withdraw(*arguments) == without
    switch.STATES[mutant(change).number] = switch.ACTIVE
    assert withdraw(*arguments) == mutated


def test_trace_has_a_condition_only_if_its_replacement_would_differ(withdraw: Withdraw) -> None:
    for each in MUTANTS:
        switch.STATES[each.number] = switch.TRACED
    assert withdraw(5, [8]) == -1
    assert [each.number for each in MUTANTS if switch.STATES[each.number] == switch.OFF] == [7, 9, 11, 12]


def test_equal_changes_in_one_function_have_different_names() -> None:
    _, mutants = instrument("a.py", "def f(x):\n    x.step()\n    x.step()\n", 0)
    assert [each.name for each in mutants] == ["a.py f: delete `x.step()`", "a.py f: delete `x.step()` (occurrence 2)"]
