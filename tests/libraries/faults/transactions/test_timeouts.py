"""Tests that every wait for an unresponsive participant ends at most a few seconds after the transaction's deadline.

A PostgreSQL or MariaDB process is stopped with SIGSTOP, or PostgreSQL waits for a missing standby. Each test runs the
blocking and the asyncio coordinator concurrently.
"""

import asyncio
import os
import signal
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from inspect import isawaitable
from pathlib import Path
from typing import Any

import pytest
from tests.libraries.support.bank import Bank, until
from tests.libraries.support.deadlines import SLACK, Clock, coordinator_clock
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.limits import TIMEOUT_S

from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.transactions import AbortedError, InDoubtError, TransactionError, aio, sync
from quorate.transactions.executors.aio import StepHook, no_hook

SHORT_TIMEOUT = 2.0
"""The time that a transaction has left when its participant stops responding."""
WRITE = "update accounts set balance = balance + 1 where id = {}"
BACK = "update accounts set balance = balance - 1 where id = {}"


@pytest.fixture(autouse=True)
def short_grace_periods(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ROLLBACK_TIMEOUT", "DECISION_TIMEOUT"):
        monkeypatch.setattr(f"quorate.transactions.protocol.commit.{name}", 500 * MILLISECOND)
    # Only the deadline may end the wait for a connection.
    monkeypatch.setattr("quorate.transactions.databases.CONNECT_TIMEOUT", MINUTE)


async def maybe_await(found: Any) -> Any:
    return await found if isawaitable(found) else found


class Program:
    """An application with a blocking or asyncio coordinator. Each has its own ``account``, to avoid lock waits."""

    def __init__(
        self, kind: Any, bank: Bank, decisions: MemoryLog, account: int, clock: Clock, watch: StepHook
    ) -> None:
        self.account = account
        self.clock = clock
        self.coordinator = kind(decisions, bank.participants(), timeout=SLACK, sweep_every=None, watch=watch)

    async def outcome(self, tx: Any, step: Callable[[], Any]) -> type[BaseException] | None:
        """Run a step of the transaction shortly before its deadline, and return the type of its error."""
        self.clock.leave(tx.gtid, SHORT_TIMEOUT)
        try:
            await maybe_await(step())
        except TransactionError as error:
            return type(error)
        return None

    async def write(self, tx: Any, name: str, statement: str = WRITE) -> Any:
        """Run the statement on the named participant and return the connection."""
        connection = await maybe_await(tx.enlist(name))
        cursor = await maybe_await(connection.cursor())
        await maybe_await(cursor.execute(statement.format(self.account)))
        await maybe_await(cursor.close())
        return connection

    async def warm_up(self, *names: str) -> dict[str, int]:
        """Put a connection to each named participant in the pool, and return the PostgreSQL backend PIDs."""
        found: dict[str, int] = {}
        tx = self.coordinator.transaction()
        for name in names:
            connection = await self.write(tx, name, "select balance from accounts where id = {}")
            if name == "orders":
                found[name] = connection.info.backend_pid
        await maybe_await(tx.commit())
        return found

    async def close(self) -> None:
        await maybe_await(self.coordinator.close())


Body = Callable[[Program], Awaitable[Any]]


def run_with_both_coordinators(bank: Bank, body: Body, watch: StepHook = no_hook) -> list[Any]:
    """Run ``body`` with each kind of coordinator and return the results. Fail if either run hangs."""
    found: dict[int, Any] = {}

    def run(number: int, kind: Any) -> None:
        async def main() -> Any:
            program = Program(kind, bank, MemoryLog(), number, clock, watch)
            try:
                return await body(program)
            finally:
                await program.close()

        try:
            found[number] = asyncio.run(main())
        except Exception as error:
            found[number] = error

    threads = [
        threading.Thread(target=run, args=arguments, daemon=True)
        for arguments in ((1, sync.Coordinator), (2, aio.Coordinator))
    ]
    with coordinator_clock() as clock:
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(TIMEOUT_S)
    # The first error is the cause. The other coordinator may only have waited for the failed one.
    for result in found.copy().values():
        if isinstance(result, Exception):
            raise result
    assert sorted(found) == [1, 2], "a coordinator did not finish"
    return [found[1], found[2]]


def stop(process: int) -> None:
    """Stop the process and wait for all its threads, because under load one may still respond after the signal."""
    os.kill(process, signal.SIGSTOP)

    def has_stopped() -> bool:
        try:
            states = [(thread / "stat").read_text().rpartition(")")[2].split()[0] for thread in threads.iterdir()]
        except FileNotFoundError, ProcessLookupError:
            return False  # A thread has ended since the listing.
        return all(state in "Tt" for state in states)

    threads = Path(f"/proc/{process}/task")
    until(has_stopped, "the process has stopped")


@contextmanager
def stopped(*processes: int) -> Iterator[None]:
    for process in processes:
        stop(process)
    try:
        yield
    finally:
        for process in processes:
            # The process may have been terminated in the meantime.
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGCONT)


