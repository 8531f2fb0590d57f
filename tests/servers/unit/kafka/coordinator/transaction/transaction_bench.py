"""Requests to the transaction coordinator, and a coordinator that starts with given states.

Unless a test says otherwise, the transactional id is ``x``, and its producer has the id 7 and the epoch 3.
"""

from typing import Any

from tests.servers.unit.kafka.coordinator.coordinator_bench import Call, CoordinatorBench

from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction.metadata import (
    ONGOING,
    PREPARE_ABORT,
    PREPARE_COMMIT,
    STATE_NAMES,
    TransactionMetadata,
    transaction_key,
    unpack_state,
)
from quorate.servers.kafka.protocol import Api, Message


def identity(name: str | None = "x", producer: int = 7, epoch: int = 3) -> Message:
    return {"transactional_id": name, "producer_id": producer, "producer_epoch": epoch}


def init(version: int = 4, timeout: int = 60_000, **who: Any) -> Call:
    return Call(Api.INIT_PRODUCER_ID, version, {**identity(**who), "transaction_timeout_ms": timeout})


def add(*numbers: int, version: int = 3, **who: Any) -> Call:
    message = {**identity(**who), "topics": [{"name": "t", "partitions": list(numbers)}]}
    if version >= 4:
        return Call(Api.ADD_PARTITIONS_TO_TXN, version, {"transactions": [message]})
    return Call(Api.ADD_PARTITIONS_TO_TXN, version, {f"v3_and_below_{key}": value for key, value in message.items()})


def verify(*numbers: int, **who: Any) -> Call:
    call = add(*numbers, version=5, **who)
    call.message["transactions"][0]["verify_only"] = True
    return call


def add_offsets(version: int = 3, **who: Any) -> Call:
    return Call(Api.ADD_OFFSETS_TO_TXN, version, {**identity(**who), "group_id": "g"})


def end(commit: bool = True, version: int = 4, **who: Any) -> Call:
    return Call(Api.END_TXN, version, {**identity(**who), "committed": commit})


def describe(*names: str) -> Call:
    return Call(Api.DESCRIBE_TRANSACTIONS, 0, {"transactional_ids": list(names)})


def list_all(**filters: Any) -> Call:
    return Call(Api.LIST_TRANSACTIONS, 2, filters)


class TransactionBench(CoordinatorBench):
    def load(self, status: int, name: str = "x", **changes: Any) -> None:
        """Load a transactional id from the log. If it has a transaction, that has the first partition of ``t``."""
        now = self.env.wall_ms()
        partitions = frozenset({("t", 0)} if status in (ONGOING, PREPARE_COMMIT, PREPARE_ABORT) else ())
        state = TransactionMetadata(7, 3, 60_000, status, partitions, now, now)._replace(**changes)
        self.append(STATE_TOPIC, [(transaction_key(name), state.pack())])
        self.reload()

    def allocate_ids(self) -> None:
        self.ask(init(name=None, producer=-1, epoch=-1))
        self.advance(0.05)

    def described(self, name: str = "x") -> Message:
        row: Message = self.ask(describe(name))["transaction_states"][0]
        return row

    def history(self) -> list[str | None]:
        """Return the states of ``x`` in the log, with None for a tombstone."""
        values = [value for key, value in self.stored(STATE_TOPIC) if key == transaction_key("x")]
        return [None if value is None else STATE_NAMES[unpack_state(value).status] for value in values]
