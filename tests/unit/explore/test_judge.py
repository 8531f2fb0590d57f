"""The verdict on the final data, with its masks and payloads."""

import base64
import json
import pickle
import socket
import zlib
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from uuid import UUID

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.explore import payloads
from quorate.explore.data import DataEntry, EntryKind
from quorate.explore.findings import ActionResult
from quorate.explore.stores.messages import call
from quorate.explore.verdict import DataChecker, Observation, UnstableDataError

A, B, C, D = (str(UUID(int=number)) for number in range(4))


def row(table: str, **fields: object) -> DataEntry:
    return DataEntry(EntryKind.ROW, table, {name: str(value) for name, value in fields.items()}, ("id",))


def run(actions: str, *data: DataEntry) -> Observation:
    """An action that ends with ``!`` has failed."""
    return Observation([ActionResult(name.rstrip("!"), not name.endswith("!")) for name in actions.split()], data)


def signature(checker: DataChecker, observation: Observation) -> str | None:
    difference = checker.check(observation).difference
    return difference.signature if difference else None


NEW, PAID, MAIL = row("orders", id=1, paid=0), row("orders", id=1, paid=1), call("POST", "/mail", A, b"to=ann")


@pytest.mark.parametrize(
    ("observation", "expected"),
    [
        (run("pay", PAID, MAIL), None),
        (run("pay!", PAID, MAIL), None),
        (run("pay!", NEW), None),
        (run("pay! pay", PAID, MAIL), None),
        (run("pay", PAID, MAIL, MAIL), None),
        (run("pay", PAID, MAIL, call("POST", "/mail", B, b"to=ann")), "doubled POST /mail"),
        (run("pay", NEW), "missing POST /mail, stale orders.paid"),
        (run("pay!", PAID), "missing POST /mail"),
        (run("pay", row("orders", id=1, paid=2), MAIL), "changed orders.paid"),
        (run("pay!", NEW, row("refunds", id=1)), "extra refunds"),
        (run("pay pay", PAID, MAIL), "success of pay and pay"),
    ],
)
def test_the_data_must_be_that_of_a_serial_run(observation: Observation, expected: str | None) -> None:
    checker = DataChecker([NEW], [run("pay", PAID, MAIL), run("pay pay!", PAID, MAIL)])
    assert signature(checker, observation) == expected


def test_accept_covers_only_its_own_difference() -> None:
    checker = DataChecker([NEW], [run("pay", PAID, MAIL)], accept=["missing POST /mail"])
    assert checker.check(run("pay", PAID)).accepted
    assert not checker.check(run("pay", NEW)).accepted


def test_ignore_takes_resources_columns_and_payloads() -> None:
    checker = DataChecker([NEW], [run("pay", PAID, MAIL)], ignore=["log_*", "orders.paid", "POST /mail.body"])
    assert signature(checker, run("pay", NEW, row("log_1"), call("POST", "/mail", A, b"to=bob"))) is None


@pytest.mark.parametrize(
    ("one", "other", "is_equal"),
    [
        ("order-900000001", "order-900000777", True),
        (C, D, True),
        (A, B, False),
        ("2027-01-01T10:00:00+00:00", "2027-01-01 12:00:00.25", True),
        ("1798790000.5", "1798797200123", True),
        ("2027-01-01T10:00:00", "null", False),
        ("1000000000", "1000000001", False),
    ],
)
def test_new_ids_and_times_are_masked(one: str, other: str, is_equal: bool) -> None:
    checker = DataChecker([row("users", id=A), row("users", id=B)], [run("add", row("t", value=one))])
    assert (signature(checker, run("add", row("t", value=other))) is None) == is_equal


def test_random_fields_and_names_are_learned() -> None:
    checker = DataChecker([], [run("add", row(f"cart:{token}", token=token, items=1)) for token in ("xQz", "pLm")])
    assert signature(checker, run("add", row("cart:abc", token="abc", items=2))) == "changed cart:<id>.items"
    assert checker.notes[0].endswith("cart:<id>.token")


def test_a_varying_number_of_rows_is_an_error() -> None:
    with pytest.raises(UnstableDataError, match=r'(?s)log: 1, and then 0.*ignore = \["old", "log"\]'):
        DataChecker([], [run("add", row("log")), run("add")], ignore=["old"])


def test_a_random_number_in_the_seed_hides_no_other_difference() -> None:
    seed, other = [row("dice", value=1)], [row("dice", value=2)]
    checker = DataChecker(seed, [run("add", *seed, row("sum", value=1)), run("", *other)._replace(seed=other)])
    assert signature(checker, run("add", *other, row("sum", value=2))._replace(seed=other)) == "changed sum.value"


def test_the_seeds_of_two_jobs_are_equated() -> None:
    seed = [row("users", id=A, salt="a" * 20), row("users", id=B, salt="b" * 20)]
    other = [row("users", id=D, salt="d" * 20), row("users", id=C, salt="c" * 20)]
    checker = DataChecker(seed, [run("add", *seed, row("orders", user=A))])
    assert signature(checker, run("add", *other, row("orders", user=D))._replace(seed=other)) is None
    assert signature(checker, run("add", *other, row("orders", user=C))._replace(seed=other)) == "changed orders.user"


