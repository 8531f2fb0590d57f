"""Recovery after a participant's server has failed over, been restored, or merely restarted."""

from typing import Any

import pytest
from tests.libraries.unit.transactions.memory import Memory, Store, World
from tests.libraries.unit.transactions.test_recovery import Scene

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UsageError
from quorate.sql.session import StatementResult
from quorate.transactions.admin.operator import Operator
from quorate.transactions.gtid import Gtid
from quorate.transactions.participants.postgres_history import History, WalPosition
from quorate.transactions.protocol import incarnations
from quorate.transactions.protocol.flow import Flow
from quorate.transactions.protocol.participant import ReplicatedParticipant
from quorate.transactions.protocol.records import Decision
from quorate.transactions.protocol.timings import RETENTION, UNKNOWN_AFTER


class Database(Memory, ReplicatedParticipant):
    def __init__(self, store: Store, starts: int) -> None:
        super().__init__(store)
        self.starts = starts

    def incarnation(self) -> str:
        self._called("incarnation")
        return str(self.starts)

    def confirm(self) -> None:
        self._called("confirm")


class Databases(Scene):
    """Both servers get a new incarnation when ``starts`` changes."""

    starts = 0

    def views(self, names: str = "ab") -> dict[str, Memory]:
        return {name: Database(self.stores[name], self.starts) for name in names}

    def committed(self, random: int = 1) -> Gtid:
        gtid = self.world.gtid(random=random)
        self.decided(gtid).done = True
        for store in self.stores.values():
            store.branches[gtid.text] = "committed"
        return gtid


@pytest.fixture
def scene() -> Databases:
    return Databases()


