"""Paxos messages in debug logs and traces."""

import pytest
from tests.servers.unit.consensus.paxos.harness import NEW, OLD, commands

from quorate.servers.consensus.paxos.message_format import describe
from quorate.servers.consensus.paxos.messages import Accept, AcceptSync, Message, Prepare, ProbeReply, Promise


@pytest.mark.parametrize(
    ("message", "line"),
    [
        (Accept(NEW, 7, commands("ab"), 6), "Accept ballot 2.3, index 7..8, decided 6"),
        (AcceptSync(NEW, 7, commands("a"), 6, 99), "AcceptSync ballot 2.3, index 7, decided 6"),
        (Promise(NEW, OLD, 6, 5, 7, ()), "Promise ballot 2.3, accepted 1.2, decided 5, last 6"),
        (Prepare(NEW, 0, 0, 0), "Prepare ballot 2.3, decided 0, last 0"),
        (ProbeReply(NEW, False, OLD), "ProbeReply ballot 2.3, granted False, promised 1.2"),
        (ProbeReply(NEW, True, 0), "ProbeReply ballot 2.3, granted True"),
    ],
)
def test_message_is_one_line_without_payloads(message: Message, line: str) -> None:
    assert describe(message) == line
