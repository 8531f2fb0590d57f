"""Typed events of the replication protocols, which a server logs as JSON at the debug level. They have no payloads.

The demos draw their messages from these events.
"""

import json
import logging
from collections.abc import Mapping
from datetime import datetime
from typing import Final, NamedTuple

CLIENT: Final = 0
"""Stands for any client, in place of a member's id."""
_log = logging.getLogger("quorate.trace")


class TraceEvent(NamedTuple):
    """A message between two members, or between a member and a client.

    Attributes:
        log: The replicated log: "paxos", "zab", or a Kafka partition such as "orders-0".
        name: The type of the message.
        sender: The sender's id.
        receiver: The receiver's id.
        fields: The numbers in the message.
        state: The numbers that describe the member that has logged the event.
    """

    log: str
    name: str
    sender: int
    receiver: int
    fields: Mapping[str, int]
    state: Mapping[str, int]


def is_on() -> bool:
    return _log.isEnabledFor(logging.DEBUG)


def emit(event: TraceEvent) -> None:
    _log.debug("%s", json.dumps(event._asdict()))


def parse(line: str) -> tuple[float, TraceEvent] | None:
    """Return the Unix time and the event in a line of a server's log, or None if it is another line."""
    head, found, text = line.partition(f" DEBUG {_log.name}: ")
    if not found:
        return None
    return datetime.fromisoformat(" ".join(head.split()[:2])).timestamp(), TraceEvent(**json.loads(text))
