"""Describes Paxos messages in one line each, or as events, for debug logs and traces. Payloads are never shown."""

from quorate.servers.consensus.paxos.messages import Accept, AcceptSync, Message, Promise, proposer_of, round_of
from quorate.servers.consensus.trace import TraceEvent

_BALLOTS = ("ballot", "accepted", "promised", "released")


def format_ballot(ballot: int) -> str:
    """Return a ballot as ``round.proposer``."""
    return f"{round_of(ballot)}.{proposer_of(ballot)}"


def describe(message: Message) -> str:
    """Return a message's name and fields, such as ``Accept ballot 2.1, index 7..8, decided 6``."""
    fields = dict(sorted(vars(message).items()))
    fields.pop("previous", None)
    parts = []
    if isinstance(message, Accept | AcceptSync | Promise):
        del fields["first"], fields["entries"]
        if message.entries:
            last = message.first + len(message.entries) - 1
            parts.append(f"index {last}" if last == message.first else f"index {message.first}..{last}")
    for name, value in fields.items():
        if name not in _BALLOTS:
            parts.append(f"{name} {value}")
        elif isinstance(value, int) and value:
            ballot = f"{name} {format_ballot(value)}"
            parts.insert(0 if name == "ballot" else len(parts), ballot)
    return f"{type(message).__name__} {', '.join(parts)}"


def trace_event(sender: int, receiver: int, message: Message, state: dict[str, int]) -> TraceEvent:
    """Return a message's numbers. The field ``entries`` is the number of its entries."""
    fields = {name: len(value) if name == "entries" else value for name, value in vars(message).items()}
    return TraceEvent("paxos", type(message).__name__, sender, receiver, fields, state)
