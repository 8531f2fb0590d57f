"""A directed scenario detects planted bugs that let one history of an ensemble overwrite another."""

import pytest
from tests.mutation.bugs import Patch, patched
from tests.simulation.zookeeper.test_two_histories import forked

from quorate.consensus.terms import TermHistory
from quorate.zookeeper.persistence.term_file import TermFile
from quorate.zookeeper.server import history_guard

BUGS = {
    "zxids-are-trusted": (Patch(history_guard, "fork_of", lambda one, other: 0), ("empty", 9, 3)),
    "commits-are-not-stored": (Patch(TermFile, "advance", lambda *arguments: None), ("of the same epoch", 0, 1)),
    "terms-are-not-recovered": (Patch(TermFile, "read", lambda self: TermHistory()), ("of an earlier epoch", 9, 3)),
}
"""Each bug's patch, and the arguments of the scenario that detects it."""


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_detected(name: str) -> None:
    patch, arguments = BUGS[name]
    with patched(patch), pytest.raises(AssertionError, match="merged or overwritten"):
        forked(*arguments)
