"""A directed scenario detects planted bugs that let one history of an ensemble overwrite another."""

import pytest
from tests.mutation.bugs import Patch, patched
from tests.simulation.zookeeper.test_two_histories import forked

from quorate.consensus.terms import TermHistory
from quorate.zookeeper.persistence.term_file import TermFile
from quorate.zookeeper.server import history_guard

ADOPTED, OVERWRITTEN = "agreement: member 3 adopts a state", "merged or overwritten"
BUGS = {
    "zxids-are-trusted": (Patch(history_guard, "fork_of", lambda one, other: 0), ("empty", 9, 3), ADOPTED),
    "commits-are-not-stored": (
        Patch(TermFile, "advance", lambda *arguments: None),
        ("of the same epoch", 0, 1),
        OVERWRITTEN,
    ),
    "terms-are-not-recovered": (
        Patch(TermFile, "read", lambda self: TermHistory()),
        ("of an earlier epoch", 9, 3),
        ADOPTED,
    ),
}
"""Each bug's patch, the arguments of the scenario that detects it, and the finding."""


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_detected(name: str, caplog: pytest.LogCaptureFixture) -> None:
    patch, arguments, finding = BUGS[name]
    with patched(patch), pytest.raises(AssertionError) as raised:
        forked(*arguments)
    # The checker raises its error inside the member, which logs it and stops.
    assert finding in f"{raised.value}{caplog.text}"
