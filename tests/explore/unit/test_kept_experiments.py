"""The experiments that the pruning must keep. Each case fails if one of its conditions is deleted."""

import pytest

from quorate.explore.application.workload import AppTraits, Later, Point, Step, Task, Workload
from quorate.explore.common.footprints import Catalog, Footprint, ForeignKey, named_footprint, union
from quorate.explore.experiments.race import PAUSE, PAUSE_COMMIT, PAUSE_RESPONSE
from quorate.explore.experiments.sigterm import SIGTERM
from quorate.explore.plan import order, reduction
from quorate.explore.run.experiment import Experiment, ExperimentKind
from quorate.explore.services import footprint_of
from quorate.faults.protocols.postgres import OPERATIONS, PostgresRequest
from quorate.faults.protocols.sql import analyze

CATALOG = Catalog(
    frozenset({"report"}),
    frozenset({"audited"}),
    (ForeignKey("items", "orders", cascades=True), ForeignKey("bills", "users", cascades=False)),
)
WEB_APP, WORKER = AppTraits(), AppTraits(is_web_app=False, works_in_background=True)


def sql(text: str, *, commits: str = "") -> Step:
    """Return the step of a statement. It is an effect if it commits some writes, which may be its own."""
    script = analyze(text)
    statements, committed = (
        [statement._replace(calls=()) for statement in each.statements] for each in (script, analyze(commits))
    )
    request = PostgresRequest("", {}, statements=statements)
    request.describe([script], committed, OPERATIONS)
    footprint = footprint_of("postgres", request, CATALOG)
    return Step(Point.of("web", "postgres", request), 1, footprint, is_effect=bool(commits), digest=1)


def autocommit(text: str) -> Step:
    return sql(text, commits=text)._replace(is_transaction=True)


def transaction(*texts: str) -> list[Step]:
    writes = "; ".join(text for text in texts if not text.startswith("SELECT"))
    return [*map(sql, texts), sql("COMMIT", commits=writes)]


# ---- Footprints


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("CALL settle()", "SELECT n FROM users"),
        ("TRUNCATE orders", "SELECT n FROM items"),
        ("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_lock(1)"),
        ("SELECT n FROM users FOR UPDATE", "INSERT INTO bills VALUES (1)"),
        ("DELETE FROM users", "INSERT INTO bills VALUES (1)"),
    ],
)
def test_a_conflict_that_no_table_name_shows(one: str, other: str) -> None:
    assert sql(one).footprint.conflicts_with(sql(other).footprint)


@pytest.mark.parametrize("write", ["UPDATE audited SET n = 1", "CALL settle()"])
def test_the_commit_of_a_trigger_or_a_procedure_may_publish_anything(write: str) -> None:
    assert not sql("COMMIT", commits=write).footprint.is_exact


def test_the_commit_of_a_function_may_publish_anything() -> None:
    request = PostgresRequest("COMMIT", {"table": ["orders"], "function": ["settle"]}, write=True)
    assert not footprint_of("postgres", request, CATALOG).is_exact


# ---- Pauses


def read(key: str, app: str = "web") -> Step:
    return Step(Point(app, "redis", "GET", key), 1, named_footprint("redis", [key], []), in_request=app == "web")


def write(key: str, app: str = "web") -> Step:
    footprint = named_footprint("redis", [], [key])
    return Step(Point(app, "redis", "SET", key), 1, footprint, is_effect=True, in_request=app == "web")


def pauses(
    steps: list[Step], competitor: list[Step] | None = None, task: Task = "go", **apps: AppTraits
) -> dict[tuple[ExperimentKind, Step], tuple[str, ...]]:
    """Return the second copies of each race in which the steps are paused, for the competitor or else without one."""
    workloads = [Workload((task,), steps), Workload(("other",), competitor or [])]
    planned = order.experiments(workloads, {"web": WEB_APP, "worker": WORKER, **apps}, races=True)
    return {
        (race.kind, race.step): race.second_copies
        for race in planned
        if race.kind.is_race and race.schedule == (task,) and race.competitor == ("other" if competitor else "")
    }


def test_a_request_is_paused_up_to_its_last_write_once_the_competitor_can_see_one() -> None:
    steps = [write("flag"), read("stock"), write("stock")]
    assert (PAUSE, steps[2]) in pauses(steps, [read("flag")])


def test_the_competitor_can_see_what_a_deletion_cascades_to() -> None:
    steps = [*transaction("DELETE FROM orders"), read("stock"), write("stock")]
    assert (PAUSE, steps[-1]) in pauses(steps, [sql("SELECT n FROM items")])


def test_a_request_is_paused_after_its_last_write() -> None:
    steps = [write("flag"), read("stock")]
    assert (PAUSE, steps[1]) in pauses(steps, [read("flag")])


def test_a_query_whose_result_is_cached_is_paused_at_its_response() -> None:
    steps = [sql("SELECT n FROM users"), write("user")]
    assert (PAUSE_RESPONSE, steps[0]) in pauses(steps, [autocommit("UPDATE users SET n = 1")])


