"""When and for how long a leader delays writes to batch them."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.batching import FULL, HELD_MAX, LINGER_MIN, SIBLINGS, Batching
from quorate.servers.consensus.contract import NEVER

START = 1000 * MILLISECOND


def after_a_batch(size: int, took: int) -> Batching:
    """Return the state after a batch that was committed at START."""
    batching = Batching()
    assert not batching.holds(size, 0, START - took)
    assert not batching.holds(0, 0, START)
    return batching


def test_few_clients_never_wait() -> None:
    batching = after_a_batch(SIBLINGS - 1, MILLISECOND)
    assert not any(batching.holds(1, in_flight, START) for in_flight in range(SIBLINGS - 1))


def test_alternating_batches_merge() -> None:
    batching = Batching()
    assert not batching.holds(10, 0, START)
    assert batching.holds(6, 10, START)
    assert batching.holds(6, 0, START + MILLISECOND)
    assert batching.holds(15, 0, START + MILLISECOND)
    assert not batching.holds(16, 0, START + MILLISECOND)
    assert batching.deadline == NEVER


def test_clients_that_left_are_waited_for_once() -> None:
    batching = after_a_batch(16, 2 * MILLISECOND)
    assert batching.holds(1, 0, START + MILLISECOND)
    assert batching.deadline == START + 2 * MILLISECOND
    assert not batching.holds(1, 0, START + 2 * MILLISECOND)
    assert not batching.holds(1, 1, START + 2 * MILLISECOND)


def test_a_write_long_after_a_burst_does_not_wait() -> None:
    assert not after_a_batch(16, 1).holds(1, 0, START + LINGER_MIN)


def test_a_full_batch_does_not_wait_for_the_one_in_flight() -> None:
    assert not Batching().holds(FULL, 10 * FULL, START)


@given(st.lists(st.tuples(st.integers(1, 20), st.integers(0, 20), st.integers(0, 3 * MILLISECOND))))
def test_no_write_is_held_too_long_or_without_a_deadline(steps: list[tuple[int, int, int]]) -> None:
    batching, now, since = Batching(), START, 0
    for waiting, in_flight, pause in steps:
        now += pause
        if batching.holds(waiting, in_flight, now):
            since = since or now
            assert now < batching.deadline <= since + HELD_MAX
        else:
            since = 0