def balance(bank: Bank, name: str, account: int) -> int:
    run = bank.pg_run if name == "orders" else bank.my_run
    ((found,),) = run(f"select balance from accounts where id = {account}")
    return int(found)


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_stopped_postgres_backend(bank: Bank, ending: str) -> None:
    """The only participant never returns its transaction ID, so nothing can have been committed."""

    async def body(program: Program) -> Any:
        (process,) = (await program.warm_up("orders")).values()
        tx = program.coordinator.transaction()
        await program.write(tx, "orders")
        with stopped(process):
            return await program.outcome(tx, getattr(tx, ending))

    assert run_with_both_coordinators(bank, body) == [AbortedError if ending == "commit" else None] * 2
    until(lambda: bank.active_branches() == 0, "the stopped processes have ended")
    assert [balance(bank, "orders", account) for account in (1, 2)] == [1000, 1000]


def test_pooled_connection_with_a_stopped_backend_is_discarded(bank: Bank) -> None:
    async def body(program: Program) -> Any:
        (process,) = (await program.warm_up("orders")).values()
        tx = program.coordinator.transaction()
        with stopped(process):
            found = await program.outcome(tx, lambda: tx.enlist("orders"))
            await maybe_await(tx.rollback())
        # The connection is not reused.
        assert process not in (await program.warm_up("orders")).values()
        return found

    assert run_with_both_coordinators(bank, body) == [AbortedError, AbortedError]


def test_backend_stopped_after_the_decision(bank: Bank) -> None:
    """Another connection commits the branch before the transaction's deadline."""
    own = threading.local()
    """Each coordinator has its own thread. The other coordinator's backend may still be preparing."""

    def watch(when: str, point: str) -> None:
        if (when, point) == ("after", "log: decide") and hasattr(own, "process"):
            own.hurry()
        if (when, point) == ("before", "orders: commit") and hasattr(own, "process"):
            stop(own.process)
            del own.process

    async def body(program: Program) -> Any:
        (process,) = (await program.warm_up("orders", "stock")).values()
        tx = program.coordinator.transaction()
        await program.write(tx, "orders")
        await program.write(tx, "stock", BACK)
        own.process, own.hurry = process, lambda: program.clock.leave(tx.gtid, SHORT_TIMEOUT * 2)
        try:
            await maybe_await(tx.commit())
        finally:
            os.kill(process, signal.SIGCONT)

    run_with_both_coordinators(bank, body, watch)
    assert [balance(bank, "orders", account) for account in (1, 2)] == [1001, 1001]
    bank.check(moved=-2)


def waits_for_standby(bank: Bank) -> bool:
    """Return whether a commit now waits for the standby.

    Sessions see the new setting immediately, but the process that activates it does so later.
    """
    with bank.pg() as probe:
        process = probe.info.backend_pid
        writing = threading.Thread(target=probe.execute, args=("comment on table accounts is 'a commit'",))
        writing.start()
        while writing.is_alive():
            if bank.pg_run(f"select 1 from pg_stat_activity where pid = {process} and wait_event = 'SyncRep'"):
                bank.pg_run(f"select pg_cancel_backend({process})")
                writing.join()
                return True
    return False


def test_missing_synchronous_standby_leaves_the_commit_in_doubt(bank: Bank) -> None:
    """PostgreSQL commits locally, but does not respond until the standby has the commit."""

    def replicate(to: str) -> None:
        bank.pg_run(f"alter system set synchronous_standby_names = '{to}'")
        bank.pg_run("select pg_reload_conf()")
        until(lambda: waits_for_standby(bank) == bool(to), "the server has read its settings")

    ready = threading.Barrier(2, lambda: replicate("gone"))

    async def body(program: Program) -> Any:
        tx = program.coordinator.transaction()
        await program.write(tx, "orders")
        await asyncio.to_thread(ready.wait, TIMEOUT_S)
        return await program.outcome(tx, tx.commit)

    try:
        found = run_with_both_coordinators(bank, body)
    finally:
        replicate("")
    assert found == [InDoubtError, InDoubtError]
    until(lambda: [balance(bank, "orders", account) for account in (1, 2)] == [1001, 1001], "both are committed")


@pytest.mark.parametrize("at", ["commit", "rollback", "enlist", "enlist, kept"])
def test_stopped_mariadb_server(bank: Bank, at: str) -> None:
    server = bank.mariadb.process
    assert server is not None
    halt = threading.Barrier(2, lambda: stop(server.pid))
    resume = threading.Barrier(2, lambda: os.kill(server.pid, signal.SIGCONT))

    async def body(program: Program) -> Any:
        await program.warm_up("orders" if at == "enlist" else "stock")
        tx = program.coordinator.transaction()
        if not at.startswith("enlist"):
            await program.write(tx, "stock")
        await asyncio.to_thread(halt.wait, TIMEOUT_S)
        try:
            step = (lambda: tx.enlist("stock")) if at.startswith("enlist") else getattr(tx, at)
            found = await program.outcome(tx, step)
            if at.startswith("enlist"):
                await maybe_await(tx.rollback())
        finally:
            await asyncio.to_thread(resume.wait, TIMEOUT_S)
        # The participant is usable again.
        await program.warm_up("stock")
        return found

    try:
        found = run_with_both_coordinators(bank, body)
    finally:
        os.kill(server.pid, signal.SIGCONT)
    assert found == [{"commit": InDoubtError, "rollback": None}.get(at, AbortedError)] * 2