def test_a_poll_is_paused_at_the_response_before_it() -> None:
    steps = [read("total", "worker"), write("total", "worker")._replace(is_poll=True)]
    assert (PAUSE_RESPONSE, steps[0]) in pauses(steps)


def test_the_jobs_of_two_actions_race_on_two_workers() -> None:
    job = [read("total", "worker"), write("total", "worker")]
    assert pauses(job, job)[PAUSE, job[1]] == ("worker",)


def test_the_only_worker_races_with_a_request() -> None:
    job = [read("total", "worker"), write("total", "worker")]
    assert (PAUSE, job[1]) in pauses(job, [write("total")], worker=WORKER._replace(has_second_copy=False))


def test_the_competitor_gets_a_second_copy_of_each_web_app_on_its_way() -> None:
    inner = [step._replace(point=step.point._replace(app="api")) for step in (read("total"), write("total"))]
    assert pauses(inner, [read("login"), *inner], api=WEB_APP)[PAUSE, inner[1]] == ("web", "api")


@pytest.mark.parametrize("job", [read("order", "worker"), read("order")._replace(in_request=False)])
def test_a_job_may_overtake_its_request(job: Step) -> None:
    steps = [write("job"), write("order"), job]
    assert (PAUSE, steps[1]) in pauses(steps)


def test_a_job_may_overtake_the_worker_or_the_thread_that_has_started_it() -> None:
    steps = [write("job", "worker"), write("order", "worker"), read("order", "mailer")]
    assert (PAUSE, steps[1]) in pauses(steps, worker=WORKER._replace(has_second_copy=False), mailer=WORKER)
    steps = [read("user"), write("order"), read("order")._replace(in_request=False)]
    assert (PAUSE, steps[1]) in pauses(steps)


def test_the_timers_of_two_web_apps_race() -> None:
    steps = [step._replace(in_request=False) for step in (read("due"), write("due"))]
    assert pauses(steps, task=Later(3600))[PAUSE, steps[1]] == ("web",)


# ---- Steps that both serial runs show to be independent

COUNT, ADD = sql("SELECT count(*) FROM users"), autocommit("INSERT INTO users VALUES (1)")
RENAME = autocommit("UPDATE users SET n = 1")


def footprint_in_pair(step: Step, other: list[Step], following: Step | None = None) -> Footprint:
    first = reduction.SerialRuns(Workload(("go",), [step]), [following or step])
    second = reduction.SerialRuns(Workload(("other",), other), other)
    return reduction.dependent_steps(first, second)[0].footprint


@pytest.mark.parametrize(
    ("step", "other"),
    [
        (COUNT._replace(digest=None), [RENAME]),
        (COUNT._replace(in_request=False), [RENAME]),
        (sql("SELECT n FROM report"), [RENAME]),
        (COUNT, [RENAME, RENAME._replace(occurrence=2)]),
        (COUNT, [ADD, ADD._replace(occurrence=2)]),
        (autocommit("TRUNCATE users"), [ADD]),
        (RENAME, [ADD]),
        (autocommit("INSERT INTO users SELECT max(n) FROM users"), [ADD]),
    ],
    ids=[
        "unknown result",
        "background",
        "view",
        "two commits",
        "two insertions",
        "truncation",
        "update",
        "insert with a query",
    ],
)
def test_an_equal_result_does_not_prove_independence(step: Step, other: list[Step]) -> None:
    assert footprint_in_pair(step, other) == step.footprint


def test_two_insertions_conflict_only_if_one_affects_the_other() -> None:
    assert not footprint_in_pair(ADD, [ADD])
    assert footprint_in_pair(ADD, [ADD], ADD._replace(digest=2))


@pytest.mark.parametrize(
    ("kind", "steps"),
    [
        (PAUSE, [sql("INSERT INTO users VALUES (1)"), COUNT]),
        (PAUSE, [sql("INSERT INTO users VALUES (1)"), write("user")]),
        (
            PAUSE,
            [sql("INSERT INTO users VALUES (1)"), sql("UPDATE users SET n = 1; COMMIT", commits="DELETE FROM users")],
        ),
        (PAUSE, transaction("UPDATE users SET n = 1", "INSERT INTO users VALUES (1)")),
        (PAUSE, transaction("SELECT n FROM users", "INSERT INTO bills VALUES (1)")),
        (PAUSE_COMMIT, [autocommit("INSERT INTO users SELECT max(n) FROM users")]),
        (PAUSE_COMMIT, [autocommit("INSERT INTO audited VALUES (1)")]),
    ],
)
def test_only_a_pause_after_plain_insertions_is_redundant(kind: ExperimentKind, steps: list[Step]) -> None:
    competitor = union([RENAME.footprint, read("user").footprint])
    assert reduction.is_needed(Experiment(("go",), kind, steps[-1], "other"), steps, competitor)


def test_a_request_with_two_effects_gets_sigterm() -> None:
    steps = [write("order"), write("bill")]
    assert not list(reduction.needless_kills([Experiment(("go",), SIGTERM, steps[-1])], Workload(("go",), steps)))
