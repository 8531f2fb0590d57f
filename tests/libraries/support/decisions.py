"""Helpers for decision logs."""

from collections.abc import Callable
from typing import Any

from tests.libraries.support.bank import Bank

from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.protocol.decision_log import all_records
from quorate.transactions.protocol.flow import Call, Flow
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.sync import Transaction

_paused: list[Flow[Any]] = []
"""The commits of ``decide_only``. The garbage collector must not end them, because that releases their branches."""


def drop_database_logs(bank: Bank) -> None:
    """Remove the decision logs inside the bank's databases."""
    bank.pg_run("drop schema if exists quorate cascade")
    bank.my_run("drop table if exists quorate_decisions, quorate_registers")


def decide_only(tx: Transaction) -> Callable[[], None]:
    """Run a commit until the log has stored its decision. Return a function that runs the rest."""
    flow = tx._txn.commit()

    def resume(result: Any, pause: bool) -> Flow[Any]:
        error: Exception | None = None
        while True:
            try:
                step = flow.send(result) if error is None else flow.throw(error)
            except StopIteration as end:
                assert not pause, "the transaction needed no decision"
                return end.value
            try:
                result, error = (yield step), None
            except Exception as raised:
                error = raised
                continue
            if pause and isinstance(step, Call) and step.point == "log: decide":
                return result

    stored = tx.coordinator.executor.run(resume(None, pause=True))
    _paused.append(flow)

    def finish() -> None:
        try:
            tx.coordinator.mark_completed(tx.coordinator.executor.run(resume(stored, pause=False)))
        finally:
            tx._txn.return_sessions()

    return finish


def stored_records(coordinator: Any) -> list[DecisionRecord]:
    """Return all records, settled or not. The log must be a blocking one."""
    found: list[DecisionRecord] = BlockingExecutor().run(all_records(coordinator.engine.log))
    return found
