"""Recovery against a decision log that is another one, or an old copy. See ``protocol.enrollments``."""

from copy import deepcopy
from itertools import count

import pytest
from tests.libraries.unit.transactions.memory import Memory, MemoryLog, Store, World

from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError, UsageError
from quorate.transactions.admin.operator import Operator
from quorate.transactions.errors import AbortedError
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.protocol import enrollments
from quorate.transactions.protocol.commit import EnlistedBranch, prepare
from quorate.transactions.protocol.enrollments import EnrollmentLostError, Enrollments
from quorate.transactions.protocol.participant import Branch, LogBackedParticipant
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.protocol.timings import ENROLLMENT_EXTENSION, RETIRED_AFTER


class Scene:
    """A coordinator with the participants ``a``, which cannot be asked like PostgreSQL, and ``b``."""

    def __init__(self) -> None:
        self.world = World()
        self.log = MemoryLog()
        self.participants = {name: Memory(Store(name, name == "b")) for name in "ab"}
        self.lost: list[EnrollmentLostError] = []
        self._numbers = count()
        self.restart()

    def restart(self) -> None:
        self.enrollments = Enrollments(self.log, self._numbers.__next__, self.lost.append)

    def prepared(self) -> Gtid:
        time = self.world.time
        gtid = new("unit", time, 5.0, next(self._numbers), self.enrollments.current(time))
        parts = [EnlistedBranch(Branch(gtid, name), one) for name, one in self.participants.items()]
        self.world.run(prepare(gtid, parts, self.log, "me", self.enrollments))
        return gtid

    def state(self, gtid: Gtid) -> str:
        return " ".join(one.store.branches[gtid.text] for one in self.participants.values())

    def sweep(self, log: MemoryLog) -> SweepReport:
        self.world.time += 10.0
        report: SweepReport = self.world.run(sweep(self.participants, log, "unit", "sweeper"))
        return report


@pytest.fixture
def scene() -> Scene:
    return Scene()


@pytest.mark.parametrize("down", [False, True])
def test_ordinary_crash_is_aborted_even_if_a_participant_is_down(scene: Scene, down: bool) -> None:
    gtid = scene.prepared()
    scene.participants["b"].down = down
    assert scene.sweep(scene.log).orphaned == {}
    assert scene.state(gtid) == f"rolled back {'prepared' if down else 'rolled back'}"


@pytest.mark.parametrize("horizon", [0.0, 2e9])
@pytest.mark.parametrize("old", [False, True], ids=["empty", "old"])
def test_orphan_stays_prepared_until_it_is_forced(scene: Scene, old: bool, horizon: float) -> None:
    scene.prepared()
    scene.sweep(scene.log)
    wrong = deepcopy(scene.log) if old else MemoryLog()
    wrong.horizon = horizon
    gtid = scene.prepared()
    scene.participants["a"].store.end_manually(gtid, "committed")
    assert scene.sweep(wrong).orphaned == {gtid: enrollments.UNKNOWN_ENROLLMENT}
    operator = Operator(scene.participants, wrong, "unit", "operator")
    with pytest.raises(UsageError, match="add --force"):
        scene.world.run(operator.abort(gtid, "x"))
    assert scene.state(gtid) == "committed prepared"
    scene.world.run(operator.force(gtid, Decision.COMMIT, "x"))
    assert scene.state(gtid) == "committed committed"


class LogBacked(Memory, LogBackedParticipant):
    """Stands for Kafka, whose branches are listed from the decision log's own registers."""

    def use_log(self, log: object, space: str) -> None:
        pass

    def check_server(self) -> None:
        pass

    def release(self) -> None:
        pass


def test_branch_that_the_log_itself_lists_is_no_orphan_below_the_horizon(scene: Scene) -> None:
    scene.participants = {"a": LogBacked(Store("a", False))}
    gtid = scene.prepared()
    without_enrollment = MemoryLog()
    without_enrollment.horizon = gtid.deadline + 1
    assert scene.sweep(without_enrollment).orphaned == {}
    assert scene.state(gtid) == "rolled back"


def test_force_does_not_commit_a_transaction_that_the_log_knows(scene: Scene) -> None:
    operator = Operator(scene.participants, scene.log, "unit", "operator")
    with pytest.raises(UsageError, match="cannot be committed by hand"):
        scene.world.run(operator.force(scene.prepared(), Decision.COMMIT, "x"))


def test_committed_branch_reveals_a_recent_copy_and_holds_the_horizon(scene: Scene) -> None:
    gtid = scene.prepared()
    scene.participants["b"].store.end_manually(gtid, "committed")
    later = scene.world.gtid(6.0)
    scene.log.decide(DecisionRecord(later, Decision.COMMIT, [], 0.0, "me", done=True))
    scene.world.time += 100.0
    assert "it is committed at b" in scene.sweep(scene.log).orphaned[gtid]
    assert scene.log.horizon == 0.0
    scene.log.horizon = scene.world.time
    assert "it is committed at b" in scene.sweep(scene.log).orphaned[gtid]
    assert scene.state(gtid) == "prepared committed"


def test_forced_abort_records_a_committed_branch(scene: Scene) -> None:
    gtid = scene.prepared()
    scene.participants["b"].store.end_manually(gtid, "committed")
    scene.world.run(Operator(scene.participants, scene.log, "unit", "operator").force(gtid, Decision.ABORT, "x"))
    assert scene.log.kept[gtid.text].heuristic == {"b": "committed"}


