"""Reads a coordinator's decision log."""

from typing import Any

from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.protocol.decision_log import all_records
from quorate.transactions.protocol.records import DecisionRecord


def stored_records(coordinator: Any) -> list[DecisionRecord]:
    """Return all records, settled or not. The log must be a blocking one."""
    found: list[DecisionRecord] = BlockingExecutor().run(all_records(coordinator.engine.log))
    return found
