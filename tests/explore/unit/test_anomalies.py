"""The name, the marks and the identity that a wrong outcome gets from its history."""

from dataclasses import replace

import pytest

from quorate.explore.application.events import Event, Operation, Role
from quorate.explore.application.workload import Point, Step
from quorate.explore.common.data import ActionResult, Change, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.common.footprints import Footprint
from quorate.explore.explain.anomalies import explain
from quorate.explore.explain.causes import Anomaly
from quorate.explore.explain.findings import ExperimentOutcome, Verdict
from quorate.explore.explain.graph import FaultFree
from quorate.explore.stacks.frames import CallSite, Frame
from quorate.faults.capture import Capture, Execution, Prepared
from quorate.faults.protocols.sql import analyze
from quorate.faults.protocols.sql_request import SqlRequest
from quorate.faults.request import Request, RequestOutcome


def event(line: str) -> Event:
    """Parse ``A SQL``, or ``A redis COMMAND KEY``. Each write commits by itself, unless ``=> error`` follows it."""
    label, _, rest = line.partition(" ")
    text, _, error = rest.partition(" => ")
    request: Request
    if text.startswith("redis "):
        service, command, key = text.split()
        request = Request(command, {"key": [key]}, write=command != "GET")
    else:
        service, script = "postgres", analyze(text)
        capture = Capture(executions=[Execution(Prepared(text.encode()), tag=b"1")])
        request = SqlRequest("", {}, statements=script.statements, capture=capture)
        writes = [statement for statement in script.statements if statement.writes]
        request.describe([script], writes, ("SELECT", "INSERT", "UPDATE", "DELETE"))
    is_effect = request.write and not error
    operation = Operation(Point.of("web", service, request), request, RequestOutcome(error), is_effect=is_effect)
    return Event("web", service, text, request=label, error=error, operation=operation)


def race(history: str, damaged: str = "t", *, has_stale_cache: bool = False) -> ExperimentOutcome:
    """Explain a history in which A is paused while B runs."""
    events = [event(line.strip()) for line in history.split(";")]
    for at, each in enumerate(events):
        assert each.operation
        each.operation.sent_at = at
    paused_at = next(at for at, each in enumerate(events) if each.request == "B")
    resumed = next(each for each in events[paused_at:] if each.request == "A")
    events.insert(paused_at, replace(resumed, fault="paused"))
    change = Change(ChangeKind.EXTRA, DataEntry(EntryKind.ROW, damaged, {}))
    difference = Difference((change,), (), has_stale_cache=has_stale_cache)
    outcome = ExperimentOutcome("pause", "", Verdict.WRONG, race=True, difference=difference, events=events)
    return explain(outcome, FaultFree())


def marked(outcome: ExperimentOutcome) -> list[str]:
    return [f"{each.request} {' '.join(each.text.split()[:2])}" for each in outcome.events if each.role]


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ("A SELECT n FROM t; B UPDATE t SET n = 1 WHERE id = 1; A UPDATE t SET n = 1 WHERE id = 1", "LOST_UPDATE"),
        ("A SELECT n FROM t; B UPDATE t SET n = 1 WHERE id = 2; A UPDATE t SET n = 1 WHERE id = 1", "WRITE_SKEW"),
        ("A SELECT n FROM t; B UPDATE t SET n = 1; A INSERT INTO u VALUES (1)", "WRITE_SKEW"),
        ("A redis GET t; B redis SET t; A redis SET t", "LOST_UPDATE"),
        ("A SELECT n FROM t; B INSERT INTO t VALUES (1); A INSERT INTO t VALUES (1)", "PHANTOM"),
        ("A DELETE FROM t; B INSERT INTO t VALUES (1); A INSERT INTO t VALUES (1)", "PHANTOM"),
        ("A SELECT n FROM t; B INSERT INTO t VALUES (1); A INSERT INTO t VALUES (1) => unique", "PHANTOM_ERROR"),
        ("A SELECT n FROM t; B UPDATE t SET n = 1; A UPDATE t SET n = 1 => serialization_failure", "WRITE_CONFLICT"),
        ("A SELECT n FROM t; B DELETE FROM t; A INSERT INTO u VALUES (1)", "DELETED_ROW"),
        ("A SELECT n FROM t; B DELETE FROM t; A SELECT m FROM t", "DELETED_ROW"),
        ("A SELECT n FROM t; B UPDATE t SET n = 1; B UPDATE u SET n = 1; A SELECT n FROM u", "READ_SKEW"),
        ("A UPDATE t SET n = 1; B UPDATE t SET n = 2; B UPDATE u SET n = 2; A UPDATE u SET n = 1", "WRITE_CYCLE"),
        ("A UPDATE t SET n = 1; B UPDATE t SET n = 2; B redis SET u; A redis SET u", "DUAL_WRITE"),
        ("A UPDATE t SET n = 1; B UPDATE t SET n = 2; A UPDATE u SET n = 1 => deadlock_detected", "DEADLOCK"),
        ("A SELECT n FROM t WHERE id = 1; B UPDATE t SET n = 1 WHERE id = 2; A INSERT INTO u VALUES (1)", "RACE"),
    ],
)
def test_the_statements_name_a_race(history: str, expected: str) -> None:
    assert race(history).cause.anomaly.name == expected


