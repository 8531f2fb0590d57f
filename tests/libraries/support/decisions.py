"""Helpers for decision logs."""

from typing import Any

from tests.libraries.support.bank import Bank

from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.protocol.commit import CommitResult
from quorate.transactions.protocol.decision_log import all_records
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.sync import Transaction


def drop_database_logs(bank: Bank) -> None:
    """Remove the decision logs inside the bank's databases."""
    bank.pg_run("drop schema if exists quorate cascade")
    bank.my_run("drop table if exists quorate_decisions, quorate_registers")


def decide_only(tx: Transaction) -> CommitResult:
    """Run a commit up to its decision. ``tx._apply`` runs the rest."""
    return tx.coordinator.executor.run(tx._txn._commit(early=True))


def stored_records(coordinator: Any) -> list[DecisionRecord]:
    """Return all records, settled or not. The log must be a blocking one."""
    found: list[DecisionRecord] = BlockingExecutor().run(all_records(coordinator.engine.log))
    return found
