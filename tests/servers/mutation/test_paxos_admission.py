"""Directed scenarios detect planted bugs in the membership of a Paxos group. Random faults rarely expose them."""

from collections.abc import Callable
from functools import partial

import pytest
from tests.servers.mutation.bugs import Patch, patched
from tests.servers.simulation.paxos import test_admission as directed
from tests.servers.unit.consensus.paxos import test_elections as elections

from quorate.servers.consensus.paxos import admission
from quorate.servers.consensus.paxos.leader import PaxosLeader
from quorate.servers.consensus.paxos.links import Links
from quorate.servers.consensus.paxos.peer import PaxosPeer

_record = PaxosLeader.record_announcements
_journal_id = admission.journal_id
_redial = Links._redial


def _record_without_revoking(self: PaxosLeader) -> None:
    with patched(Patch(admission, "may_vote", lambda record, announced: True)):
        _record(self)


def _dial_only_lesser_sids(self: Links, sid: int) -> None:
    if sid < self._sid:
        _redial(self, sid)


BUGS: dict[str, tuple[Patch, Callable[[pytest.MonkeyPatch], None]]] = {
    "admitted-in-one-step": (
        Patch(PaxosLeader, "record_announcements", _record_without_revoking),
        directed.test_old_disk_has_no_vote_even_beside_a_member_that_missed_the_admission,
    ),
    "admitted-without-confirmation": (
        Patch(PaxosLeader, "_may_admit", lambda self, follower: True),
        directed.test_leader_without_a_quorum_of_the_others_revokes_no_vote,
    ),
    "joiner-is-a-late-founder": (
        Patch(admission, "journal_id", lambda random, founder: _journal_id(random, True)),
        partial(directed.test_only_a_late_founder_replaces_a_missing_one, joiner=True),
    ),
    "directory-identifies-the-vote": (
        Patch(admission, "journal_id", lambda random, founder: _journal_id(0, True)),
        partial(directed.test_member_is_admitted_only_after_its_snapshot, directory="first"),
    ),
    "founder-ignores-a-log": (
        Patch(PaxosPeer, "join", lambda self: None),
        directed.test_founders_that_have_met_a_log_begin_no_other,
    ),
    "lesser-waits": (
        Patch(Links, "_redial", _dial_only_lesser_sids),
        partial(directed.test_members_get_new_addresses_one_at_a_time, order=(1, 2, 3)),
    ),
    "members-of-own-log": (
        Patch(PaxosLeader, "_members_with", lambda self, first, entries: self._acceptor.log.members),
        lambda _: elections.test_quorum_is_that_of_the_last_configuration_in_the_adopted_log(before=()),
    ),
}
"""Each bug's patch, and the test that detects it."""


@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_detected(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    patch, test = BUGS[name]
    with patched(patch), pytest.raises(AssertionError):
        test(monkeypatch)
