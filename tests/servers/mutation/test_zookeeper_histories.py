"""A directed scenario detects planted bugs that let one history of an ensemble overwrite another."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.servers.mutation.bugs import Patch, patched
from tests.servers.simulation.zookeeper import test_volumes as volumes
from tests.servers.simulation.zookeeper.test_two_histories import forked

from quorate.servers.consensus.terms import TermHistory
from quorate.servers.consensus.zab.replica import ZabReplica
from quorate.servers.zookeeper.persistence import set_aside
from quorate.servers.zookeeper.persistence.term_file import TermFile
from quorate.servers.zookeeper.persistence.volumes import Pairing
from quorate.servers.zookeeper.server import history_guard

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


_mark_incomplete, _pair = ZabReplica.mark_incomplete, Pairing.__init__
_LOSS_IS_FORGOTTEN = Patch(ZabReplica, "mark_incomplete", lambda self, lost: _mark_incomplete(self))


def _overlook(name: str) -> Patch:
    def pair(self: Pairing, *arguments: Any) -> None:
        _pair(self, *arguments)
        setattr(self, name, False)

    return Patch(Pairing, "__init__", pair)


VOLUME_BUGS: dict[str, tuple[Patch, Callable[[], None], str]] = {
    "best-remaining-log-is-adopted": (
        _LOSS_IS_FORGOTTEN,
        partial(volumes.test_members_without_their_logs_wait_for_them, (2, 3), 1),
        "votes without the logs",
    ),
    "empty-database-votes": (
        _LOSS_IS_FORGOTTEN,
        volumes.test_without_autocreate_only_initialized_members_vote,
        "votes without a database",
    ),
    "empty-mount-point-is-overlooked": (
        _overlook("log_missing"),
        partial(volumes.test_logs_are_needed_only_after_a_crash, volumes.ALL),
        "serves without the logs",
    ),
    "foreign-log-is-overlooked": (_overlook("foreign"), volumes.test_log_of_another_member_is_refused, "mixes two"),
    "standalone-history-has-no-identity": (
        Patch(history_guard.HistoryGuard, "serving_alone", lambda self, last: None),
        volumes.test_two_standalone_servers_are_not_merged,
        "merges two",
    ),
    "standalone-history-is-trusted-to-the-leader": (
        Patch(history_guard, "fork_of", lambda one, other: 0),
        partial(volumes.test_standalone_server_is_not_replaced_by_an_empty_ensemble, 9, True),
        "replaces the standalone",
    ),
    "nothing-is-set-aside": (
        Patch(set_aside, "copy_history", lambda *arguments: iter(())),
        partial(volumes.test_history_is_set_aside_if_the_leader_shows_none, 0),
        "erases acknowledged",
    ),
}
"""Each bug's patch, the scenario that detects it, and the finding."""


@pytest.mark.parametrize("name", VOLUME_BUGS)
def test_planted_bug_about_volumes_is_detected(name: str) -> None:
    patch, scenario, finding = VOLUME_BUGS[name]
    with patched(patch), pytest.raises(AssertionError, match=finding):
        scenario()
