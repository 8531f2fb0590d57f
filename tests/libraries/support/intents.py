"""Runs a branch of a transaction in the store step by step, so that a test can stop wherever a coordinator could."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from quorate.clients.kv.records import put
from quorate.clients.kv.sync import Client
from quorate.servers.kv.protocol.lock_wait import LockWait
from quorate.transactions import gtid as gtids
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import Gtid
from quorate.transactions.kv_log import KvLog
from quorate.transactions.protocol.records import Decision, DecisionRecord

SPACE = "test"


@contextmanager
def no_wait_for_locks() -> Iterator[None]:
    """Let a client give up at once on a locked key, so that it needs no short timeout."""
    with patch.object(LockWait, "next_pause", return_value=None):
        yield


class Steps:
    """The coordinator's steps for one transaction, in a store that also has the decision log."""

    def __init__(self, kv: Client, timeout: float = 60.0) -> None:
        self.kv = kv
        self.gtid: Gtid = gtids.new(SPACE, time.time(), timeout, time.monotonic_ns())
        self.log = KvLog(kv, SPACE)
        self.id = f"{self.gtid.text}/store"

    def prepare(self, *keys: str, value: bytes = b"new") -> None:
        self.kv.coordinator.prepare(self.id, self.gtid.deadline, [], [put(key, value) for key in keys])

    def decide(self) -> DecisionRecord:
        record = DecisionRecord(self.gtid, Decision.COMMIT, [], time.time(), "test")
        return BlockingExecutor().run(self.log.decide(record))

    def finish(self, commit: bool = True) -> None:
        self.kv.coordinator.finish(self.id, commit, self.gtid.deadline)
