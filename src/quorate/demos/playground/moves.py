"""The moves of a player, and their short form in a URL."""

import re
from enum import StrEnum
from typing import Final, NamedTuple

from quorate.errors import UsageError


class Verb(StrEnum):
    """The kind of a move. The value is its letter in a URL."""

    DELIVER = "d"
    DROP = "x"
    DUPLICATE = "c"
    CUT = "p"
    REPAIR = "h"
    WRITE = "w"
    TIMEOUT = "t"
    CRASH = "k"
    RESTART = "r"
    ERASE = "e"
    WAIT = "n"
    ACT = "a"
    """An ``Action`` of one playground. Its numbers are those of the node and of the action."""


_MOVE: Final = re.compile(f"([{''.join(Verb)}])([0-9]{{0,2}})")


class Move(NamedTuple):
    """A verb and the numbers of its nodes. ``d12`` delivers the oldest message from node 1 to node 2."""

    verb: Verb
    nodes: tuple[int, ...] = ()

    def __str__(self) -> str:
        return self.verb + "".join(map(str, self.nodes))

    @staticmethod
    def parse(text: str) -> Move:
        """Return the move that ``str`` has written. Raises UsageError."""
        if not (found := _MOVE.fullmatch(text)):
            raise UsageError(f"{text[:20]!r} is not a move, expected a letter and the numbers of nodes, such as d12")
        return Move(Verb(found[1]), tuple(map(int, found[2])))
