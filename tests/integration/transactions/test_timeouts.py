"""Participants that stop answering: every wait for one ends, at the latest some seconds after the transaction's time is up.

A process of PostgreSQL's or MariaDB's is stopped (SIGSTOP) where it is, or PostgreSQL waits for a standby that is gone. Each test runs with both coordinators at once.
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
from tests.support.bank import Bank, until

from quorate.transactions import AbortedError, InDoubtError, TransactionError, aio, sync
from quorate.transactions.executors.aio import StepHook, no_hook

PATIENCE = 60.0
SECONDS = 2.0
"""Of a transaction whose participant stops answering."""
WRITE = "update accounts set balance = balance + 1 where id = {}"
BACK = "update accounts set balance = balance - 1 where id = {}"


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ROLLBACK_SECONDS", "DECISION_SECONDS"):
        monkeypatch.setattr(f"quorate.transactions.protocol.commit.{name}", 0.5)


async def got(found: Any) -> Any:
    return await found if isawaitable(found) else found


class Program:
    """Uses a coordinator of either kind. ``account``: its own, so that no program waits for the locks of another."""

    def __init__(self, kind: Any, bank: Bank, decisions: Path, account: int, watch: StepHook = no_hook) -> None:
        self.account = account
        self.bank = bank
        self.coordinator = kind(decisions, bank.participants(), sweep_every=None, watch=watch)

    async def write(self, tx: Any, name: str, statement: str = WRITE) -> Any:
        """The connection."""
        connection = await got(tx.enlist(name))
        cursor = await got(connection.cursor())
        await got(cursor.execute(statement.format(self.account)))
        await got(cursor.close())
        return connection

    async def warm_up(self, *names: str) -> dict[str, int]:
        """Have a connection kept for each. The server's processes of PostgreSQL's."""
        found: dict[str, int] = {}
        tx = self.coordinator.transaction(timeout=PATIENCE)
        for name in names:
            connection = await self.write(tx, name, "select balance from accounts where id = {}")
            if name == "orders":
                found[name] = connection.info.backend_pid
        await got(tx.commit())
        return found

    async def close(self) -> None:
        await got(self.coordinator.close())


Body = Callable[[Program], Awaitable[Any]]


def both(bank: Bank, folder: Path, body: Body, watch: StepHook = no_hook) -> list[Any]:
    """What comes of the body with either coordinator. Fails if one does not end."""
    found: dict[int, Any] = {}

    def run(number: int, kind: Any) -> None:
        async def main() -> Any:
            program = Program(kind, bank, folder / f"decisions {number}", number, watch)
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
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert sorted(found) == [1, 2], "it is waited for without end"
    for result in found.values():
        if isinstance(result, Exception):
            raise result
    return [found[1], found[2]]


def stop(process: int) -> None:
    """All its threads: on a busy machine one may still answer after the signal was sent."""
    os.kill(process, signal.SIGSTOP)

    def has_stopped() -> bool:
        states = [(thread / "stat").read_text().rpartition(")")[2].split()[0] for thread in threads.iterdir()]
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
            # it may have been told to end meanwhile
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGCONT)


async def outcome(ending: Any) -> type[BaseException] | None:
    try:
        await got(ending())
    except TransactionError as error:
        return type(error)
    return None


def balance(bank: Bank, name: str, account: int) -> int:
    run = bank.pg_run if name == "orders" else bank.my_run
    ((found,),) = run(f"select balance from accounts where id = {account}")
    return int(found)


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_stopped_process_of_postgres(bank: Bank, tmp_path: Path, ending: str) -> None:
    """The single participant does not say which number its transaction has: nothing can have been committed."""

    async def body(program: Program) -> Any:
        (process,) = (await program.warm_up("orders")).values()
        tx = program.coordinator.transaction(timeout=SECONDS)
        await program.write(tx, "orders")
        with stopped(process):
            return await outcome(getattr(tx, ending))

    assert both(bank, tmp_path, body) == [AbortedError if ending == "commit" else None] * 2
    until(lambda: bank.at_work() == 0, "the stopped processes have ended")
    assert [balance(bank, "orders", account) for account in (1, 2)] == [1000, 1000]


def test_a_kept_connection_whose_process_is_stopped(bank: Bank, tmp_path: Path) -> None:
    async def body(program: Program) -> Any:
        (process,) = (await program.warm_up("orders")).values()
        tx = program.coordinator.transaction(timeout=SECONDS)
        with stopped(process):
            found = await outcome(lambda: tx.enlist("orders"))
            await got(tx.rollback())
        # the connection is not used again
        assert process not in (await program.warm_up("orders")).values()
        return found

    assert both(bank, tmp_path, body) == [AbortedError, AbortedError]


def test_a_process_that_is_stopped_after_the_decision(bank: Bank, tmp_path: Path) -> None:
    """Another connection commits in its place, in the transaction's time."""
    own = threading.local()
    """Each coordinator has a thread. The other's process may still be preparing."""

    def watch(when: str, point: str) -> None:
        if (when, point) == ("before", "orders: commit") and hasattr(own, "process"):
            stop(own.process)
            del own.process

    async def body(program: Program) -> Any:
        (process,) = (await program.warm_up("orders", "stock")).values()
        tx = program.coordinator.transaction(timeout=SECONDS * 2)
        await program.write(tx, "orders")
        await program.write(tx, "stock", BACK)
        own.process = process
        try:
            return await outcome(tx.commit)
        finally:
            os.kill(process, signal.SIGCONT)

    assert both(bank, tmp_path, body, watch) == [None, None]
    assert [balance(bank, "orders", account) for account in (1, 2)] == [1001, 1001]
    bank.check(moved=-2)