@pytest.mark.parametrize("check", ["(SELECT sum(n) FROM t) > 1", "NOT EXISTS (SELECT 1 FROM t WHERE n = 0)"])
def test_writes_to_two_rows_that_check_each_other_in_a_subquery_are_a_write_skew(check: str) -> None:
    first, other = (event(f"{label} UPDATE t SET n = 0 WHERE id = {id_} AND {check}") for label, id_ in ("A1", "B2"))
    events = [replace(first, fault="paused before its commit"), other, replace(first, fault="resumed")]
    outcome = ExperimentOutcome("pause", "", Verdict.WRONG, race=True, events=events)
    assert explain(outcome, FaultFree()).cause.anomaly is Anomaly.WRITE_SKEW


def test_no_update_is_lost_if_only_a_response_is_wrong() -> None:
    outcome = race("A SELECT n FROM t; B UPDATE t SET m = 1 WHERE id = 1; A UPDATE t SET n = 1 WHERE id = 1")
    response = Change(ChangeKind.EXTRA, DataEntry(EntryKind.RESPONSE, "PUT /t", {}))
    outcome = replace(outcome, difference=Difference((response,), ()))
    assert explain(outcome, FaultFree()).cause.anomaly is Anomaly.READ_SKEW


def test_a_refused_lock_is_blamed_wherever_the_pause_was() -> None:
    lock = "SELECT n FROM t FOR UPDATE => serialization_failure"
    histories = [
        f"A SELECT m FROM t; B UPDATE t SET n = 1; A {lock}",
        f"A UPDATE t SET n = 1; B {lock}; A DELETE FROM u",
    ]
    failed = [ActionResult("PATCH /t", succeeded=False)]
    causes = {explain(replace(race(history), actions=failed), FaultFree()).cause[:2] for history in histories}
    assert causes == {(Anomaly.WRITE_CONFLICT, "SELECT t")}


def test_a_race_that_did_no_harm_is_not_marked() -> None:
    outcome = race(
        "A SELECT n FROM t; A SELECT at FROM visits; B UPDATE visits SET at = 1; B UPDATE t SET n = 1;"
        "A UPDATE visits SET at = 2; A UPDATE t SET n = 1"
    )
    assert marked(outcome) == ["A SELECT n", "B UPDATE t", "A UPDATE t"]


@pytest.mark.parametrize("use", ["INSERT INTO u VALUES (1)", "SELECT m FROM t"])
def test_the_deletion_of_the_row_that_was_read_is_marked(use: str) -> None:
    deletions = "B DELETE FROM t WHERE parent = 1; B DELETE FROM t WHERE id = 1; B DELETE FROM t WHERE copy = 1"
    outcome = race(f"A SELECT n FROM t WHERE id = 1; {deletions}; A {use}")
    assert [each.text for each in outcome.events if each.role is Role.DELETE] == ["DELETE FROM t WHERE id = 1"]


