"""At each step of a recorded run, the picture agrees with the sentence."""

import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from quorate.demos import MECHANISMS, terminal
from quorate.demos.events import Clear, NodeState, Step
from quorate.demos.page import recording

Picture = dict[str, dict[str, Any]]


def pictures(name: str) -> Iterator[tuple[Step, Picture]]:
    """Yield each step with the facts of the nodes after it, their status, their log and whether they lead."""
    step: Step | None = None
    nodes: Picture = {}
    for event in [*recording(name), Clear()]:
        if isinstance(event, NodeState):
            facts: dict[str, object] = {label["en"]: value and value["en"] for label, value in event.facts}
            others = {"leads": event.leads, "status": event.status, "log": event.log}
            facts |= {key: value for key, value in others.items() if value is not None}
            nodes = nodes | {event.name: nodes.get(event.name, {}) | facts}
            continue
        if step:
            yield step, nodes
        step, nodes = (event, nodes) if isinstance(event, Step) else (None, {})


EVERY_STEP = [each for name in MECHANISMS for each in pictures(name)]


def leaders(nodes: Picture) -> int:
    return sum(bool(node.get("leads")) for node in nodes.values())


def values(nodes: Picture, fact: str) -> list[Any]:
    return [node[fact] for node in nodes.values() if node.get(fact)]


def shipments(nodes: Picture, order: str) -> int:
    return int(nodes["postgres"]["shipments"].split(", ").count(order))


CLAIMS: dict[str, Callable[..., bool]] = {
    r"is killed": lambda step, nodes: nodes[step.source]["status"] == "down",
    r"is cut off from": lambda step, nodes: nodes[step.source]["status"] == "cut off",
    r"is the new leader": lambda step, nodes: nodes[step.source]["leads"],
    r"^Accept .*: store (.+)": lambda step, nodes, write: (
        (write in dict(nodes[step.target]["log"])) == (step.kind != "lost")
    ),
    r"^Accepted .*: it is on my disk": lambda step, nodes: "pending" not in dict(nodes[step.target]["log"]).values(),
    r"(\d) sentinels agree": lambda step, nodes, count: values(nodes, "master's state").count("ok") <= 3 - int(count),
    r"(?:the counter is|the row holds) (\d+)": lambda step, nodes, total: values(nodes, "value")[0] == total,
    r"the row holds": lambda step, nodes: list(nodes) == ["postgres"],
    r"rder (\d) is .*shipped once": lambda step, nodes, order: shipments(nodes, order) == 1,
    r"order (\d) is shipped (\d) times": lambda step, nodes, order, count: shipments(nodes, order) == int(count),
    r"Order (\d) is rolled back": lambda step, nodes, order: order not in nodes["postgres"]["orders"],
    r"only eureka/1 lists": lambda step, nodes: values(nodes, "instances of cart") == ["cart-1", "none"],
    r"servers have converged": lambda step, nodes: set(values(nodes, "instances of cart")) == {"cart-1"},
}
"""What the picture must show if a sentence matches. A function also gets the groups of the match."""


@pytest.mark.parametrize("claim", CLAIMS)
def test_the_picture_shows_what_a_sentence_claims(claim: str) -> None:
    matches = [(step, nodes, found) for step, nodes in EVERY_STEP if (found := re.search(claim, step.text["en"]))]
    assert matches
    assert [step.text["en"] for step, nodes, found in matches if not CLAIMS[claim](step, nodes, *found.groups())] == []


def test_no_message_comes_from_a_node_that_is_down() -> None:
    senders = [(step.text["en"], nodes.get(step.source, {})) for step, nodes in EVERY_STEP if step.target]
    assert [text for text, sender in senders if sender.get("status") == "down"] == []


@pytest.mark.parametrize("name", MECHANISMS)
def test_the_clock_never_goes_back(name: str) -> None:
    times = [step.at for step, _ in pictures(name) if step.source]
    assert times == sorted(times)


@pytest.mark.parametrize("name", MECHANISMS)
def test_a_lesson_has_at_most_40_steps(name: str) -> None:
    assert len(list(pictures(name))) <= 40


def test_paxos_has_one_leader_whenever_a_write_is_chosen() -> None:
    assert [leaders(nodes) for step, nodes in pictures("paxos") if "so it is chosen" in step.text["en"]] == [1, 1]


def test_the_counter_never_has_two_leaders() -> None:
    assert max(leaders(nodes) for _, nodes in pictures("optimistic")) == 1


def test_a_balance_changes_when_its_bank_commits() -> None:
    commits = [(step.target, nodes) for step, nodes in pictures("2pc") if step.text["en"].startswith("COMMIT")]
    assert [nodes[bank]["Alice"] for bank, nodes in commits if bank == "bank-a"] == ["70", "40"]
    assert [nodes[bank]["Bob"] for bank, nodes in commits if bank == "bank-b"] == ["130", "160"]


def test_the_new_paxos_leader_adopts_a_write_from_a_promise() -> None:
    texts = [step.text["en"] for step, _ in pictures("paxos")]
    (promise,) = [index for index, text in enumerate(texts) if "I have accepted seat/8=bob" in text]
    assert "must adopt seat/8=bob" in texts[promise + 1]


def test_a_fetch_goes_from_a_follower_to_its_leader() -> None:
    fetches = [(step, nodes) for step, nodes in pictures("kafka") if step.text["en"].startswith("Fetch:")]
    assert {(nodes[step.source]["leads"], nodes[step.target]["leads"]) for step, nodes in fetches} == {(False, True)}


def test_the_log_shows_no_commit_beside_an_aborted_transfer() -> None:
    (nodes,) = [nodes for step, nodes in pictures("2pc") if step.text["en"].startswith("has aborted")]
    assert nodes["log"]["decision of this transfer"] == "none"


def test_every_failover_has_the_sentinels_in_its_picture() -> None:
    promotions = [nodes for step, nodes in pictures("sentinel") if step.text["en"].startswith("SLAVEOF NO ONE")]
    assert [sum(name.startswith("sentinel/") for name in nodes) for nodes in promotions] == [3, 3, 3]


def test_a_sentinel_suspects_the_master_before_the_others_agree() -> None:
    times = {step.text["en"].partition(":")[0]: step.at for step, _ in pictures("sentinel")}
    assert times["+sdown"] <= times["+odown"]


def test_the_terminal_marks_the_messages_that_are_lost() -> None:
    steps = [step for step, _ in pictures("paxos") if step.target]
    marked = [step.kind for step in steps if "does not arrive" in terminal.lines(step, "en")]
    assert marked == ["lost"]


def test_the_name_of_a_topic_is_not_translated() -> None:
    facts = [fact for event in recording("kafka") if isinstance(event, NodeState) for fact in event.facts]
    names = [name for label, name in facts if name and label["en"] == "topic"]
    assert names
    assert all(name["zh"] == name["en"] for name in names)
