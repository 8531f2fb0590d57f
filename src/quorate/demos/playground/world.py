"""The network, the clocks and the faults that all playgrounds share.

Each node has its own clock, so the reader can fire one node's timeout while the others stand still. A link delivers in
order, like a TCP connection. A cut link loses messages silently. A write to a disk is durable at once.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import combinations
from typing import ClassVar, Final, NamedTuple

from quorate.demos.events import Kind, NodeState, Step, Text, phrase, term
from quorate.demos.playground.moves import Move, Verb
from quorate.errors import UsageError

CLIENT: Final = 0
WRITES: Final = "ABCDEFGHIJKL"
"""The names of the writes that one session can send."""
_SILENT_TIMERS_MAX: Final = 1000
"""How many timers without a visible effect one move fires, such as those of requests that were answered."""


class Rule(NamedTuple):
    """A rule of a protocol, and the function that applies it, as ``module:Class.method`` below ``quorate``."""

    text: str
    source: str


class Action(NamedTuple):
    """A button on a node's card. ``run`` adds the step of its move."""

    label: Text
    run: Callable[[], Rule | None]


@dataclass(frozen=True, eq=False)
class Message:
    """A message in flight. ``body`` is for the receiver, and ``connection`` tells the connections of a link apart."""

    sender: int
    receiver: int
    text: Text
    body: object
    connection: int = 0

    def uses(self, one: int, other: int) -> bool:
        return {self.sender, self.receiver} == {one, other}


def facts(values: Mapping[str, object]) -> list[tuple[Text, Text | None]]:
    """Return the ``facts`` of a ``NodeState``."""
    return [(term(label), term(value)) for label, value in values.items()]


