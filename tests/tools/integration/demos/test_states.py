"""Each demo reports the state that explains its protocol, and the messages between its nodes."""

import os
import subprocess
import sys
from itertools import groupby

import pytest
from tests.support.databases import path_with_postgres, why_no_postgres

from quorate.demos.events import Event, NodeState, Step, decode

pytestmark = pytest.mark.slow


def events_of(name: str) -> list[Event]:
    command = [sys.executable, "-m", "quorate", "demo", name, "--json"]
    done = subprocess.run(command, env={**os.environ, "PATH": path_with_postgres()}, capture_output=True, check=False)
    assert done.returncode == 0, (done.stdout[-2000:], done.stderr)
    return [decode(line) for line in done.stdout.splitlines()]


class Run:
    """One run of a demo. A ``node`` argument is the start of the names of nodes."""

    def __init__(self, name: str) -> None:
        events = events_of(name)
        steps = [event for event in events if isinstance(event, Step)]
        self.states = [event for event in events if isinstance(event, NodeState)]
        self.victims = [step.source for step in steps if step.kind == "fault"]
        self.messages = {step.text["en"].split()[0].rstrip(":") for step in steps if step.target}

    def values(self, node: str, label: str) -> list[str]:
        """Return the successive values of a fact."""
        facts = (fact for state in self.states if state.name.startswith(node) for fact in state.facts)
        return [value for value, _ in groupby(value["en"] for key, value in facts if key["en"] == label and value)]

    def fates(self, node: str, text: str) -> list[str]:
        """Return the successive states of the log entry whose label ends with ``text``."""
        entries = (entry for state in self.states if state.name.startswith(node) for entry in state.log or ())
        return [fate for fate, _ in groupby(entry.state for entry in entries if entry.label.endswith(text))]


def test_the_new_paxos_leader_adopts_a_write_that_it_lacks() -> None:
    run = Run("paxos")
    lagging, _, informed = run.victims
    assert run.messages >= {"Prepare", "Promise", "Accept", "Accepted", "AcceptSync"}
    assert len(run.values(lagging, "ballot")) > 1
    assert run.fates(informed, "seat/8=bob")[0] == "pending"
    assert [run.fates(name, "seat/8=bob")[-1] for name in (lagging, informed)] == ["committed"] * 2


def test_zab_discards_a_proposal_that_no_follower_has() -> None:
    run = Run("zab")
    old = run.victims[0]
    assert run.messages >= {"REQUEST", "PROPOSAL", "ACK", "COMMIT", "LEADERINFO", "ACKEPOCH", "TRUNC"}
    assert len(run.values(old, "epoch")) > 1
    assert run.fates(old, "/orders/2") == ["pending", "discarded"]
    assert [run.fates(f"zookeeper/{number}", "/orders/1")[-1] for number in (1, 2, 3)] == ["committed"] * 3


@pytest.mark.soak
def test_kafka_truncates_the_records_above_the_high_watermark() -> None:
    run = Run("kafka")
    assert run.messages == {"Produce", "ProduceResponse", "Fetch", "FetchResponse"}
    assert run.values(run.victims[0], "in the ISR")[:3] == ["yes", "no", "yes"]
    assert run.fates(run.victims[0], "100-199")[:2] == ["pending", "discarded"]


@pytest.mark.soak
def test_sentinels_vote_and_the_old_master_loses_writes() -> None:
    run = Run("sentinel")
    old = run.victims[0]
    assert run.messages >= {"WAIT", "+vote-for-leader", "SLAVEOF", "NOREPLICAS"}
    assert set(run.values("sentinel/", "master's state")) >= {"subjectively down", "objectively down"}
    assert run.values("sentinel/", "vote")[-1].startswith("sentinel/")
    assert len(run.values(old, "replication offset")) > 1
    assert run.values(old, "lost writes") == ["100"]
    assert run.fates(old, "100-199")[:2] == ["pending", "discarded"]


@pytest.mark.soak
def test_only_the_watcher_sees_sessions_expire() -> None:
    run = Run("registry")
    assert run.messages >= {"create", "getChildren"}
    assert run.values("web-1", "session")[1:] == ["expired"]
    assert any(map(int, run.values("zookeeper/", "watches")))
    assert run.values("caller", "view") == ["web-1, web-2"]
    assert run.values("watcher", "view")[-1] == "web-3, web-4"
    assert run.values("eureka/2", "instances of cart") == ["none", "cart-1"]


@pytest.mark.soak
def test_a_stale_copy_overwrites_a_value_unless_its_version_is_checked() -> None:
    run = Run("optimistic")
    assert run.messages == {"get", "put"}
    assert run.values("store", "version")[:3] == ["1", "2", "3"]
    assert run.values("client-2", "copy") == ["current", "stale", "current", "stale", "current"]
    assert run.values("client-2", "value") == ["0", "1", "0", "1", "2"]


@pytest.mark.soak
def test_a_participant_is_in_doubt_between_its_vote_and_the_decision() -> None:
    run = Run("2pc")
    assert run.messages >= {"PREPARE", "YES", "NO", "COMMIT", "ROLLBACK"}
    assert run.values("bank-b", "vote") == ["in favor", "against", "in favor"]
    assert run.values("bank-b", "locks") == ["none", *["held", "none"] * 2]
    assert run.values("bank-b", "in doubt") == ["no", *["yes", "no"] * 2]
    assert run.values("log", "decision of this transfer") == ["none", "COMMIT"] * 2


@pytest.mark.soak
def test_an_event_moves_from_the_outbox_to_the_inbox_which_drops_its_duplicate() -> None:
    if reason := why_no_postgres():
        pytest.skip(reason)
    run = Run("outbox")
    assert run.messages >= {"COMMIT", "Produce", "DELETE", "FetchResponse", "OffsetCommit"}
    assert run.values("postgres", "orders")[-1] == "1, 2, 4, 5"
    assert run.values("postgres", "inbox")[-1].split(", ") == run.values("postgres", "outbox")[1::2]
    assert run.values("relay", "published") == ["1", "2"]
    assert run.fates("consumer", "#5") == ["pending", "committed", "pending", "discarded"]
