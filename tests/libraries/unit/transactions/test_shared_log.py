"""Two services share a log. One has the participants ``a`` and ``b``, and the other only ``b``."""

import pytest
from tests.libraries.unit.transactions.test_incarnations import Databases
from tests.libraries.unit.transactions.test_recovery import Scene

from quorate.common.time_units import SECOND
from quorate.transactions.admin.operator import Operator
from quorate.transactions.protocol.incarnations import DOUBTFUL, forgotten_until
from quorate.transactions.protocol.records import RESTORED, Decision, Resolution
from quorate.transactions.protocol.timings import RETENTION, RETIRED_AFTER


@pytest.mark.parametrize("named_by", ["branch", "heuristic outcome"])
def test_decision_is_left_to_its_service_until_that_is_retired(named_by: str) -> None:
    scene = Scene()
    theirs, own = scene.world.gtid(random=1), scene.world.gtid(6.0, random=2)
    record = scene.decided(theirs, names="ab" if named_by == "branch" else "b")
    record.done = scene.decided(own, names="b").done = True
    if named_by != "branch":
        record.heuristic, record.resolved = {"a": "rolled back"}, Resolution("operator", 0.0, "repaired")
    scene.world.time += 2 * RETENTION / SECOND
    scene.sweep(scene.views("b"))
    assert list(scene.log.kept) == [theirs.text]
    assert scene.world.run(forgotten_until(scene.log)) == {"b": own.deadline}
    scene.world.time += RETIRED_AFTER / SECOND
    scene.sweep(scene.views("b"))
    assert not scene.log.kept
    assert scene.world.run(forgotten_until(scene.log)) == {"a": theirs.deadline, "b": own.deadline}


def test_retired_database_that_returns_from_a_backup_is_not_rolled_back() -> None:
    scene = Databases()
    gtid = scene.committed()
    scene.sweep()
    scene.world.time += 2 * RETIRED_AFTER / SECOND
    assert scene.sweep(scene.views("b")).forgotten == 1
    scene.prepared(gtid, "a")
    scene.starts += 1
    assert scene.sweep().orphaned == {gtid: f"a {DOUBTFUL}"}


def test_abort_is_not_closed_without_a_participant_that_it_names() -> None:
    scene = Scene()
    gtid = scene.world.gtid()
    scene.decided(gtid, Decision.ABORT, "a")
    scene.stores["a"].branches[gtid.text] = "committed"
    scene.world.time += 10.0
    assert scene.sweep(scene.views("b")).unknown == [(gtid.text, "a")]
    assert scene.sweep().unresolved == [(gtid.text, "a", "committed")]


@pytest.mark.parametrize("by", ["sweep", "operator"])
def test_restored_commit_applies_to_a_branch_that_its_restorer_could_not_see(by: str) -> None:
    scene = Scene()
    gtid = scene.world.gtid()
    scene.prepared(gtid)
    scene.decided(gtid, names="b").reason = RESTORED
    if by == "sweep":
        assert scene.sweep().heuristic == []
    else:
        scene.world.run(Operator(scene.views(), scene.log, "unit", "operator").commit(gtid))
    assert scene.state(gtid) == "committed committed"


def test_presumed_abort_is_left_to_a_service_with_all_participants() -> None:
    """It may stand in the place of a lost COMMIT, and is then the only record of the branch that was rolled back."""
    scene = Databases()
    scene.sweep()
    scene.prepared(gtid := scene.world.gtid(), "b")
    for _ in range(3):
        scene.world.time += 2 * RETENTION / SECOND
        scene.sweep(scene.views("b"))
    assert list(scene.log.kept) == [gtid.text]
    assert scene.sweep().forgotten == 1