def test_a_row_that_has_its_old_values_again_is_a_lost_update() -> None:
    outcome = race(
        "A SELECT n FROM t; A SELECT n FROM tags; B DELETE FROM tags; B UPDATE t SET n = 1;"
        "A INSERT INTO tags VALUES (1); A UPDATE t SET n = 0"
    )
    kinds = {"t": ChangeKind.STALE, "tags": ChangeKind.CHANGED}
    changes = tuple(Change(kind, DataEntry(EntryKind.ROW, table, {})) for table, kind in kinds.items())
    assert explain(replace(outcome, difference=Difference(changes, ())), FaultFree()).cause.place == "UPDATE t"


def test_each_round_of_a_loop_is_compared_with_the_same_round() -> None:
    get_or_create = "{0} SELECT n FROM t; {0} INSERT INTO t VALUES (1)"
    outcome = race(
        f"{get_or_create.format('A')}; A SELECT n FROM t; {get_or_create.format('B')}; A INSERT INTO t VALUES (1)"
    )
    queries = [each.operation for each in outcome.events if each.operation and each.text.startswith("SELECT")]
    for query in queries:
        assert isinstance(query.request, SqlRequest)
        query.request.digest = 0
    steps = [Step(queries[0].point, number + 1, Footprint(), digest=number) for number in range(2)]
    assert explain(outcome, FaultFree(second_runs={"A": steps})).cause.anomaly is Anomaly.PHANTOM


def test_a_deadlock_is_marked_at_the_statements_that_have_waited() -> None:
    lock = "SELECT n FROM t FOR UPDATE"
    outcome = race(
        f"A INSERT INTO u VALUES (1); B INSERT INTO u VALUES (2); A {lock}; B {lock} => deadlock_detected;"
        "A UPDATE t SET n = 1"
    )
    later = outcome.events[-1].operation
    assert later
    later.sent_at = len(outcome.events)
    events = [replace(each, role=None) for each in outcome.events]
    outcome = explain(replace(outcome, events=events), FaultFree())
    assert marked(outcome) == ["B INSERT INTO", "A SELECT n", "B SELECT n"]


def test_a_statement_that_one_request_sends_twice_has_two_identities() -> None:
    read, write = "SELECT n FROM t", "UPDATE t SET n = 1"
    first = race(f"A {read}; B {write}; A {write}")
    assert race(f"A {read}; A {write}; A {read}; B {write}; A {write}").cause.id != first.cause.id


@pytest.mark.parametrize(
    ("read", "write", "lines"),
    [
        ("get:1 sell:10", "save:2 sell:11", [11, 10]),
        ("sell:10 main:20", "save:2 sell:11 main:20", [2, 10]),
        ("sell:10 main:20", "sell:11 main:20", [11, 10]),
    ],
    ids=["two helpers", "one helper", "no helper"],
)
def test_the_faulty_code_is_the_function_that_reads_and_writes(read: str, write: str, lines: list[int]) -> None:
    outcome = race("A SELECT n FROM t; B UPDATE t SET n = 1; A UPDATE t SET n = 2")
    for each in outcome.events:
        calls = [call.split(":") for call in (read if each.role is Role.READ else write).split()]
        assert each.operation
        each.operation.site = CallSite(tuple(Frame("app.py", int(line), function) for function, line in calls))
    assert [frame.line for frame in outcome.faulty_frames] == lines


def test_a_server_error_after_a_deletion_is_not_blamed_on_a_cache() -> None:
    outcome = race(
        "A SELECT n FROM t WHERE id = 1; A redis GET user; B redis SET user; B DELETE FROM t WHERE id = 1;"
        "A redis SET user; A SELECT m FROM t JOIN u ON true WHERE t.id = 1; A SELECT debug FROM t"
    )
    for each in outcome.events[-2:]:
        assert each.operation
        assert each.operation.request.capture
        each.operation.request.capture.executions[0].tag = b"SELECT 0"
    response = DataEntry(EntryKind.RESPONSE, "PUT /t", {"status": "500"})
    events = [*(replace(each, role=None) for each in outcome.events), Event("", "", "", request="A", response=response)]
    outcome = replace(outcome, events=events, difference=Difference((Change(ChangeKind.EXTRA, response),), ()))
    outcome = explain(replace(outcome, actions=[ActionResult("PUT /t", False, response)]), FaultFree())
    assert marked(outcome) == ["A SELECT n", "B DELETE FROM", "A SELECT m"]
    assert outcome.events[-3].role is Role.MISS


