"""The state of each mutant in a process that runs the instrumented package, which has a copy of this module.

The instrumented code calls these functions only for a mutant whose state is not ``OFF``.
"""

import mmap
import os

CAPACITY = 1 << 16
"""The largest number of mutants."""
OFF, TRACED, ACTIVE = range(3)
"""``TRACED`` changes to ``OFF`` when the mutant would have made a difference. ``ACTIVE`` applies the mutant."""
TRACE_VARIABLE = "QUORATE_MUTANT_TRACE"
"""Names a file with the states, which a test process shares with its servers. A killed server loses nothing of it."""
ACTIVE_VARIABLE = "QUORATE_MUTANT"
"""Has the number of the active mutant."""


def _initial_states() -> bytearray | mmap.mmap:
    if path := os.environ.get(TRACE_VARIABLE):
        with open(path, "r+b") as file:
            return mmap.mmap(file.fileno(), CAPACITY)
    states = bytearray(CAPACITY)
    if number := os.environ.get(ACTIVE_VARIABLE):
        states[int(number)] = ACTIVE
    return states


STATES = _initial_states()


def is_deleted(number: int) -> bool:
    """Return whether to skip a statement."""
    if STATES[number] == ACTIVE:
        return True
    STATES[number] = OFF
    return False


def condition(number: int, value: object, replacement: bool) -> object:
    """Return the value of a condition, or the constant that replaces it."""
    return replacement if bool(value) != replacement and is_deleted(number) else value
