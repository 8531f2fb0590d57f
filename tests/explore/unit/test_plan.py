"""The plan has a fault for each effect, and a pause wherever a competitor can change the result."""

import pytest

from quorate.explore.application.workload import OCCURRENCES, AppTraits, Point, Step, Workload
from quorate.explore.common.footprints import Footprint
from quorate.explore.experiments.expiry import EXPIRY
from quorate.explore.experiments.failed_read import FAILED_READ
from quorate.explore.experiments.failed_request import LOST_RESPONSE, REFUSAL
from quorate.explore.experiments.kill import KILL_AFTER, KILL_BEFORE
from quorate.explore.experiments.race import PAUSE, PAUSE_COMMIT, PAUSE_RESPONSE
from quorate.explore.experiments.sigterm import SIGTERM
from quorate.explore.plan.order import experiments
from quorate.explore.run.experiment import Experiment, ExperimentKind
from quorate.faults.request import Request

WEB_APP, WORKER = AppTraits(), AppTraits(is_web_app=False, works_in_background=True)
FAILURES = [LOST_RESPONSE, REFUSAL, KILL_BEFORE, KILL_AFTER]


def read(key: str) -> Step:
    return Step(Point("app", "redis", "GET", key), 1, Footprint(reads=frozenset({("redis", key)})))


def write(key: str) -> Step:
    return Step(Point("app", "redis", "SET", key), 1, Footprint(writes=frozenset({("redis", key)})), is_effect=True)


def plan(app: AppTraits, *, races: bool = True, **actions: list[Step]) -> list[Experiment]:
    return experiments([Workload((name,), steps) for name, steps in actions.items()], {"app": app}, races=races)


def pauses(planned: list[Experiment]) -> list[tuple[ExperimentKind, Step, str, tuple[str, ...]]]:
    return [(race.kind, race.step, race.competitor, race.second_copies) for race in planned if race.kind.is_race]


def test_a_point_keeps_its_script_but_no_generated_name() -> None:
    request = Request("EVALSHA", {"key": ["job:17", "job:a3f9"], "script": ["9f2c"], "client": ["me"]})
    assert str(Point.of("worker", "redis", request)) == "worker: redis EVAL job:* 9f2c"


@pytest.mark.parametrize(
    ("steps", "kinds"),
    [
        ([read("a"), read("b")], [FAILED_READ] * 2),
        ([write("a")], FAILURES),
        ([read("a"), write("a")], [PAUSE, *FAILURES, FAILED_READ, FAILED_READ]),
        ([write("a")._replace(is_transaction=True)], [PAUSE_COMMIT, *FAILURES]),
        ([write("a")._replace(in_session=True)], [*FAILURES[:2], EXPIRY, *FAILURES[2:]]),
        ([write("a")._replace(occurrence=OCCURRENCES + 1)], []),
    ],
)
def test_races_come_first_and_only_effects_get_failures(steps: list[Step], kinds: list[ExperimentKind]) -> None:
    planned = plan(WEB_APP, go=steps)
    assert [experiment.kind for experiment in planned] == kinds
    assert len({experiment.id for experiment in planned}) == len(kinds)
    assert not pauses(plan(WEB_APP, races=False, go=steps))


def test_a_poll_gets_faults_only_at_its_response() -> None:
    planned = plan(WORKER, go=[write("jobs")._replace(is_poll=True, in_request=False)])
    assert [experiment.kind for experiment in planned] == [LOST_RESPONSE, KILL_AFTER]
    assert all(experiment.target.at_response for experiment in planned)


def test_actions_without_common_data_do_not_race() -> None:
    planned = plan(WEB_APP, pay=[read("a"), write("a")], move=[write("b")])
    assert pauses(planned) == [(PAUSE, write("a"), "pay", ("app",))]


def test_a_reader_is_paused_between_its_reads() -> None:
    planned = plan(WEB_APP, show=[read("a"), read("b")], move=[write("a"), write("b")])
    assert (PAUSE, read("b"), "move", ("app",)) in pauses(planned)


def test_one_copy_is_paused_at_a_response_because_it_may_share_a_connection() -> None:
    planned = plan(AppTraits(has_second_copy=False), go=[read("a"), write("a")])
    assert pauses(planned) == [(PAUSE_RESPONSE, read("a"), "go", ())]


def test_a_worker_races_only_with_a_second_copy() -> None:
    steps = [step._replace(in_request=False) for step in (read("jobs"), write("jobs"))]
    assert (PAUSE, steps[1], "", ("app",)) in pauses(plan(WORKER, go=steps))
    assert not pauses(plan(WORKER._replace(has_second_copy=False), go=steps))


def test_a_server_gets_one_sigterm_for_each_request() -> None:
    planned = plan(AppTraits(handles_sigterm=True), go=[write("a"), write("b")])
    assert [experiment.step for experiment in planned if experiment.kind is SIGTERM] == [write("b")]


def test_a_race_is_compared_with_each_order_and_subset_of_its_actions() -> None:
    schedules = Experiment(("pay",), PAUSE, write("a"), "move").serial_schedules
    assert set(schedules) == {(), ("pay",), ("move",), ("pay", "move"), ("move", "pay")}