def test_the_identity_follows_the_blamed_statement_and_not_the_damage() -> None:
    save = "UPDATE t SET n = 1, m = 2"
    one = race(f"A SELECT n FROM t; B UPDATE t SET n = 2; A {save}")
    assert race(f"A SELECT m FROM t; B UPDATE t SET m = 3; A {save}", "u").cause.id == one.cause.id
    assert race(f"A SELECT n FROM t; B {save}; A UPDATE t SET n = 2").cause.id != one.cause.id


def test_an_invalidation_before_the_write_is_not_grouped_with_a_slow_reader() -> None:
    read, write = "SELECT n FROM t", "UPDATE t SET n = 1"
    slow = race(f"A {read}; B {write}; B redis DEL k; A redis SET k", "", has_stale_cache=True)
    early = race(f"A redis DEL k; B {read}; B redis SET k; A {write}", "", has_stale_cache=True)
    assert (slow.cause.anomaly, early.cause.anomaly) == (Anomaly.SLOW_READER, Anomaly.EARLY_INVALIDATION)
    assert slow.cause.id != early.cause.id


@pytest.mark.parametrize("take", ["n = n - 1 WHERE n >= 1", "n = (stock.n - 1) WHERE id = 1 AND stock.n >= 1"])
def test_an_update_that_has_its_own_check_is_not_blamed(take: str) -> None:
    reads, writes = ["SELECT closed FROM carts", "SELECT n FROM stock"], ["UPDATE carts SET closed = true"]
    writes.append(f"UPDATE stock SET {take}")
    history = [f"{actor} {sql}" for actor, part in zip("ABA", (reads, writes, writes), strict=True) for sql in part]
    assert race(";".join(history), "stock").cause.place == "UPDATE carts"


def test_a_read_that_a_serial_run_does_not_reach_is_not_blamed() -> None:
    writes = "{0} UPDATE carts SET closed = true; {0} UPDATE stock SET n = n - 1"
    outcome = race(
        f"A SELECT closed FROM carts; A SELECT n FROM stock; {writes.format('B')}; {writes.format('A')}", "stock"
    )
    assert outcome.cause.place == "UPDATE stock"
    check = outcome.events[0].operation
    assert check
    rejected = FaultFree(second_runs={"A": [Step(check.point, 1, Footprint())]})
    assert explain(outcome, rejected).cause.place == "UPDATE carts"


def job_race(history: str, job: list[str], *, workers: str = "AB", has_competitor: bool = False) -> ExperimentOutcome:
    """Explain a race of workers. ``job`` has the statements of the fault-free run."""
    outcome = race(history, "sent")
    events = [replace(each, role=None, is_blamed=False) for each in outcome.events]
    events = [replace(each, sender=each.request, request="") if each.request in workers else each for each in events]
    operations = [event(f"A {sql}").operation for sql in job]
    steps = [Step(operation.point, 1, Footprint()) for operation in operations if operation]
    return explain(replace(outcome, events=events, has_competitor=has_competitor), FaultFree(steps))


@pytest.mark.parametrize("pause", [1, 2])
@pytest.mark.parametrize(
    ("requeue", "claim", "finish"),
    [
        ("UPDATE jobs SET state = 0", "UPDATE jobs SET state = 1 RETURNING id", "UPDATE jobs SET state = 2, done = 1"),
        ("UPDATE jobs SET state = 0", "UPDATE jobs SET state = 1", "DELETE FROM jobs"),
        ("redis LMOVE running", "redis BLMOVE running", "redis LREM running"),
    ],
)
def test_a_job_that_is_taken_back_is_blamed_on_that_statement(
    requeue: str, claim: str, finish: str, pause: int
) -> None:
    job = [claim, "redis RPUSH sent", finish]
    parts = zip("ABA", (job[:pause], [requeue, *job], job[pause:]), strict=True)
    outcome = job_race(";".join(f"{actor} {sql}" for actor, part in parts for sql in part), job)
    assert outcome.cause.anomaly is Anomaly.DUPLICATE_JOB
    assert [each.text for each in outcome.events if each.is_blamed] == [requeue]


