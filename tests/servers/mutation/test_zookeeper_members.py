"""Directed scenarios detect planted bugs in the handling of a member's own line and list."""

import pytest
from tests.servers.mutation.bugs import Patch, patched
from tests.servers.simulation.zookeeper import test_reconfig as scenarios

from quorate.servers.consensus.zab.leader import Leader
from quorate.servers.consensus.zab.listeners import Listeners
from quorate.servers.zookeeper.server import member


def test_a_list_that_is_not_compared_makes_a_second_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    bug = Patch(member, "check_not_smaller", lambda *arguments: None)
    with patched(bug), pytest.raises(AssertionError, match="is a quorum alone"):
        scenarios.test_member_does_not_start_with_only_its_own_line(monkeypatch)


def test_hosts_that_are_compared_as_text_cause_an_election() -> None:
    bug = Patch(member, "same_sockets", lambda old, new, found: old == new)
    with patched(bug), pytest.raises(AssertionError, match="an election"):
        scenarios.test_respelled_address_of_the_leader_causes_no_election(0)


def test_a_leader_that_ignores_its_move_is_not_replaced() -> None:
    with patched(Patch(Leader, "moved", lambda *arguments: None)), pytest.raises(AssertionError, match="timeout"):
        scenarios.test_leader_whose_new_name_does_not_resolve_is_replaced(0)


def test_a_candidate_without_its_quorum_port_blocks_the_ensemble() -> None:
    bug = Patch(Listeners, "listening", property(lambda self: True))
    with patched(bug), pytest.raises(AssertionError, match="timeout"):
        scenarios.test_member_without_its_quorum_port_does_not_win_every_election()
