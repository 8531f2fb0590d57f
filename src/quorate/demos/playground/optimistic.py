"""Runs ``optimistic.update`` in two clients. Their reads and writes of one row are messages.

``update`` blocks while it waits for the store. So a client runs it again from its start after each response, with the
responses that it has got so far.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from typing import Final, NamedTuple, cast

from quorate import optimistic
from quorate.demos.events import EntryState, LogItem, NodeState, Text, phrase, term
from quorate.demos.playground.moves import Verb
from quorate.demos.playground.world import Action, Message, Rule, World, facts
from quorate.optimistic.keys import Key, KeyState

STORE: Final = 0
_UPDATES_SHOWN: Final = 6
_ATTEMPT: Final = "optimistic.keys:Key._attempt"
_WRITE: Final = "demos.playground.optimistic:OptimisticLocking._serve_write"

READ = Rule("An update begins with a read. It takes no lock, so the other client can go on.", _ATTEMPT)
RESPOND = Rule("The store returns the row as it is now. The client's copy may be stale when it arrives.", _ATTEMPT)
COMPUTE = Rule("The client computes the new row from its copy, and sends it with what it has read.", _ATTEMPT)
OVERWRITE = Rule("Without a condition, the store accepts every write, even one from a stale copy.", _WRITE)
MATCH = Rule("The condition holds, so the store writes the row. It checks and writes in one step.", _WRITE)
CONFLICT = Rule("The condition does not hold, so the store changes nothing.", _WRITE)
RETRY = Rule(
    "After a conflict, the client starts again with a read. Sending the same write again would not help.",
    "optimistic.retry:Retry.call",
)
DONE = Rule("The write has taken effect, so the update returns.", "optimistic.core:update")
GIVE_UP = Rule(
    "Only a conflict is retried. A write without a response may have taken effect, and must not be applied twice.",
    "optimistic.retry:Retry._pause",
)


class Condition(Enum):
    """What a write compares."""

    NONE = "nothing"
    VALUE = "stock"
    VERSION = "version"


class _Row(NamedTuple):
    stock: int
    sold: int

    def plus(self, change: _Row) -> _Row:
        return _Row(self.stock + change.stock, self.sold + change.sold)


_SALE: Final = _Row(-1, 1)
_DELIVERY: Final = _Row(1, 0)


class _Write(NamedTuple):
    old: KeyState
    new: _Row


class _Waiting(BaseException):
    """Interrupts ``update`` at a request that has no response yet. ``write`` is None for a read."""

    def __init__(self, write: _Write | None) -> None:
        self.write = write


_Response = KeyState | ConnectionError | None
"""None is a conflict."""


class _RemoteRow(Key):
    _kind = "the row"
    _value_types = (_Row,)

    def __init__(self, responses: Iterator[_Response]) -> None:
        super().__init__(None, "apples", None, is_async=False)
        self._responses = responses

    def _request(self, write: _Write | None) -> KeyState | None:
        for response in self._responses:
            if isinstance(response, ConnectionError):
                raise self._unknown(response) if write else response
            return response
        raise _Waiting(write)

    async def _get(self) -> KeyState | None:
        return self._request(None)

    async def _put(self, old: KeyState | None, value: _Row) -> KeyState | None:
        assert old is not None
        return self._request(_Write(old, value))


@dataclass
class _Update:
    change: _Row
    responses: list[_Response] = field(default_factory=list)
    result: str = "working"
    is_applied: bool = False


class OptimisticLocking(World):
    """A store with one row, and two clients.

    Attributes:
        condition: What the store compares before a write.
        harmful: The conditions under which a write has overwritten a change that its client had not read.
        retried: Whether an update has succeeded after a conflict.
        applied_unknowingly: Whether a write has taken effect although its client got an error.
    """

    names = ("store", "client/1", "client/2")
    disks = (STORE,)
    message_verbs = (Verb.DELIVER, Verb.DROP)

    def __init__(self) -> None:
        super().__init__()
        self.condition = Condition.NONE
        self.harmful: set[Condition] = set()
        self.retried = self.applied_unknowingly = False
        self._row = self._expected = _Row(10, 0)
        self._version = 1
        self._updates: dict[int, list[_Update]] = {node: [] for node in self.servers}

    def links(self) -> list[tuple[int, ...]]:
        return []

    def _can_crash(self, node: int) -> bool:
        return False

    def actions(self, node: int) -> dict[int, Action]:
        if node == STORE:
            return {
                number: Action(phrase("Compare {what}", what=term(each.value)), partial(self._configure, each))
                for number, each in enumerate(Condition)
                if each is not self.condition
            }
        if any(message.uses(node, STORE) for message in self.flight):
            return {}
        labels = {_SALE: phrase("Sell one"), _DELIVERY: phrase("Restock one")}
        return {
            number: Action(label, partial(self._begin, node, change, label))
            for number, (change, label) in enumerate(labels.items())
        }

    def _configure(self, condition: Condition) -> None:
        self.condition = condition
        self._step("event", phrase("From now on, a write compares {what}", what=term(condition.value)), STORE)

    # ---- The clients

    def _begin(self, node: int, change: _Row, label: Text) -> Rule:
        self._updates[node].append(_Update(change))
        self._step("event", label, node)
        return self._resume(node)

    def _resume(self, node: int) -> Rule:
        update = self._updates[node][-1]
        retry = optimistic.Retry(deadline=None, sleep=lambda seconds: None)
        try:
            optimistic.update(_RemoteRow(iter(update.responses)), update.change.plus, retry=retry)
        except _Waiting as waiting:
            if write := waiting.write:
                text = phrase("Write: stock {stock}, sold {sold}", **write.new._asdict())
                self._send(Message(node, STORE, text, write))
                return COMPUTE
            self._send(Message(node, STORE, phrase("Read the row"), None))
            return RETRY if update.responses else READ
        except (ConnectionError, optimistic.OutcomeUnknownError) as error:
            update.result = "failed" if isinstance(error, ConnectionError) else "outcome unknown"
            self.applied_unknowingly |= update.is_applied
            return GIVE_UP
        update.result = "done"
        self.retried |= retry.metrics.conflicts > 0
        return DONE

    def _lose(self, message: Message) -> Rule:
        node = max(message.sender, message.receiver)
        self._updates[node][-1].responses.append(ConnectionError())
        return self._resume(node)

    def _receive(self, message: Message) -> Rule:
        if message.receiver != STORE:
            self._updates[message.receiver][-1].responses.append(cast(_Response, message.body))
            return self._resume(message.receiver)
        if isinstance(message.body, _Write):
            return self._serve_write(message.sender, message.body)
        text = phrase("Row: stock {stock}, sold {sold}, version {version}", **self._facts())
        self._send(Message(STORE, message.sender, text, self._stored()))
        return RESPOND

    # ---- The store

    def _stored(self) -> KeyState:
        return KeyState(self._row, str(self._version))

    def _serve_write(self, node: int, write: _Write) -> Rule:
        """Do what ``UPDATE … WHERE`` does in a database."""
        holds = {
            Condition.NONE: True,
            Condition.VALUE: write.old.value.stock == self._row.stock,
            Condition.VERSION: write.old.version == str(self._version),
        }
        if not holds[self.condition]:
            self._send(Message(STORE, node, phrase("Conflict: the row has changed"), None))
            return CONFLICT
        if write.old.value != self._row:
            self.harmful.add(self.condition)
        update = self._updates[node][-1]
        update.is_applied = True
        self._row, self._expected = write.new, self._expected.plus(update.change)
        self._version += 1
        self._send(Message(STORE, node, phrase("OK: the row is written"), self._stored()))
        return OVERWRITE if self.condition is Condition.NONE else MATCH

    def _check(self) -> Text | None:
        if self._row == self._expected:
            return None
        text = "An update was lost. Version {version} of the row should have had stock {stock} and sold {sold}."
        return phrase(text, version=self._version, **self._expected._asdict())

    # ---- The page

    def _facts(self) -> dict[str, object]:
        return {**self._row._asdict(), "version": self._version}

    def state(self, node: int) -> NodeState:
        if node == STORE:
            return NodeState(self.names[node], facts=facts(self._facts() | {"a write compares": self.condition.value}))
        updates = self._updates[node]
        responses = updates[-1].responses if updates else []
        copies = [each for each in responses if isinstance(each, KeyState)]
        known: dict[str, object] = dict.fromkeys(("stock", "sold", "version"), "–")
        if copies:
            known = {**copies[-1].value._asdict(), "version": copies[-1].version}
        states: dict[str, EntryState] = {"done": "committed", "failed": "discarded"}
        return NodeState(
            self.names[node],
            term(updates[-1].result if updates else "idle"),
            facts=facts(known | {"conflicts": responses.count(None)}),
            log=[
                LogItem(f"{each.change.stock:+}", states.get(each.result, "pending"))
                for each in updates[-_UPDATES_SHOWN:]
            ],
        )