@pytest.mark.parametrize(
    "encode",
    [
        json.dumps,
        msgpack.packb,
        pickle.dumps,
        lambda value: zlib.compress(pickle.dumps(value)),
        lambda value: base64.b64encode(json.dumps(value).encode()),
    ],
)
def test_payloads_are_taken_apart(encode: Callable[[object], object]) -> None:
    assert payloads.fields("job", encode({"args": ["a", None]})) == {"job.args.0": "a", "job.args.1": "null"}


def test_a_pickle_is_not_executed(tmp_path: Path) -> None:
    class Job:
        def __reduce__(self) -> tuple[object, ...]:
            return open, (str(tmp_path / "made"), "w")

    found = payloads.fields("job", pickle.dumps([UUID(B), datetime(2027, 1, 1, tzinfo=UTC), Job()]))
    assert (found["job.0"], found["job.1"], found["job.2.open.1"]) == (B, "<time>", "w")
    assert not (tmp_path / "made").exists()


@given(st.sampled_from([b"", b"{", b"\x78\x9c", b"\x81", b"\x92"]), st.binary(max_size=20))
def test_any_bytes_are_a_payload(header: bytes, rest: bytes) -> None:
    assert payloads.fields("value", header + rest)


def test_what_a_mere_restart_leaves_is_no_difference() -> None:
    first, second, third = (row("workers", id=id, state="idle") for id in (A, B, C))
    checker = DataChecker([first, NEW], [run("pay", first, PAID)], restart=([first, NEW], [first, second, NEW]))
    assert signature(checker, run("pay", second, third, PAID)) is None
    assert signature(checker, run("pay", third, NEW)) == "stale orders.paid"
    assert signature(checker, run("pay", row("workers", id=D, state="stuck"), PAID)) == "extra workers"
    assert "workers" in checker.notes[0]


def test_the_announcement_of_a_start_may_have_another_pid() -> None:
    first, second, other = (call("POST", "/events", None, body) for body in (b"up=71", b"up=802", b"paid=71"))
    checker = DataChecker([], [run("pay", PAID)], restart=([], [first]))
    assert signature(checker, run("pay", PAID, second)) is None
    assert signature(checker, run("pay", PAID, other)) == "extra POST /events"


def test_what_an_action_writes_is_compared_even_if_a_restart_writes_the_like() -> None:
    earlier, charge = (call("POST", "/charges", None, body) for body in (b"order=1", b"order=2"))
    checker = DataChecker([], [run("pay", charge)], restart=([], [earlier]))
    assert signature(checker, run("pay")) == "missing POST /charges"
    assert signature(checker, run("pay", earlier, charge)) == "extra POST /charges"


def test_the_name_of_a_process_is_masked_but_not_its_absence() -> None:
    first, second = (row("lease", holder=f"{socket.gethostname()}:{rest}") for rest in ("71:0a1b2c3d", "802:ffee0011"))
    checker = DataChecker([first], [run("pay", first)])
    assert signature(checker, run("pay", second)) is None
    assert signature(checker, run("pay", row("lease", holder="null"))) == "changed lease.holder"


def test_it_does_not_matter_which_registered_process_did_the_work() -> None:
    def job(worker: object, state: str) -> DataEntry:
        return replace(row("jobs", worker=worker, state=state), references=(("worker", "workers"),))

    first, second, third = (row("workers", id=number, pid=70 + number, state="idle") for number in (1, 2, 3))
    checker = DataChecker([first], [run("add", first, job(1, "done"))], restart=([first], [first, second]))
    assert signature(checker, run("add", third, job(3, "done"))) is None
    assert signature(checker, run("add", third, job(3, "taken"))) == "changed jobs.state"
    assert checker.is_registration(third)
    assert not checker.is_registration(row("workers", id=3, pid=73, state="stuck"))

    releasing = DataChecker([first], [run("add", first, job("null", "done"))], restart=([first], [first, second]))
    assert signature(releasing, run("add", third, job(3, "done"))) == "changed jobs.worker"


def test_a_table_with_other_data_is_no_registry() -> None:
    one, two, three, four = (row("entries", id=number) for number in range(4))
    written_by_action = DataChecker([one], [run("add", one, three)], restart=([one], [one, two]))
    assert signature(written_by_action, run("add", one)) == "missing entries"
    seeded = DataChecker([one, four], [run("add", one, four)], restart=([one, four], [one, two, four]))
    assert signature(seeded, run("add", one)) == "missing entries"


@pytest.mark.parametrize(
    ("field", "expected"),
    [("headers.correlation_id", None), ("headers.id", "doubled bills"), ("value.correlation_id", "doubled bills")],
)
def test_a_copy_may_differ_only_in_its_correlation_header(field: str, expected: str | None) -> None:
    one, other = (DataEntry(EntryKind.RECORD, "bills", {"key": "o1", field: id}) for id in (A, B))
    checker = DataChecker([], [run("one", one), run("both", one, other)])
    assert signature(checker, run("one", one, other)) == expected
    assert signature(checker, run("both", one)) == "missing bills"
