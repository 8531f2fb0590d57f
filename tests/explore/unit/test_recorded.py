"""The grouping, transplanting and saving of recorded requests."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from quorate.errors import UsageError
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import AppTraits, Point, Step, Workload
from quorate.explore.common.data import ActionResult, Change, ChangeKind, DataEntry, Difference, EntryKind
from quorate.explore.common.footprints import Footprint
from quorate.explore.experiments.race import PAUSE, races_between
from quorate.explore.explain import known_findings
from quorate.explore.explain.findings import ExperimentOutcome, Result, Verdict
from quorate.explore.explain.ranking import severity_of
from quorate.explore.judge.noise import Writes
from quorate.explore.learn.alone import deletes_named_row
from quorate.explore.plan import reduction
from quorate.explore.plan.selection import Selection
from quorate.explore.requests import archive, pairs
from quorate.explore.requests.kinds import classify
from quorate.explore.requests.recorder import RecordedRequest
from quorate.explore.run.experiment import Experiment


def row(table: str, **fields: object) -> DataEntry:
    return DataEntry(EntryKind.ROW, table, {name: str(value) for name, value in fields.items()}, ("id",))


def step(operation: str, table: str) -> Step:
    names, writes = frozenset([("postgres", table)]), operation != "SELECT"
    return Step(
        Point("web", "postgres", operation, table), 1, Footprint(names, names if writes else frozenset()), writes
    )


LOGIN = step("SELECT", "users")
DATA = [
    *(row("users", id=number, name="") for number in (1, 2)),
    *(row("folders", id=number, user_id=3 - number) for number in (1, 2)),
    *(row("notes", id=number, user_id=number, folder_id=3 - number, size=0) for number in (1, 2)),
]


def recorded(line: str, user: int = 1, body: str = "", written: Sequence[DataEntry] = ()) -> RecordedRequest:
    method, target = line.split()
    request = WebRequest("web", method, target.encode(), ((b"Cookie", b"user=%d" % user),), body.encode())
    after = {(entry.resource, entry.fields["id"]): entry for entry in [*DATA, *written]}
    steps = [LOGIN, step("SELECT", "folders"), *(step("UPDATE", entry.resource) for entry in written)]
    return RecordedRequest(
        request, 200, Snapshot({"postgres": {"notes": b"\xff"}}, {"WEB": 1}), DATA, [*after.values()], steps
    )


TRAFFIC = [
    recorded("PUT /notes/1", 1, '{"size": 1}', [row("notes", id=1, user_id=1, folder_id=2, size=1)]),
    recorded("PUT /notes/2", 2, '{"folderId": 1, "size": 2}', [row("notes", id=2, user_id=2, folder_id=1, size=0)]),
    recorded("PUT /me", 1, "name=Ann", [row("users", id=1, name="Ann")]),
    recorded("GET /notes"),
]


def test_a_login_is_ambient_unless_the_request_changes_the_user() -> None:
    ambient = {kind.name: LOGIN.point in kind.ambient for kind in classify(TRAFFIC).kinds}
    assert ambient == {"PUT /notes/{id} #1": True, "PUT /notes/{id} #2": True, "PUT /me": False}


def test_a_check_is_not_ambient_if_a_route_that_changes_its_table_uses_the_same_data() -> None:
    block = recorded("PUT /block", 1, "", [row("users", id=1, name="blocked")])
    counting = block._replace(steps=[*block.steps, step("SELECT", "notes")])
    for request, is_ambient in (block, True), (counting, False):
        kinds = [kind for kind in classify([*TRAFFIC, request]).kinds if "notes" in kind.name]
        assert [LOGIN.point in kind.ambient for kind in kinds] == [is_ambient] * 2


def test_nothing_is_ambient_in_a_few_routes() -> None:
    assert not any(kind.ambient for kind in classify(TRAFFIC[:3]).kinds)


def test_a_transplant_gets_the_login_and_the_rows_of_its_host_but_keeps_other_numbers() -> None:
    host, guest = (kind.samples[0] for kind in classify(TRAFFIC).kinds[1:])
    request = pairs.transplant(guest, host, pairs.Login.SAME)
    assert (request.target, request.body) == (b"/notes/1", b'{"folderId": 2, "size": 2}')
    assert request.header(b"cookie") == b"user=1"


def test_a_saved_recording_is_private_and_complete(tmp_path: Path) -> None:
    path, traffic = archive.default_path(tmp_path / "shop.toml"), classify(TRAFFIC)
    archive.write(path, traffic)
    assert (path.stat().st_mode & 0o077, path.with_name(".gitignore").read_text()) == (0, "*\n")
    saved, original = (next(pairs.of_two_kinds(*found.kinds[1:])) for found in (archive.read(path), traffic))
    assert (saved.request, saved.sample.snapshot) == (original.request, original.sample.snapshot)
    path.write_bytes(path.read_bytes()[:-9])
    with pytest.raises(UsageError, match="expected a recording"):
        archive.read(path)


def test_a_pair_has_one_shard_however_its_kinds_are_numbered() -> None:
    shards = [Selection(shard=number, shard_count=8) for number in range(1, 9)]
    (owner,) = [shard for shard in shards if shard.has_case(["PUT /a #1", "PUT /b"])]
    assert owner.has_case(["PUT /b #3", "PUT /a"])


def test_a_rejected_request_contends_with_the_write_before_it() -> None:
    rejected = recorded("PUT /notes/1", 2)._replace(status=409, steps=[step("SELECT", "notes")])
    (kind,) = classify([TRAFFIC[0], rejected]).kinds
    assert [(contender.sample.number, contender.request) for contender in kind.contenders] == [(1, rejected.request)]


def test_a_route_whose_login_is_always_refused_is_not_covered() -> None:
    assert classify([TRAFFIC[0], recorded("POST /pay")._replace(status=401)]).unreached == {"POST /pay": 401}


def test_credits_that_each_request_uses_are_not_bookkeeping() -> None:
    metered = [row("users", id=1, name="", credits=9)]
    traffic = classify([recorded(f"GET /{page}", written=metered) for page in ("a", "b", "c")])
    assert (traffic.bookkeeping, [kind.updated for kind in traffic.kinds]) == ([], [frozenset(["users"])])


@pytest.mark.parametrize(("later_digest", "has_races"), [(1, False), (2, True), (None, True)])
def test_a_read_is_raced_only_if_the_other_request_affects_it(later_digest: int | None, has_races: bool) -> None:
    read, write = step("SELECT", "notes")._replace(digest=1), step("UPDATE", "notes")
    editor = reduction.SerialRuns(Workload(("edit",), [read, write]), [read._replace(digest=later_digest), write])
    other = reduction.SerialRuns(Workload(("star",), [write]), [write])
    assert any(races_between(*reduction.dependent_steps(editor, other), {"web": AppTraits()})) == has_races


@pytest.mark.parametrize(
    ("operations", "is_needed"),
    [("SELECT UPDATE", True), ("UPDATE", True), ("INSERT UPDATE", True), ("INSERT INSERT", False)],
)
def test_a_commit_is_paused_unless_it_only_adds_rows(operations: str, is_needed: bool) -> None:
    steps = [step(operation, "addresses")._replace(is_effect=False) for operation in operations.split()]
    steps.append(step("COMMIT", "addresses"))
    race = Experiment(("add",), PAUSE, steps[-1], "add")
    assert reduction.is_needed(race, steps, steps[-1].footprint) == is_needed


def lost_update(column: str, *names: str) -> ExperimentOutcome:
    change = Change(ChangeKind.STALE, row("accounts", id=1, **{column: 0}), row("accounts", id=1, **{column: 1}))
    actions = [ActionResult(name, True) for name in names]
    outcome = ExperimentOutcome(
        "pause", "UPDATE", Verdict.WRONG, actions, race=True, difference=Difference((change,), names)
    )
    return replace(outcome, severity=severity_of(outcome))


def test_a_baseline_accepts_no_other_damage() -> None:
    known = known_findings.lines_of(lost_update("views", "PUT /a #1", "PUT /b"))
    judge = known_findings.Known(baseline=known).judge
    assert judge(lost_update("views", "PUT /b", "PUT /a #2")).verdict is Verdict.KNOWN
    assert judge(lost_update("money", "PUT /a #1", "PUT /b")).verdict is Verdict.WRONG


def test_a_finding_shows_its_worst_outcome_whatever_the_order() -> None:
    mild, worst = lost_update("views", "GET /a", "GET /a"), lost_update("views", "GET /a", "PUT /a")
    for order in (mild, worst), (worst, mild):
        result = Result("shop")
        for outcome in order:
            result.add(outcome)
        assert [finding.outcomes for finding in result.findings] == [[worst, mild]]


@pytest.mark.parametrize(
    ("worker", "expected"), [([], ["log"]), ([step("SELECT", "log")._replace(in_request=False)], [])]
)
def test_a_log_of_requests_is_bookkeeping_unless_a_worker_reads_it(worker: list[Step], expected: list[str]) -> None:
    requests = []
    for path in "/a", "/b", "/c":
        request = recorded(f"POST {path}", written=[row("log", id=1, path=path)])
        requests.append(request._replace(steps=[step("INSERT", "log"), *worker]))
    assert classify(requests).bookkeeping == expected


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"/notes/1", True),
        (b"/notes/1.json?a=b", True),
        (b"/notes/1/head", False),
        (b"/notes/new", False),
        (b"", False),
    ],
)
def test_a_deletion_is_idempotent_only_if_its_path_ends_with_the_row(target: bytes, expected: bool) -> None:
    assert deletes_named_row(target, Writes([row("notes", id=1, state="new")], []), ()) is expected


@pytest.mark.parametrize(
    ("paths", "route"),
    [
        (["/admin/notes"], "POST /admin/notes"),
        (["/shop/admin/notes", "/users/ann"], "POST /shop/admin/notes"),
        (["/admin/notes", "/ann/notes"], "POST /{id}/notes"),
        (["/users/admin"], "POST /users/{id}"),
    ],
)
def test_a_word_of_a_path_is_an_id_only_with_evidence(paths: list[str], route: str) -> None:
    users = [row("users", id=1, username="admin"), row("users", id=2, username="ann")]
    requests = [recorded(f"POST {path}", written=[row("notes", id=3)]) for path in paths]
    requests = [each._replace(before=users, after=[*users, row("notes", id=3)]) for each in requests]
    assert classify(requests).kinds[0].name == route


@pytest.mark.parametrize(("unique", "columns"), [([("notes", "serial")], ["serial"]), ([], [])])
def test_a_number_names_a_row_only_in_a_unique_column(unique: list[tuple[str, str]], columns: list[str]) -> None:
    request = recorded("POST /pin?no=2027", written=[row("notes", id=1)])._replace(
        before=[row("notes", id=1, serial=2027)]
    )
    (kind,) = classify([request], unique).kinds
    assert [reference.column.name for reference in kind.samples[0].references] == columns
