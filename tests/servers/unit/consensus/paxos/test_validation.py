"""The messages that a faulty member cannot make the core see."""

import pytest
from tests.servers.unit.consensus.paxos.harness import commands

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Heartbeat,
    HeartbeatReply,
    Lead,
    Message,
    Nack,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadReply,
    ReadRequest,
    ballot_of,
)
from quorate.servers.consensus.paxos.validation import Bounds, check

OWN, SENDER = 1, 2
OURS, THEIRS = ballot_of(5, OWN), ballot_of(5, SENDER)
BOUNDS = Bounds(1_800_000_000_000)
BEYOND = BOUNDS.index + 1
TWO = commands("ab")


def requests(ballot: int) -> list[Message]:
    return [
        Probe(ballot),
        Prepare(ballot, ballot, 3, 3),
        AcceptSync(ballot, 1, TWO, 2),
        Accept(ballot, 1, TWO, 2),
        Heartbeat(ballot, 1, BOUNDS.index),
        Behind(ballot, BOUNDS.index),
        Lead(ballot),
    ]


def replies(ballot: int) -> list[Message]:
    return [
        ProbeReply(ballot, False, BOUNDS.ballot - 1),
        Promise(ballot, ballot, 2, 2, 1, TWO),
        Accepted(ballot, BOUNDS.index),
        HeartbeatReply(ballot, 1),
        Nack(ballot, BOUNDS.ballot - 1),
    ]


def test_valid_message_yields_its_entries_for_the_service_to_check() -> None:
    for message in (*requests(THEIRS), *replies(OURS), ReadRequest(1), ReadReply(1, BOUNDS.index)):
        assert check(message, SENDER, OWN, BOUNDS) == getattr(message, "entries", ())


def test_request_comes_from_the_proposer_of_its_ballot_and_a_reply_goes_to_it() -> None:
    third = ballot_of(5, 3)
    for message in (*requests(OURS), *requests(third), *replies(THEIRS), *replies(third)):
        with pytest.raises(RemoteProtocolError, match="member 2 used ballot"):
            check(message, SENDER, OWN, BOUNDS)


@pytest.mark.parametrize(
    "message",
    [
        Accept(THEIRS, 0, TWO, 0),
        AcceptSync(THEIRS, 1, TWO, 3),
        Promise(OURS, 0, 1, 0, 0, TWO),
        Promise(OURS, 0, 3, 0, 1, TWO),
        Promise(OURS, 0, 2, 3, 1, TWO),
        Promise(OURS, THEIRS, 2, 0, 1, TWO),
        Prepare(THEIRS, 0, 2, 3),
        Prepare(THEIRS, THEIRS + 1, 2, 2),
    ],
)
def test_inconsistent_fields_are_rejected_without_showing_payloads(message: Message) -> None:
    with pytest.raises(RemoteProtocolError, match=r"inconsistent fields from member 2: (\w+ \d+(, |$))+$"):
        check(message, SENDER, OWN, BOUNDS)


@pytest.mark.parametrize(
    "message",
    [
        Probe(BOUNDS.ballot + SENDER),
        Prepare(BOUNDS.ballot + SENDER, 0, 0, 0),
        Prepare(THEIRS, 0, 0, 0, released=BOUNDS.ballot),
        Nack(OURS, BOUNDS.ballot),
        ProbeReply(OURS, False, BOUNDS.ballot),
        Prepare(THEIRS, 0, BEYOND, 0),
        Promise(OURS, 0, BEYOND, 0, BEYOND + 1, ()),
        Accept(THEIRS, BOUNDS.index, TWO, 0),
        Accepted(OURS, BEYOND),
        Behind(THEIRS, BEYOND),
        Heartbeat(THEIRS, 1, BEYOND),
        ReadReply(1, BEYOND),
    ],
)
def test_number_that_no_cluster_can_have_reached_is_rejected(message: Message) -> None:
    with pytest.raises(RemoteProtocolError, match="exceeds the limit for the current time"):
        check(message, SENDER, OWN, BOUNDS)
