"""The warnings about a run's final state."""

import uuid
from collections.abc import Callable

import pytest

from quorate.explore.state import State, StoredValue, compare


def topic(*values: str, partition: int = 0) -> State:
    return State([StoredValue("topic orders", value, partition) for value in values])


@pytest.mark.parametrize(
    ("values", "warnings"),
    [
        ("a b c", []),
        ("a b b c", ["a record is doubled: topic orders has b more often than without the fault"]),
        ("a c", ["a record is missing: topic orders lacks b"]),
        ("", ["a record is missing: topic orders lacks a, b and 1 more"]),
        ("a b c d", ["a record is new: topic orders has d only with the fault"]),
        ("a c b", ["records are reordered: topic orders has c before b"]),
    ],
)
def test_records(values: str, warnings: list[str]) -> None:
    assert compare([topic("a", "b", "c")] * 2, topic(*values.split())) == warnings


def test_only_what_the_recordings_agree_on_is_compared() -> None:
    assert compare([topic("a", "b"), topic("b", "a")], topic("b", "a")) == []
    assert compare([topic("a"), topic("a", "a")], topic()) == []
    assert compare([topic("a", "b")] * 2, topic("b", "a", partition=1)) == []
    assert compare([topic("a", "a", "b"), topic("a", "b", "b")], topic("a", "a", "a")) == []
    assert compare([topic("a", "a", "b"), topic("a", "b", "b")], topic("a", "b")) == [
        "a count differs: topic orders has 2 entries, and 3 without the fault"
    ]


def test_only_the_service_that_could_not_be_read_is_not_compared() -> None:
    record, key = StoredValue("topic a", "x", service="kafka"), StoredValue("key b", "1", service="redis")
    whole, partial = State([record, key]), State([key._replace(value="2")], [("kafka", "the broker is down")])
    assert compare([whole] * 2, partial) == ["a value differs: key b has 2, and 1 without the fault"]
    assert compare([partial] * 2, whole) == ["a value differs: key b has 1, and 2 without the fault"]


@pytest.mark.parametrize(
    "varying",
    [
        lambda run: str(uuid.UUID(int=run * 7**40, version=4)),
        lambda run: f"2031-05-06T07:08:{run // 2:02}Z",  # The recordings share a second.
        lambda run: f"19{run // 2:08}",
        lambda run: f"pid {4000 + run}",
        lambda run: ["Zq3xA", "b7KpW", "m-R_t"][run],  # secrets.token_urlsafe
    ],
)
def test_times_and_random_words_are_ignored(varying: Callable[[int], str]) -> None:
    def state(run: int, total: int) -> State:
        return State([StoredValue(f"key cart/{varying(run)}", f"{total} at {varying(run)}")])

    recordings = [state(0, 60), state(1, 60)]
    assert compare(recordings, state(2, 60)) == []
    (warning,) = compare(recordings, state(2, 70))
    assert warning.startswith(f"a value differs: key cart/{varying(2)} has 70 at ")


def test_only_a_further_lock_is_a_warning() -> None:
    locked = State([StoredValue("key backup", "", lock="a session still holds it")])
    assert compare([State()] * 2, locked) == ["a lock is left behind: key backup (a session still holds it)"]
    assert compare([locked] * 2, locked) == compare([locked] * 2, State()) == []
