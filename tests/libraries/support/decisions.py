"""Helpers for decision logs."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from tests.libraries.support.bank import Bank
from tests.support.limits import TIMEOUT_S

from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.protocol import retention
from quorate.transactions.protocol.decision_log import all_records
from quorate.transactions.protocol.flow import invoke
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.sync import Transaction


def drop_database_logs(bank: Bank) -> None:
    """Remove the decision logs inside the bank's databases."""
    bank.pg_run("drop schema if exists quorate cascade")
    bank.my_run("drop table if exists quorate_decisions, quorate_registers")


def decide_only(tx: Transaction) -> Callable[[], None]:
    """Run a commit until the log has stored its decision. Return a function that runs the rest."""
    paused, resumed = threading.Event(), threading.Event()
    result: Future[Any] = Future()

    def watch(when: str, point: str) -> None:
        tx.coordinator.executor.watch(when, point)
        if (when, point) == ("after", "log: decide"):
            paused.set()
            resumed.wait()

    def commit() -> None:
        try:
            result.set_result(BlockingExecutor(watch, tx.coordinator.threads).run(tx._txn.commit()))
        except Exception as error:
            result.set_exception(error)
        paused.set()

    threading.Thread(target=commit, daemon=True).start()
    assert paused.wait(TIMEOUT_S)
    assert not result.done(), f"the transaction needed no decision: {result.result()}"

    def finish() -> None:
        resumed.set()
        try:
            tx.coordinator.mark_completed(result.result(TIMEOUT_S))
        finally:
            tx._txn.return_sessions()

    return finish


def stored_records(coordinator: Any) -> list[DecisionRecord]:
    """Return all records, settled or not. The log must be a blocking one."""
    found: list[DecisionRecord] = BlockingExecutor().run(all_records(coordinator.engine.log))
    return found


def lower_keep(coordinator: Any, seconds: float) -> None:
    """Let a blocking coordinator delete decisions early, as if no service had ever asked for a longer ``keep``."""
    log, run, key = coordinator.engine.log, coordinator.executor.run, (retention.OWNER, retention.NAME)
    if register := run(invoke("read", log, log.read_register, *key)):
        assert run(invoke("write", log, log.write_register, *key, register.version, b"[]"))
    coordinator.engine.sweeper.keep = seconds