def waits_for_standby(bank: Bank) -> bool:
    """Whether a commit does now. Sessions read the setting at once, and the process that puts it in force does so later."""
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


def test_a_synchronous_standby_that_is_gone(bank: Bank, tmp_path: Path) -> None:
    """PostgreSQL commits, and tells nobody until the standby has it."""

    def replicate(to: str) -> None:
        bank.pg_run(f"alter system set synchronous_standby_names = '{to}'")
        bank.pg_run("select pg_reload_conf()")
        until(lambda: waits_for_standby(bank) == bool(to), "the server has read its settings")

    ready = threading.Barrier(2, lambda: replicate("gone"))

    async def body(program: Program) -> Any:
        tx = program.coordinator.transaction(timeout=SECONDS * 2)
        await program.write(tx, "orders")
        await asyncio.to_thread(ready.wait, PATIENCE)
        return await outcome(tx.commit)

    try:
        found = both(bank, tmp_path, body)
    finally:
        replicate("")
    assert found == [InDoubtError, InDoubtError]
    until(lambda: [balance(bank, "orders", account) for account in (1, 2)] == [1001, 1001], "both are committed")


@pytest.mark.parametrize("at", ["commit", "rollback", "enlist", "enlist, kept"])
def test_a_stopped_mariadb(bank: Bank, tmp_path: Path, at: str) -> None:
    server = bank.mariadb.process
    assert server is not None
    halt = threading.Barrier(2, lambda: stop(server.pid))
    resume = threading.Barrier(2, lambda: os.kill(server.pid, signal.SIGCONT))

    async def body(program: Program) -> Any:
        await program.warm_up("orders" if at == "enlist" else "stock")
        tx = program.coordinator.transaction(timeout=SECONDS)
        if not at.startswith("enlist"):
            await program.write(tx, "stock")
        await asyncio.to_thread(halt.wait, PATIENCE)
        try:
            found = await outcome((lambda: tx.enlist("stock")) if at.startswith("enlist") else getattr(tx, at))
            if at.startswith("enlist"):
                await got(tx.rollback())
        finally:
            await asyncio.to_thread(resume.wait, PATIENCE)
        # it is used again
        await program.warm_up("stock")
        return found

    try:
        found = both(bank, tmp_path, body)
    finally:
        os.kill(server.pid, signal.SIGCONT)
    assert found == [{"commit": InDoubtError, "rollback": None}.get(at, AbortedError)] * 2