def test_retained_decisions_are_checked_once_and_in_pages(scene: Databases, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(incarnations, "PAGE", 2)
    monkeypatch.setattr(incarnations, "CHECK_TIMEOUT", -1 * SECOND)
    scene.sweep()
    gtids = [scene.committed(random) for random in range(5)]
    for gtid in gtids[1:]:
        del scene.stores["a"].branches[gtid.text]
    scene.starts += 1
    scene.world.time += 2 * RETENTION / SECOND
    lost = [[(record.gtid, name) for record, name in scene.sweep().rechecked.lost] for _ in range(3)]
    assert lost == [[(gtid, "a") for gtid in page] for page in (gtids[1:2], gtids[2:4], gtids[4:])]
    views = scene.views()
    assert scene.sweep(views).unresolved == [(gtid.text, "a", "rolled back") for gtid in gtids[1:]]
    assert "outcome" not in views["a"].calls


@pytest.mark.parametrize("method", ["recover", "incarnation", "confirm"])
def test_decision_is_kept_while_a_participant_may_need_it(scene: Databases, method: str) -> None:
    gtid = scene.committed()
    scene.sweep()
    scene.world.time += 2 * RETENTION / SECOND
    views = scene.views()
    views["a"].fails[method] = QuorateError("no response")
    assert "a" in scene.sweep(views).unreachable
    assert not scene.sweep(scene.views("b")).forgotten
    scene.prepared(gtid, "a")
    scene.starts += 1
    assert scene.sweep().forgotten == 1
    assert scene.state(gtid) == "committed committed"


def test_branch_of_a_deleted_decision_is_left_to_an_operator(scene: Databases) -> None:
    gtid = scene.committed()
    scene.world.time += 2 * RETENTION / SECOND
    assert scene.sweep().forgotten == 1
    scene.prepared(gtid, "a")
    scene.starts += 1
    for _ in range(2):
        assert scene.sweep().orphaned == {gtid: f"a {incarnations.DOUBTFUL}"}
    operator = Operator(scene.views(), scene.log, "unit", "operator")
    with pytest.raises(UsageError, match="add --force"):
        scene.world.run(operator.abort(gtid, "a guess"))
    scene.world.run(operator.force(gtid, Decision.COMMIT, "b has it"))
    assert scene.state(gtid) == "committed committed"


def test_restart_leaves_an_undecided_branch_to_recovery(scene: Databases) -> None:
    """Later transactions finish while its server is down for longer than decisions are kept."""
    undecided = scene.world.gtid(random=2)
    scene.prepared(undecided, "a")
    scene.sweep()
    scene.world.time += 1.0
    scene.committed()
    scene.world.time += 2 * RETENTION / SECOND
    views = scene.views()
    views["a"].down = True
    scene.sweep(views)
    scene.starts += 1
    report = scene.sweep()
    assert (report.aborted, report.orphaned, report.heuristic) == ([(undecided.text, "a")], {}, [])


def test_unknown_outcome_needs_an_operator_only_if_it_lasts(scene: Databases) -> None:
    gtid = scene.committed()
    scene.decided(gtid)
    scene.stores["a"].branches[gtid.text] = "active"
    scene.world.time += 10.0
    report = scene.sweep()
    assert (report.unknown, report.undetermined) == ([(gtid.text, "a")], [])
    scene.world.time += UNKNOWN_AFTER / SECOND
    views = scene.views()
    views["a"].fails["outcome"] = QuorateError("the server was killed")
    assert scene.sweep(views).undetermined == []
    assert scene.sweep().undetermined == [(gtid.text, "a")]


@pytest.mark.parametrize(
    ("state", "fork", "expected"),
    [
        (("1:00000001:0/90:7", "0/10", "f", "f"), "", True),
        (("2:00000001:0/90:7", None, "f", "f"), "", True),
        (("2:00000001:0/90:7", "0/50", "f", "f"), "", True),
        (("2:00000001:0/90:7", "0/4F", "f", "f"), "", False),
        (("2:00000001:0/4F:7", None, "f", "f"), "", False),
        (("2:00000002:0/90:7", "0/60", "t", "f"), "", True),
        (("2:00000002:0/90:7", "0/60", "f", "f"), "", None),
        (("2:00000003:0/90:7", "0/60", "t", "t"), "0/4F", False),
        (("2:00000003:0/90:7", None, "f", "t"), "0/50", True),
        (("2:00000001:0/10:8", None, "f", "t"), "", None),
    ],
    ids=[
        "same server", "restart", "crash", "snapshot", "cold copy", "promoted", "promoted and crashed",
        "two failovers", "history file", "upgrade",
    ],
)  # fmt: skip
def test_postgres_history(state: tuple[Any, ...], fork: str, expected: bool | None) -> None:
    def read(statement: str, what: str) -> Flow[StatementResult]:
        yield from ()
        return StatementResult("", [(f"1\t{fork}\tno recovery target specified\n\n2\t0/60\tat restore point\n",)])

    assert World().run(History(read).includes(WalPosition.parse("1:00000001:0/50:7"), state)) is expected


def deletable(scene: Databases, views: dict[str, Memory], foreign: tuple[Gtid, ...] = ()) -> list[Gtid]:
    records = [*scene.log.kept.values()]
    return [each.gtid for each in scene.world.run(incarnations.deletable(views, scene.log, records, foreign, {}))]


def test_no_decision_is_deleted_before_the_current_incarnation_is_checked(scene: Databases) -> None:
    gtid = scene.committed()
    assert deletable(scene, scene.views()) == []
    scene.sweep()
    assert deletable(scene, scene.views()) == [gtid]
    scene.starts += 1
    assert deletable(scene, scene.views()) == []


def test_no_decision_is_deleted_if_another_sweep_changes_the_register_meanwhile(scene: Databases) -> None:
    scene.committed()
    scene.sweep()
    views = scene.views()
    key = (incarnations.OWNER, incarnations.NAME)
    _, version, value = scene.log.stored_registers[key]

    def writes(method: str) -> None:
        scene.log.write_register(*key, version, value)

    views["a"].hook = writes
    assert deletable(scene, views) == []


@pytest.mark.parametrize(
    ("space", "foreign", "kept"), [("unit", False, True), ("unit", True, False), ("x", False, False)]
)
def test_decision_is_kept_while_an_older_branch_of_its_log_is_prepared(
    scene: Databases, space: str, foreign: bool, kept: bool
) -> None:
    gtid = scene.committed()
    scene.sweep()
    prepared = scene.world.gtid(space=space, random=2)
    scene.prepared(prepared, "a")
    scene.stores["a"].branches["another system's"] = "prepared"
    assert deletable(scene, scene.views(), (prepared,) * foreign) == [gtid] * (not kept)


def test_restart_reports_finished_commits_without_an_outcome_and_losses_once(scene: Databases) -> None:
    lost, unchecked, unfinished, elsewhere = (scene.committed(random) for random in range(4))
    scene.log.kept[unfinished.text].done = False
    del scene.log.kept[elsewhere.text].branches[0]
    scene.stores["a"].branches |= {lost.text: "gone", unchecked.text: "active", unfinished.text: "active"}
    scene.stores["a"].branches[elsewhere.text] = "gone"
    for heuristic in ([(lost.text, "a", "rolled back")], []):
        report = scene.sweep()
        assert (report.heuristic, report.rechecked.unchecked) == (heuristic, {"a": 1})
        assert report.unresolved == [(lost.text, "a", "rolled back")]
        scene.starts += 1


@pytest.mark.parametrize("method", ["incarnation", "outcome"])
@pytest.mark.parametrize("error", [OSError(), OSError("no route")], ids=repr)
def test_check_that_fails_is_reported_and_repeated(scene: Databases, method: str, error: OSError) -> None:
    gtid = scene.committed()
    scene.stores["a"].branches[gtid.text] = "gone"
    views = scene.views()
    views["a"].fails[method] = error
    assert scene.sweep(views).unreachable == {"a": str(error) or "OSError"}
    assert scene.sweep().heuristic == [(gtid.text, "a", "rolled back")]


def test_invalid_register_stops_the_sweep(scene: Databases) -> None:
    scene.log.write_register(incarnations.OWNER, incarnations.NAME, 0, b"[]")
    with pytest.raises(QuorateError, match="of the decision log is invalid"):
        scene.sweep()
