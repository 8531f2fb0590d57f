"""Formatting of transactions: the exact tables, and the keys of the JSON output."""

import pytest

from quorate.cli import txn_format
from quorate.common.time_units import SECOND
from quorate.transactions.admin.operator import NOT_CONFIGURED, BranchStatus, CompletionReport, TransactionReport
from quorate.transactions.admin.survey import ForeignBranch, Survey, TransactionStatus, why_foreign
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.protocol.participant import Blocking, Branch, Outcome, Prepared, Waiter
from quorate.transactions.protocol.records import Decision, DecisionRecord, Resolution, unpack
from quorate.transactions.protocol.recovery import SweepReport
from quorate.transactions.protocol.timings import RESOLVED_RETENTION

pytestmark = pytest.mark.slow

TEXT = "q.shop.01kbn5x0000000000000000000.1e8"
DEADLINE_AFTER = 1.48


def gtid() -> Gtid:
    found = parse(TEXT)
    assert found is not None
    return found


def record(decision: Decision, **more: object) -> DecisionRecord:
    branches = [Branch(gtid(), "orders", "741"), Branch(gtid(), "stock")]
    # each test passes its own fields
    return DecisionRecord(gtid(), decision, branches, gtid().began + 1, "web1:17:ab", **more)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [(-1, "0s"), (0.9, "0s"), (59.9, "59s"), (60, "1m00s"), (3599, "59m59s"),
     (7860, "2h11m"), (86400, "1d00h"), (400000, "4d15h")],
)  # fmt: skip
def test_ages(seconds: float, shown: str) -> None:
    assert txn_format.age(seconds) == shown


def some_transactions() -> Survey:
    survey = Survey(gtid().began + 125)
    survey.transactions = [
        TransactionStatus(gtid(), None),
        TransactionStatus(gtid(), record(Decision.COMMIT, heuristic={"orders": "rolled back"}, done=True)),
    ]
    survey.transactions[0].prepared = {"stock": Prepared("x", None, live=True), "orders": Prepared("x", None)}
    survey.transactions.append(TransactionStatus(gtid(), record(Decision.ABORT, done=True)))
    return survey


def test_survey_output() -> None:
    survey = some_transactions()
    survey.foreign = [ForeignBranch("orders", Prepared("theirs", None, 61.0, "bob"), "not ours")]
    survey.unreachable = {"gone": "connection refused"}
    assert txn_format.survey_text(survey, False) == (
        "TRANSACTION                            AGE    DECISION   DECIDED    BY          PREPARED AT                "
        "STATE\n"
        f"{TEXT}  2m05s  undecided  -          -           orders, stock (connected)  undecided, its time is up\n"
        f"{TEXT}  2m05s  commit     2m04s ago  web1:17:ab  -                          heuristic: orders rolled back\n"
        "\n"
        "FOREIGN BRANCH  PARTICIPANT  AGE    OWNER  WHY IT IS LEFT ALONE\n"
        "theirs          orders       1m01s  bob    not ours\n"
        "\n"
        "UNREACHABLE  WHY\n"
        "gone         connection refused\n"
    )
    assert txn_format.survey_text(survey, True).splitlines()[3].endswith("finished")
    found = txn_format.survey_json(survey, True)
    assert [one["state"] for one in found["transactions"]] == [
        "undecided, its time is up",
        "heuristic: orders rolled back",
        "finished",
    ]
    assert found["transactions"][1]["heuristic"] == {"orders": "rolled back"}
    assert found["foreign"] == [
        {"participant": "orders", "name": "theirs", "age_seconds": 61.0, "owner": "bob", "why": "not ours"}
    ]


def test_unreadable_log_shows_unknown_decisions() -> None:
    survey = some_transactions()
    survey.log_error = "the store does not answer"
    text = txn_format.survey_text(survey, False)
    assert "  unknown   -          -  " in text
    assert "undecided" not in text
    assert text.endswith("the decision log cannot be read, so no decision is known: the store does not answer\n")
    assert txn_format.survey_json(survey, False)["transactions"][0]["decision"] == "unknown"


def test_states() -> None:
    began, deadline = gtid().began, gtid().deadline
    assert deadline == pytest.approx(began + DEADLINE_AFTER)
    status = TransactionStatus(gtid(), None)
    assert status.state(deadline + 1) == "undecided, in its time"
    assert status.state(deadline + 3) == "undecided, its time is up"
    states = []
    for decision in Decision:
        status = TransactionStatus(gtid(), record(decision))
        states.append(status.state(deadline))
        status.prepared["orders"] = Prepared("x", None)
        states.append(status.state(deadline))
    assert states == ["not confirmed everywhere", "to be committed", "not confirmed everywhere", "to be rolled back"]
    status = TransactionStatus(
        gtid(),
        record(Decision.COMMIT, done=True, heuristic={"orders": "rolled back"}, resolved=Resolution("bob", 1.0, "x")),
    )
    assert (status.state(deadline), status.unfinished) == ("acknowledged", False)


