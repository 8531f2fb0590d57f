"""Runs a cross-shard transaction step by step, so that a test can stop wherever a coordinator could crash."""

import time

from quorate.kv.client.records import put
from quorate.kv.client.sync import Client
from quorate.transactions import gtid as gtids
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.gtid import Gtid
from quorate.transactions.logs.kv import KvLog
from quorate.transactions.participants.kv import STORE
from quorate.transactions.protocol.records import Decision, DecisionRecord

SPACE = "test"
SHARD_STARTS = '["", "m", "quorate/", "x"]'
"""Shard boundaries that give the decision records their own shard, number 3."""
SHARDS = f"shards = {SHARD_STARTS}"


class Steps:
    """The coordinator's steps for one transaction. Use keys in shards 1, 2 and 4, such as a, n and z."""

    def __init__(self, kv: Client, timeout: float = 5.0, random: int = 0, decided_here: bool = True) -> None:
        self.kv = kv
        self.gtid: Gtid = gtids.new(SPACE, time.time(), timeout, random or time.monotonic_ns())
        self.log = KvLog(kv, SPACE)
        self.id = f"{self.gtid.text}/{STORE}"
        self.decision = self.log.key(self.gtid) if decided_here else ""

    def prepare(self, *keys: str, value: bytes = b"new") -> None:
        by_group: dict[int, list[str]] = {}
        for key, group in zip(keys, self.kv.coordinator.groups(keys), strict=True):
            by_group.setdefault(group, []).append(key)
        for group, found in by_group.items():
            writes = [put(key, value) for key in found]
            self.kv.coordinator.prepare(group, self.id, self.decision, self.gtid.deadline, [], writes)

    def decide(self, decision: Decision = Decision.COMMIT) -> DecisionRecord:
        return BlockingExecutor().run(self.log.decide(DecisionRecord(self.gtid, decision, [], time.time(), "test")))

    def read(self) -> DecisionRecord | None:
        return BlockingExecutor().run(self.log.read(self.gtid))

    def outcome(self, key: str) -> int:
        (group,) = self.kv.coordinator.groups([key])
        return self.kv.coordinator.outcome(group, self.id)[0]
