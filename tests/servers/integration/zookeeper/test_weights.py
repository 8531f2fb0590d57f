"""A member whose weight makes it a quorum alone, in real processes."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.mixed_ensemble import write
from tests.support.ensembles import OURS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until
from tests.support.zookeeper_trees import assert_equal_trees

pytestmark = pytest.mark.slow

WEIGHTS = {"group.1": "1:2:3", "weight.1": "3", "tickTime": "500"}


def replace_disk(member: Member) -> None:
    member.kill()
    member.wipe()
    (member.folder / "quorate.superblock").unlink()


def test_it_gets_the_data_back_after_its_disk_is_replaced(tmp_path: Path) -> None:
    with Ensemble([OURS] * 3, tmp_path, {**WEIGHTS, "initLimit": "100"}) as ensemble:
        heavy = ensemble.member(1)
        write(heavy, "/before", 1)
        ensemble.wait_converged()
        replace_disk(heavy)
        ensemble.start()
        assert "/before/0" in assert_equal_trees(ensemble)


def test_it_serves_no_empty_tree_while_the_favourite_is_down(tmp_path: Path) -> None:
    with Ensemble([OURS] * 3, tmp_path, {**WEIGHTS, "readonlymode.enabled": "true"}) as ensemble:
        heavy, survivor, favourite = ensemble.members
        write(heavy, "/before", 1)
        ensemble.wait_converged()
        replace_disk(heavy)
        wait_until(lambda: survivor.mode == favourite.mode == "read-only", TIMEOUT_S, "both are in an election")
        favourite.kill()
        logged = len(heavy.process.output())
        heavy.start()
        assert ensemble.leader() is survivor
        assert "serving read-only clients" not in heavy.process.output()[logged:]


def test_it_starts_a_new_ensemble_without_the_others(tmp_path: Path) -> None:
    with closing(Ensemble([OURS] * 3, tmp_path, WEIGHTS)) as ensemble:
        ensemble.member(1).start()
        assert ensemble.leader().sid == 1


def test_the_only_voter_needs_a_copy_after_it_has_lost_its_history(tmp_path: Path) -> None:
    with Ensemble([OURS] * 3, tmp_path, {**WEIGHTS, "weight.2": "0", "weight.3": "0"}) as ensemble:
        voter, source, _ = ensemble.members
        write(voter, "/before", 1)
        ensemble.wait_converged()
        source.stop()
        voter.kill()
        voter.wipe()
        for attempt in (1, 2):
            voter.start()
            wait_until(lambda: not voter.process.alive or bool(voter.mode), TIMEOUT_S, "the voter exits or serves")
            assert voter.process.output().count("is the only voter") == attempt
        replace_disk(voter)
        shutil.copytree(source.folder / "version-2", voter.folder / "version-2")
        ensemble.start()
        assert "/before/0" in assert_equal_trees(ensemble)


def test_the_only_listed_member_does_not_lead_after_it_has_lost_its_history(tmp_path: Path) -> None:
    """Members that a reconfig has removed still follow it."""
    line = "127.0.0.1:{}:{}".format(*free_ports(2))
    with Ensemble([OURS], tmp_path, {"server.1": line, "standaloneEnabled": "false", "reconfigEnabled": "true"}) as one:
        voter = one.leader()
        voter.stop()
        voter.wipe()
        voter.start()
        wait_until(lambda: not voter.process.alive or bool(voter.mode), TIMEOUT_S, "the voter exits or serves")
        assert "is the only voter" in voter.process.output()