def test_outcomes_of_an_orphan_are_kept(scene: Scene) -> None:
    gtid, other = scene.prepared(), MemoryLog()
    other.decide(DecisionRecord(scene.world.gtid(6.0), Decision.COMMIT, [], 0.0, "me", done=True))
    scene.world.time += 100.0
    assert scene.sweep(other).forgotten == 1
    assert scene.participants["b"].store.tidied == [gtid.deadline]


@pytest.mark.parametrize("end", ["resolved", "retired"])
def test_outcomes_of_an_orphan_are_kept_by_a_service_that_cannot_see_it(scene: Scene, end: str) -> None:
    """Without the commit at ``b``, recovery would roll ``a`` back."""
    gtid, shared = scene.prepared(), scene.participants["b"]

    def tidied_by_the_other_service() -> float:
        scene.log.decide(DecisionRecord(scene.world.gtid(), Decision.COMMIT, [], 0.0, "other", done=True))
        scene.world.time += 100.0
        scene.world.run(sweep({"b": shared}, scene.log, "unit", "other"))
        return shared.store.tidied[-1]

    shared.store.end_manually(gtid, "committed")
    assert gtid in scene.sweep(scene.log).orphaned
    scene.participants["a"].down = True
    scene.sweep(scene.log)
    scene.participants["a"].down = False
    assert tidied_by_the_other_service() == gtid.deadline
    if end == "resolved":
        scene.participants["a"].store.end_manually(gtid, "committed")
        scene.sweep(scene.log)
    else:
        scene.world.time += RETIRED_AFTER / SECOND
    assert tidied_by_the_other_service() > gtid.deadline


def test_decision_during_the_query_is_followed(scene: Scene) -> None:
    gtid = scene.prepared()

    def decide(method: str) -> None:
        if method == "outcome" and not scene.log.kept:
            scene.log.decide(DecisionRecord(gtid, Decision.COMMIT, [Branch(gtid, name) for name in "ab"], 0.0, "me"))
            scene.participants["b"].store.end_manually(gtid, "committed")

    scene.participants["b"].hook = decide
    assert scene.sweep(scene.log).orphaned == {}
    assert scene.state(gtid) == "committed committed"


def test_running_coordinator_notices_an_old_copy_and_does_not_extend_its_enrollment(scene: Scene) -> None:
    scene.prepared()
    snapshot = dict(scene.log.stored_registers)
    scene.world.time += ENROLLMENT_EXTENSION / SECOND
    forgotten = scene.prepared()
    scene.log.stored_registers = snapshot
    scene.world.time += ENROLLMENT_EXTENSION / SECOND
    with pytest.raises(AbortedError, match="restored from an old copy"):
        scene.prepared()
    scene.prepared()
    assert len(scene.lost) == 1
    assert list(scene.sweep(scene.log).orphaned) == [forgotten]


def test_nothing_is_prepared_that_the_log_does_not_know(scene: Scene) -> None:
    scene.log.down = True
    with pytest.raises(AbortedError, match="the decision log does not respond"):
        scene.prepared()
    assert "prepare" not in scene.participants["a"].calls


def test_one_write_covers_many_transactions(scene: Scene) -> None:
    for _ in range(10):
        scene.prepared()
        scene.world.time += ENROLLMENT_EXTENSION / SECOND / 20
    assert scene.log.calls == ["read register", "write register"]


@pytest.mark.parametrize("step", [-8 * 86400.0, 8 * 86400.0])
def test_step_of_the_clock_begins_a_new_enrollment(scene: Scene, step: float) -> None:
    first = scene.prepared()
    scene.world.time += step
    assert scene.prepared().enrollment != first.enrollment
    assert scene.world.run(enrollments.knows(scene.log, first))


def test_register_keeps_its_latest_enrollments(scene: Scene) -> None:
    gtids = []
    for _ in range(enrollments.ENROLLMENTS_PER_REGISTER + 1):
        scene.restart()
        gtids.append(scene.prepared())
    assert [gtid for gtid in gtids if not scene.world.run(enrollments.knows(scene.log, gtid))] == gtids[:1]


def test_transaction_without_an_enrollment_needs_no_register(scene: Scene) -> None:
    gtid = scene.world.gtid()
    assert (scene.enrollments.covers(gtid), scene.world.run(enrollments.knows(scene.log, gtid))) == (True, True)


def test_lost_enrollment_covers_no_transaction_and_is_reported_once(scene: Scene) -> None:
    earlier = scene.prepared()
    scene.log.stored_registers.clear()
    scene.world.time += ENROLLMENT_EXTENSION / SECOND + 1
    later = new("unit", scene.world.time, 5.0, 99, earlier.enrollment)
    for gtid in (later, earlier):
        with pytest.raises(EnrollmentLostError):
            scene.world.run(scene.enrollments.extend(gtid))
    assert len(scene.lost) == 1


def test_invalid_register_is_an_error_that_names_it(scene: Scene) -> None:
    gtid = scene.prepared()
    assert scene.log.write_register(enrollments.OWNER, gtid.enrollment[:2], 1, b"[]")
    with pytest.raises(RemoteProtocolError, match=f"the register {enrollments.OWNER}/{gtid.enrollment[:2]} "):
        scene.world.run(enrollments.knows(scene.log, gtid))