def test_transaction_details() -> None:
    examined = TransactionReport(
        gtid(), record(Decision.COMMIT, heuristic={"stock": "rolled back"}), gtid().began + 125
    )
    orders, stock = (
        BranchStatus("orders", Branch(gtid(), "orders", "741")),
        BranchStatus("stock", Branch(gtid(), "stock")),
    )
    orders.prepared, orders.outcome = Prepared("x", None, 120.0, "app"), Outcome.PREPARED
    orders.blocking = Blocking(
        ["accounts RowExclusiveLock"], [Waiter("99 (bob)", 65.0, "a row", "update accounts")], "mostly"
    )
    stock.outcome = Outcome.ABORTED
    gone = BranchStatus("gone", None)
    gone.error = NOT_CONFIGURED
    examined.branches = [orders, stock, gone]
    examined.unreachable = {"other": "refused"}
    text = txn_format.examined_text(examined)
    assert f"transaction  {TEXT}\nspace        shop\n" in text
    assert "decision     commit\n" in text
    assert "by           web1:17:ab\nreason       -\nfollowed     not known everywhere\n" in text
    assert "heuristic    stock rolled back, against the decision\n" in text
    assert "orders     prepared" in text
    assert "741    2m00s ago       app\n" in text
    assert "gone       cannot be queried: there is no such participant in the configuration" in text
    assert "locks at orders (mostly): accounts RowExclusiveLock\n" in text
    assert "WAITING SESSION  FOR    ON     STATEMENT\n99 (bob)         1m05s  a row  update accounts\n" in text
    assert "UNREACHABLE  WHY\nother        refused\n" in text
    found = txn_format.examined_json(examined)
    assert found["branches"][0]["blocking"]["waiters"][0]["seconds"] == 65.0
    assert [one["outcome"] for one in found["branches"]] == ["prepared", "rolled back", None]


def test_completion_report() -> None:
    carried = CompletionReport(record(Decision.COMMIT))
    assert txn_format.carried_text(carried).endswith("no participant has a prepared branch\n")
    carried.ended = {"orders": Outcome.COMMITTED, "stock": Outcome.ABORTED}
    carried.waiting = {"gone": "refused"}
    assert carried.against() == {"stock": "rolled back"}
    assert txn_format.carried_text(carried) == (
        f"transaction {TEXT} is decided: commit, by web1:17:ab\n"
        "PARTICIPANT  ITS BRANCH\n"
        "orders       committed\n"
        "stock        rolled back\n"
        "gone         still unresolved: refused\n"
    )


def test_sweep_report() -> None:
    report = SweepReport()
    assert txn_format.report_text(report) == "nothing to do\n"
    report.committed = [("g", "orders")]
    report.heuristic = [("h", "stock", "rolled back")]
    report.unresolved = [("h", "stock", "rolled back"), ("i", "stock", "committed")]
    report.foreign = [("orders", "theirs")]
    report.forgotten = 3
    assert txn_format.report_text(report) == (
        "WHAT                              TRANSACTION  PARTICIPANT\n"
        "committed                         g            orders\n"
        "rolled back against its decision  h            stock\n"
        "committed against its decision    i            stock\n"
        "foreign, left alone               theirs       orders\n"
        "\n"
        "3 finished decisions were forgotten\n"
    )
    assert len(txn_format.report_json(report)["heuristics"]) == 2


def test_foreign_branch_reasons() -> None:
    participants = {"orders": None, "stock": None}
    assert why_foreign("theirs", participants, "shop") == "not ours"
    assert why_foreign(f"{TEXT}/orders", participants, "shop") is None
    assert why_foreign(f"{TEXT}/orders", participants, "else") == "of the space shop"
    assert why_foreign(f"{TEXT}/gone", participants, "shop") == "of this space, and there is no participant 'gone'"


def test_an_acknowledgement_is_kept_in_the_record() -> None:
    closed = record(
        Decision.COMMIT, heuristic={"orders": "rolled back"}, done=True, resolved=Resolution("bob", 12.5, "mended")
    )
    found = unpack(closed.pack()).resolved
    assert found is not None
    assert (found.by, found.at, found.reason) == ("bob", 12.5, "mended")
    assert not closed.waits_for_operator
    assert record(Decision.COMMIT, heuristic={"orders": "rolled back"}).waits_for_operator
    assert RESOLVED_RETENTION / SECOND > 86400
