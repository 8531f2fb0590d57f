"""The Faults view names only the causes and the results for which it has evidence."""

import pytest

from quorate.cluster.messages import Event
from quorate.console.explanation import Loss, Run, explain

QUIET = Run("acks=1", 0, 60, verified=500, verified_until=59, losses=(), outages=(), unavailable=False)
LOSSY = QUIET._replace(losses=[Loss(104, 10, 20, "kafka/2", "kafka/3")])
CUT = Event(10, "kafka/2", "cut", fault=True)
HEAL = Event(30, "", "heal", fault=True)


def text_of(run: Run, *events: Event) -> str:
    return " ".join(text for one in explain(run, events, 3) for text in (one.heading, *one.sentences))


def test_a_loss_names_its_fault_and_both_leaders() -> None:
    text = text_of(LOSSY, CUT, HEAL)
    assert text.startswith("104 acknowledged writes were lost kafka/2 was partitioned from the others at 00:00:10.")
    assert "kafka/3 became the leader" in text


@pytest.mark.parametrize(
    "events",
    [[], [CUT._replace(member="kafka/1")], [CUT._replace(time=15)], [CUT._replace(time=1), HEAL._replace(time=2)]],
)
def test_an_unrelated_fault_is_not_blamed(events: list[Event]) -> None:
    assert "No recorded fault" in text_of(LOSSY, *events)


def test_success_needs_a_read_back_after_the_fault() -> None:
    assert text_of(QUIET) == text_of(QUIET, CUT._replace(time=61)) == ""
    assert text_of(QUIET._replace(verified_until=9), CUT).startswith("The result is not known yet")
    assert text_of(QUIET, CUT).startswith("No loss has been found")


def test_an_outage_counts_the_members_that_are_left() -> None:
    run = QUIET._replace(mode="", outages=[(10, 60)], unavailable=True)
    kills = [Event(10, member, "kill", fault=True) for member in ("kv/1", "kv/2")]
    assert "leaves 1 of 3" in text_of(run, *kills, HEAL)
    assert "no majority" not in text_of(run, *kills, Event(59, "kv/1", "start", fault=True))
