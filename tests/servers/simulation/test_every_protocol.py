"""A fixed seed of every simulation. The ``test_seeds.py`` of each protocol has more, in `make test-simulation`."""

import pytest
from tests.support.soaking import FIXED_SEED

from lab.simulation.engine.trace import DELIVER, SEND
from lab.simulation.engine.trace_format import SEPARATOR
from lab.simulation.protocols import PROTOCOLS, load
from quorate.common.time_units import SECOND

SHORTER: dict[str, dict[str, object]] = {
    "kafka": {"duration": 3 * SECOND, "faults": 4, "think": SECOND // 5},
    "txn": {"duration": 8 * SECOND, "faults": 8},
    "registry": {"duration": 8 * SECOND, "faults": 4},
    "sentinel": {"duration": 8 * SECOND, "faults": 4},
}
"""The options for the protocols whose run would take seconds as the seed draws it."""


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_fixed_seed_violates_no_invariant(protocol: str) -> None:
    assert not load(protocol).run(FIXED_SEED, SHORTER.get(protocol)).failure


MESSAGES = {
    "zab": ("PROPOSAL", "ACK", "COMMIT", "reply"),
    "paxos": ("Prepare", "Promise", "Accept", "Accepted", "OK"),
    "intents": ("Accept", "PREPARE", "FINISH", "OK"),
    "txn": ("XA PREPARE", "vote yes", "write decision COMMIT", "XA COMMIT"),
    "sentinel": ("PING", "PONG", "PUBLISH __sentinel__:hello", "SENTINEL is-master-down-by-addr", "SLAVEOF NO ONE"),
    "registry": ("Accept", "HELLO", "addWatch", "event"),
    "agents": ("Accept", "POST", "HTTP/1.1 200"),
    "kafka": ("Accept", "Produce acks=all", "Fetch", "Fetch response"),
    "outbox": ("TakeLease", "Read", "Produce", "OK", "Delete"),
}
OPTIONS: dict[str, dict[str, object]] = {
    "zab": {"voters": 3},
    "paxos": {"members": 3, "accept_quorum": 0},
    "sentinel": {"strict": False, "again": True},
    "registry": {"members": 3, "curator": True, "restores": False},
}


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_trace_has_named_messages_and_the_same_digest(protocol: str) -> None:
    simulation, options = load(protocol), {"enabled": [], "duration": SECOND, **OPTIONS.get(protocol, {})}
    result = simulation.run(3, options, True)
    assert result.trace is not None
    sent = {event.link: event for event in result.trace if event.kind == SEND}
    pairs = [(sent[event.link], event) for event in result.trace if event.kind == DELIVER]
    assert all((send.where, send.other) == (arrival.other, arrival.where) for send, arrival in pairs)
    assert {lane for send in sent.values() for lane in (send.where, send.other)} <= set(result.lanes)
    texts = {f"{text} " for send, _ in pairs for text in send.text.split(SEPARATOR)}
    assert [name for name in MESSAGES[protocol] if not any(text.startswith(f"{name} ") for text in texts)] == []
    assert [text for text in texts if text.startswith("garbage")] == []
    assert result.digest == simulation.run(3, options).digest