@pytest.mark.parametrize(("workers", "has_competitor"), [("AB", False), ("A", True)], ids=["alone", "during a request"])
def test_two_schedulers_that_delete_one_job_have_one_cause(workers: str, has_competitor: bool) -> None:
    start, *job = [
        "INSERT INTO workers VALUES (1)",
        "SELECT id FROM jobs",
        "INSERT INTO sent VALUES (1)",
        "DELETE FROM jobs",
    ]
    parts = zip("ABA", ([start, *job[:2]], [start, *job], job[2:]), strict=True)
    history = ";".join(f"{actor} {sql}" for actor, part in parts for sql in part)
    outcome = job_race(history, job, workers=workers, has_competitor=has_competitor)
    assert outcome.cause[:3] == (Anomaly.DUPLICATE_JOB, "DELETE jobs", "5ee196")  # Users store the id.


def test_two_workers_with_different_jobs_do_not_double_a_job() -> None:
    job = ["SELECT n FROM sent", "INSERT INTO sent VALUES (1)"]
    outcome = job_race(f"A {job[0]}; B {job[0]}; B {job[1]}; A {job[1]}", job, has_competitor=True)
    assert outcome.cause.anomaly is Anomaly.PHANTOM


ORDER, STOCK, SALE = "A INSERT INTO orders VALUES (1)", "A UPDATE stock SET n = n - 1", "A redis RPUSH sales"


def failure(usual: list[str], history: list[str], fault_at: int, damage: str, *, status: int) -> ExperimentOutcome:
    """Explain a run in which one statement has a fault. It is refused if it is written with an error."""
    events = [event(line) for line in history]
    events[fault_at] = replace(events[fault_at], fault="refused" if events[fault_at].error else "response lost")
    operations = [event(line).operation for line in usual]
    steps = [Step(operation.point, 1, Footprint(), is_effect=True) for operation in operations if operation]
    kind, resource = damage.split()
    difference = Difference((Change(ChangeKind(kind), DataEntry(EntryKind.ROW, resource, {"n": "1"})),), ("buy",))
    action = ActionResult("buy", status < 400, DataEntry(EntryKind.RESPONSE, "", {"status": str(status)}))
    outcome = ExperimentOutcome("", "", Verdict.WRONG, [action], difference=difference, events=events)
    return explain(outcome, FaultFree(steps, has_body=status == 201, changed=["orders", "stock", "sales"]))


@pytest.mark.parametrize(
    ("usual", "history", "damage", "status", "expected"),
    [
        ([ORDER, SALE], [ORDER], "missing sales", 500, "DUAL_WRITE"),
        ([ORDER, STOCK], [ORDER], "stale stock", 500, "PARTIAL_WRITE"),
        ([STOCK, "A DELETE FROM orders"], [STOCK], "extra orders", 500, "PARTIAL_WRITE"),
        (["A redis SET lock", ORDER, STOCK], ["A redis SET lock", ORDER], "stale stock", 500, "PARTIAL_WRITE"),
        ([STOCK], [STOCK, STOCK], "changed stock", 200, "DUPLICATE_WRITE"),
        ([STOCK], [f"{STOCK} => refused"], "stale stock", 200, "IGNORED_ERROR"),
        ([STOCK], [f"{STOCK} => refused"], "stale stock", 201, "EMPTY_SUCCESS"),
        ([ORDER], [ORDER, "A UPDATE orders SET n = 0"], "changed orders", 500, "WRONG_RECOVERY"),
        ([ORDER, STOCK], [ORDER, "A INSERT INTO errors VALUES (1)"], "stale stock", 200, "LOST_WORK"),
    ],
)
def test_the_effects_name_a_failure(
    usual: list[str], history: list[str], damage: str, status: int, expected: str
) -> None:
    assert failure(usual, history, 0, damage, status=status).cause.anomaly.name == expected


def test_all_interruptions_before_one_write_have_one_cause() -> None:
    usual = [ORDER, STOCK, SALE]
    early = failure(usual, [ORDER], 0, "missing sales", status=500)
    late = failure(usual, [ORDER, STOCK, f"{SALE} => refused"], 2, "missing sales", status=500)
    assert early.cause == late.cause