class World(ABC):
    """The nodes of one protocol, and the messages between them. Node 0 never fails, and is usually the client.

    Attributes:
        steps: One sentence for each move so far.
        rule: The rule that the last move has applied, or None if it was only a fault.
        flight: The messages in flight, the oldest first.
        sent: The messages that the last move has sent, including those that a cut or a crash has swallowed.
        violation: How the guarantee was first violated, or None. The page keeps it, so it is in the past tense.
        has_erased: Whether a disk has been erased.
    """

    names: ClassVar[tuple[str, ...]]
    disks: ClassVar[tuple[int, ...]]
    """The nodes that have a disk."""
    lower_row: ClassVar[tuple[int, ...]] = ()
    """The nodes that the page shows below the others, if these are not the ones with a disk."""
    message_verbs: ClassVar[tuple[Verb, ...]] = (Verb.DELIVER, Verb.DROP, Verb.DUPLICATE)

    def __init__(self) -> None:
        self.servers = range(1, len(self.names))
        self.steps: list[Step] = []
        self.rule: Rule | None = None
        self.flight: list[Message] = []
        self.sent: list[Message] = []
        self.violation: Text | None = None
        self.has_erased = False
        self.down: set[int] = set()
        self.cuts: set[tuple[int, ...]] = set()
        self.clocks = [0] * len(self.names)
        self.writes: list[str] = []

    # ---- The protocol's part. A method that returns a rule has run the node's core until it waits again.

    @abstractmethod
    def state(self, node: int) -> NodeState:
        """Return all that the page shows of a node, except its status."""

    @abstractmethod
    def _receive(self, message: Message) -> Rule | None: ...

    @abstractmethod
    def _check(self) -> Text | None:
        """Note the effects of a move, and return how they violate the guarantee, or None."""

    def actions(self, node: int) -> dict[int, Action]:
        """Return the moves of a running node that only this playground has, and that are possible now, by a digit."""
        return {}

    def _takes_writes(self, node: int) -> bool:
        return False

    def _write(self, node: int, name: str) -> Rule:
        raise NotImplementedError

    def _deadline(self, node: int) -> int | None:
        """Return the time of a running node's next timer, in nanoseconds on its own clock."""
        return None

    def _tick(self, node: int) -> Rule | None:
        """Fire that timer. Return None if that has no visible effect."""
        raise NotImplementedError

    def _can_crash(self, node: int) -> bool:
        return True

    def _crash(self, node: int) -> None:
        raise NotImplementedError

    def _start(self, node: int) -> Rule | None:
        raise NotImplementedError

    def _erase(self, node: int) -> None:
        raise NotImplementedError

    def _lose(self, message: Message) -> Rule | None:
        """React to a dropped message. By default, only a timeout tells the sender."""
        return None

    def _repair(self, one: int, other: int) -> Rule | None:
        """React to a repaired link. By default, each request stands for itself."""
        return None

    def _is_idle(self) -> bool:
        """Return whether time alone changes nothing that matters, given that no message is in flight."""
        return True

    # ---- The network

    def reaches(self, one: int, other: int) -> bool:
        """Return whether both nodes run, and their link is not cut."""
        return not self.down & {one, other} and self._link(one, other) not in self.cuts

    def _link(self, one: int, other: int) -> tuple[int, ...]:
        """Return the link that carries the messages between two nodes."""
        return min(one, other), max(one, other)

    def end_name(self, end: int) -> Text:
        """Return the name of one end of a link."""
        return term(self.names[end])

    def links(self) -> list[tuple[int, ...]]:
        """Return the links that can be cut."""
        return list(combinations(self.servers, 2))

    def _send(self, message: Message) -> None:
        self.sent.append(message)
        if self.reaches(message.sender, message.receiver):
            self.flight.append(message)

    def _discard(self, is_lost: Callable[[Message], bool]) -> None:
        self.flight = [message for message in self.flight if not is_lost(message)]

    def oldest(self, sender: int, receiver: int) -> Message:
        return next(each for each in self.flight if (each.sender, each.receiver) == (sender, receiver))

    # ---- Moves

    def moves(self) -> list[Move]:
        """Return the moves that are possible now."""
        routes = dict.fromkeys((message.sender, message.receiver) for message in self.flight)
        moves = [Move(verb, route) for route in routes for verb in self.message_verbs]
        moves += [Move(Verb.REPAIR if link in self.cuts else Verb.CUT, link) for link in self.links()]
        for node in self.servers:
            if node in self.down:
                verbs = {Verb.RESTART: True, Verb.ERASE: node in self.disks}
            else:
                verbs = {
                    Verb.WRITE: len(self.writes) < len(WRITES) and self._takes_writes(node),
                    Verb.TIMEOUT: self._deadline(node) is not None,
                    Verb.CRASH: self._can_crash(node),
                }
            moves += [Move(verb, (node,)) for verb, possible in verbs.items() if possible]
        running = (node for node in range(len(self.names)) if node not in self.down)
        moves += [Move(Verb.ACT, (node, number)) for node in running for number in self.actions(node)]
        if any(move.verb is Verb.TIMEOUT for move in moves):
            moves.append(Move(Verb.WAIT))
        return moves

    def next_move(self) -> Move | None:
        """Return the next move of a run without faults, or None if the nodes are idle."""
        if self.flight:
            return Move(Verb.DELIVER, (self.flight[0].sender, self.flight[0].receiver))
        return Move(Verb.WAIT) if not self._is_idle() and Move(Verb.WAIT) in self.moves() else None

    def play(self, move: Move) -> None:
        """Make a move, and check the guarantee. Raises UsageError if the move is not possible."""
        if move not in self.moves():
            raise UsageError(f"move {len(self.steps) + 1} is {move}, which is not possible at that point")
        self.sent = []
        actions: dict[Verb, Callable[..., Rule | None]] = {
            Verb.DELIVER: self._on_deliver,
            Verb.DROP: self._on_drop,
            Verb.DUPLICATE: self._on_duplicate,
            Verb.CUT: self._on_cut,
            Verb.REPAIR: self._on_repair,
            Verb.WRITE: self._on_write,
            Verb.TIMEOUT: self._on_timeout,
            Verb.CRASH: self._on_crash,
            Verb.RESTART: self._on_restart,
            Verb.ERASE: self._on_erase,
            Verb.WAIT: lambda: self._on_timeout(*self.servers),
            Verb.ACT: lambda node, number: self.actions(node)[number].run(),
        }
        self.rule = actions[move.verb](*move.nodes)
        violation = self._check()
        self.violation = self.violation or violation

    def _step(self, kind: Kind, text: Text, source: int | None = None, target: int | None = None) -> None:
        source_name, target_name = ("" if node is None else self.names[node] for node in (source, target))
        self.steps.append(Step(kind, text, source=source_name, target=target_name))

    def _on_deliver(self, sender: int, receiver: int) -> Rule | None:
        self.flight.remove(message := self.oldest(sender, receiver))
        self._step("message", message.text, sender, receiver)
        return self._receive(message)

    def _on_drop(self, sender: int, receiver: int) -> Rule | None:
        self.flight.remove(message := self.oldest(sender, receiver))
        self._step("lost", message.text, sender, receiver)
        return self._lose(message)

    def _on_duplicate(self, sender: int, receiver: int) -> None:
        message = self.oldest(sender, receiver)
        copy = Message(sender, receiver, message.text, message.body, message.connection)
        self.flight.insert(self.flight.index(message) + 1, copy)
        self._step("fault", phrase("The network duplicates a message: {message}", message=message.text))

    def _on_cut(self, one: int, other: int) -> Rule | None:
        self.cuts.add((one, other))
        self._discard(lambda message: self._link(message.sender, message.receiver) == (one, other))
        text = "The link between {one} and {other} is cut. It drops all messages, and neither node gets an error."
        self._step("fault", phrase(text, one=self.end_name(one), other=self.end_name(other)))
        return None

    def _on_repair(self, one: int, other: int) -> Rule | None:
        self.cuts.remove((one, other))
        text = "The link between {one} and {other} is repaired."
        self._step("event", phrase(text, one=self.end_name(one), other=self.end_name(other)))
        return self._repair(one, other)

    def _on_write(self, node: int) -> Rule:
        self.writes.append(name := WRITES[len(self.writes)])
        self._step("message", phrase("Write {name}", name=name), CLIENT, node)
        return self._write(node, name)

    def _on_timeout(self, *nodes: int) -> Rule | None:
        """Advance the clocks of these nodes together, until a timer of one of them has an effect."""
        rule, first = None, nodes[0]
        for _ in range(_SILENT_TIMERS_MAX):
            deadlines = {node: self._deadline(node) for node in nodes if node not in self.down}
            left = {node: max(at - self.clocks[node], 0) for node, at in deadlines.items() if at is not None}
            if not left:
                break
            first = min(left, key=left.__getitem__)
            for node in nodes:
                # Another timer that is due at the same time waits for its own move.
                is_tied = node != first and left.get(node) == left[first]
                self.clocks[node] += max(left[first] - is_tied, 0)
            if rule := self._tick(first):
                break
        self._step("event", phrase("A timeout fires"), first)
        return rule

    def _on_crash(self, node: int) -> None:
        self.down.add(node)
        self._discard(lambda message: node in (message.sender, message.receiver))
        self._step("fault", phrase("Crashes, and loses its memory and its messages in flight"), node)
        self._crash(node)

    def _on_restart(self, node: int) -> Rule | None:
        self.down.remove(node)
        self._step("event", phrase("Restarts"), node)
        return self._start(node)

    def _on_erase(self, node: int) -> None:
        self._step("fault", phrase("Its disk is erased"), node)
        self.has_erased = True
        self._erase(node)
