"""At each step of a recorded run, the picture agrees with the sentence."""

from collections.abc import Iterator

from quorate.demos.events import Clear, NodeState, Step
from quorate.demos.page import recording

Picture = dict[str, dict[str, object]]


def pictures(name: str) -> Iterator[tuple[Step, Picture]]:
    """Yield each step with the facts of the nodes after it, and whether they lead."""
    step: Step | None = None
    nodes: Picture = {}
    for event in [*recording(name), Clear()]:
        if isinstance(event, NodeState):
            facts: dict[str, object] = {label["en"]: value and value["en"] for label, value in event.facts}
            if event.leads is not None:
                facts["leads"] = event.leads
            nodes = nodes | {event.name: nodes.get(event.name, {}) | facts}
            continue
        if step:
            yield step, nodes
        step, nodes = (event, nodes) if isinstance(event, Step) else (None, {})


def leaders(nodes: Picture) -> int:
    return sum(bool(node.get("leads")) for node in nodes.values())


def test_paxos_has_one_leader_whenever_a_write_is_chosen() -> None:
    assert [leaders(nodes) for step, nodes in pictures("paxos") if "and acknowledged" in step.text["en"]] == [1, 1]


def test_the_counter_never_has_two_leaders() -> None:
    assert max(leaders(nodes) for _, nodes in pictures("optimistic")) == 1


def test_a_balance_changes_when_its_bank_commits() -> None:
    commits = [(step.target, nodes) for step, nodes in pictures("2pc") if step.text["en"].startswith("COMMIT")]
    assert [nodes[bank]["Alice"] for bank, nodes in commits if bank == "bank-a"] == ["70", "40"]
    assert [nodes[bank]["Bob"] for bank, nodes in commits if bank == "bank-b"] == ["130", "160"]


def test_the_old_paxos_leader_knows_nothing_of_the_ballot_that_chooses_bob() -> None:
    (nodes,) = [nodes for step, nodes in pictures("paxos") if "seat/8 is chosen" in step.text["en"]]
    assert len({nodes[f"kv/{number}"]["ballot"] for number in (1, 2, 3)}) == 2
