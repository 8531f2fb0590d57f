"""Describes Paxos messages in one line each, for debug logs and simulation traces. Payloads are never shown."""

from quorate.consensus.paxos.messages import Message, proposer_of, round_of

_BALLOTS = ("ballot", "accepted", "promised", "released")


def format_ballot(ballot: int) -> str:
    """Return a ballot as ``round.proposer``."""
    return f"{round_of(ballot)}.{proposer_of(ballot)}"


def describe(message: Message) -> str:
    """Return the message's name and its fields in alphabetical order, such as ``Accepted ballot=2.1 last=7``."""
    fields = zip(message.__slots__, message.fields(), strict=True)
    return " ".join([type(message).__name__, *(f"{name}={_value(name, value)}" for name, value in fields)])


def _value(name: str, value: object) -> object:
    if isinstance(value, tuple):
        return len(value)
    return format_ballot(value) if name in _BALLOTS and isinstance(value, int) else value
