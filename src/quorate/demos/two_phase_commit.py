"""Two-phase commit: a transfer between two banks happens at both or at neither, even if its coordinator dies.

Each bank is a separate key-value store. A third store, with three members, holds the coordinators' decisions.
PostgreSQL and MySQL, if they are installed, each record the transfer in the same transaction.
"""

import os
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from quorate.clients.kv.sync import Client
from quorate.common.time_units import SECOND
from quorate.demos.events import LogItem
from quorate.demos.mysql_ledger import MySqlServer, temporary_server
from quorate.demos.narration import TIMEOUT, Demo, until_killed
from quorate.testing import Cluster
from quorate.transactions import AbortedError, Branch, Kv, MariaDB, MySQL, Participant, Postgres, VotedNoError
from quorate.transactions.kv_log import KvLog
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.sync import Coordinator


def show_locks(demo: Demo, participant: str, prepared: bool) -> None:
    """Report a participant. While it has a prepared transaction, it holds locks and does not know the outcome."""
    facts = {"locks": "held" if prepared else "none", "in doubt": "yes" if prepared else "no"}
    demo.node(participant, role="participant", facts=facts)


class Narrated(Participant):
    """Makes a participant print its votes and its outcomes."""

    demo: Demo

    def balances(self) -> dict[str, int]:
        """Read the participant's accounts, if it has any."""
        return {}

    def prepare(self, branch: Branch) -> Generator[Any, Any, Any]:
        self.demo.message("coordinator", self.name, "PREPARE: can you commit?")
        try:
            vote = yield from super().prepare(branch)  # type: ignore[safe-super]
        except VotedNoError as error:
            self.demo.message(self.name, "coordinator", "NO: votes no ({reason})", reason=error)
            self.demo.node(self.name, facts={"vote": "against"})
            raise
        self.demo.message(self.name, "coordinator", "YES: stores the change, keeps its locks, and votes yes")
        self.demo.node(self.name, facts={"vote": "in favor"})
        show_locks(self.demo, self.name, prepared=True)
        return vote

    def commit(self, branch: Branch) -> Generator[Any, Any, None]:
        yield from super().commit(branch)  # type: ignore[safe-super]
        balances = self.balances()
        self.demo.message("coordinator", self.name, "COMMIT: applies the change")
        self.demo.node(self.name, facts=balances)
        show_locks(self.demo, self.name, prepared=False)

    def rollback(self, branch: Branch) -> Generator[Any, Any, None]:
        yield from super().rollback(branch)  # type: ignore[safe-super]
        self.demo.message("coordinator", self.name, "ROLLBACK: discards the change")
        show_locks(self.demo, self.name, prepared=False)


class Bank(Narrated, Kv):
    """A bank with one account."""

    def __init__(self, name: str, hosts: str) -> None:
        super().__init__(name, hosts)
        self.bank_hosts = hosts

    def balances(self) -> dict[str, int]:
        with Client(self.bank_hosts, timeout=TIMEOUT / SECOND) as bank:
            return {item.key.title(): int(item.value) for item in bank.list()}


class Ledger(Narrated, Postgres):
    """An optional participant, with a row for each transfer."""


class MySqlLedger(Narrated, MySQL):
    """A ledger in MySQL."""


class MariaDbLedger(Narrated, MariaDB):
    """A ledger in MariaDB."""


class NarratedLog(KvLog):
    """A decision log that prints each decision.

    If ``crash`` is "before" or "after", the process dies before or after it writes a decision.
    """

    def __init__(self, demo: Demo, client: Client, crash: str) -> None:
        super().__init__(client, f"demo-{demo.id}")
        self.demo, self.crash = demo, crash
        self.printed = False  # Print ABORT only once, although recovery proposes it for each participant.

    def decide(self, record: DecisionRecord, attached_writes: Any = None) -> Generator[Any, Any, DecisionRecord]:
        if self.crash == "before":
            self.demo.die("coordinator")
        stored = yield from super().decide(record, attached_writes)
        if stored.decision is Decision.COMMIT:
            self.demo.message("coordinator", "log", "COMMIT: written to the replicated log, since all voted yes")
        elif not self.printed:
            self.printed = True
            self.demo.message(
                "coordinator", "log", "ABORT: written to the replicated log, since the deadline has passed"
            )
        records = [*(yield from self.finished("", limit=10)), *(yield from self.records())]
        records.sort(key=lambda each: each.at)
        self.demo.node("log", role="decision log", log=[LogItem(each.decision.name) for each in records])
        if self.crash == "after":
            self.demo.die("coordinator")
        return stored


@dataclass
class Program:
    """The application, with the addresses of the three stores."""

    demo: Demo
    bank_a: str
    bank_b: str
    decisions: str
    mysql: MySqlServer | None

    @contextmanager
    def coordinator(self, crash: str = "") -> Iterator[Coordinator]:
        """Run a coordinator. ``crash`` is passed to ``NarratedLog``."""
        participants: list[Narrated] = [Bank("bank-a", self.bank_a), Bank("bank-b", self.bank_b)]
        if self.demo.postgres:
            participants.append(Ledger("postgres", self.demo.postgres))
        if self.mysql:
            kind = MySqlLedger if self.mysql.product == "MySQL" else MariaDbLedger
            participants.append(kind(self.mysql.name, **self.mysql.arguments))
        for participant in participants:
            participant.demo = self.demo
        self.demo.node("coordinator", status="up", leads=True)
        with Client(self.decisions) as store:
            log = NarratedLog(self.demo, store, crash)
            with Coordinator(log, participants, space=f"demo-{self.demo.id}", sweep_every=None) as coordinator:
                yield coordinator

    def transfer(
        self, crash: str = "", timeout: float = TIMEOUT / SECOND, meanwhile: Callable[[], object] = object
    ) -> None:
        """Move 30 from Alice to Bob, in one transaction."""
        with self.coordinator(crash) as coordinator, coordinator.transaction(timeout) as tx:
            bank_a, bank_b = tx.enlist("bank-a"), tx.enlist("bank-b")
            bank_a.put("alice", b"%d" % (int(bank_a.get("alice")) - 30))
            bank_b.put("bob", b"%d" % (int(bank_b.get("bob")) + 30))
            if self.demo.postgres:
                tx.enlist("postgres").execute(f"insert into quorate_demo_{self.demo.id} values (30)")
            if self.mysql:
                tx.enlist(self.mysql.name).cursor().execute("insert into transfers values (30)")
            meanwhile()

    def transfer_in_two_writes(self) -> None:
        with Client(self.bank_a, timeout=TIMEOUT / SECOND) as bank_a:
            balance = int(bank_a.list()[0].value) - 30
            bank_a.put("alice", b"%d" % balance)
        self.demo.message("program", "bank-a", "put: Alice now has {balance}", balance=balance)
        self.demo.node("bank-a", facts={"Alice": balance})
        self.demo.die("program")

    def recover(self) -> None:
        """Finish the transactions of other coordinators. Normally, each coordinator does this in the background."""
        with self.coordinator() as coordinator:
            self.demo.event("coordinator", "process {pid} looks for prepared transactions", pid=os.getpid())
            self.demo.wait_for(lambda: not coordinator.sweep().in_doubt, "recovery")


def run(demo: Demo) -> None:
    if demo.postgres:
        from quorate.demos import postgres_ledger

        postgres_ledger.create(demo.postgres, demo.id)
    with (
        temporary_server() as mysql,
        Cluster(kv=1) as a,
        Cluster(kv=1) as b,
        Cluster(kv=3) as log,
        Client(a.kv.hosts, timeout=TIMEOUT / SECOND) as bank_a,
        Client(b.kv.hosts, timeout=TIMEOUT / SECOND) as bank_b,
    ):
        program = Program(demo, a.kv.hosts, b.kv.hosts, log.kv.hosts, mysql)

        def balances() -> dict[str, int]:
            alice, bob = (int(item.value) for item in (*bank_a.list(), *bank_b.list()))
            demo.node("bank-a", facts={"Alice": alice})
            demo.node("bank-b", facts={"Bob": bob})
            return {"alice": alice, "bob": bob, "total": alice + bob}

        def prepared() -> dict[str, int]:
            """Ask each participant for the number of its prepared transactions."""
            found = {"bank-a": len(bank_a.coordinator.held()), "bank-b": len(bank_b.coordinator.held())}
            if demo.postgres:
                found["postgres"] = len(postgres_ledger.prepared(demo.postgres, demo.id))
            if mysql:
                found[mysql.name] = mysql.execute("xa recover")
            for name, count in found.items():
                show_locks(demo, name, count > 0)
            return found

        def check(transfers: int, text: str) -> None:
            found = balances()
            if demo.postgres:
                rows = postgres_ledger.count(demo.postgres, demo.id)
                demo.check(rows == transfers, "Rows in {product}: {rows}", product="PostgreSQL", rows=rows)
            if mysql:
                rows = mysql.execute("select amount from transfers")
                demo.check(rows == transfers, "Rows in {product}: {rows}", product=mysql.product, rows=rows)
            demo.check((found["alice"], found["bob"]) == (100 - 30 * transfers, 100 + 30 * transfers), text, **found)
            for name in prepared():
                demo.node(name, facts={"vote": None})

        def check_in_doubt() -> None:
            found = prepared()
            locked = found["bank-a"] + found["bank-b"]
            demo.state(
                locked == 2, "In doubt: {count} banks do not know the outcome, and keep their locks", count=locked
            )

        demo.part("Without it: two separate writes")
        demo.say("Alice has 100 at bank-a, and Bob has 100 at bank-b. A program moves 30 to Bob.")
        bank_a.put("alice", b"100")
        bank_b.put("bob", b"100")
        balances()
        until_killed(program.transfer_in_two_writes)
        found = balances()
        demo.anomaly(found["total"] < 200, "Money is lost: Alice {alice} + Bob {bob} = {total}", **found)
        bank_a.put("alice", b"100")

        demo.clear()
        demo.part("The mechanism: first all participants vote, and then all follow one decision")
        balances()
        prepared()
        demo.say("Both have 100 again. The same transfer is now one transaction.")
        demo.say("A coordinator asks each bank for its vote with PREPARE, and then sends COMMIT or ROLLBACK to all.")
        program.transfer()
        check(1, "Committed at both banks: Alice {alice} + Bob {bob} = {total}")
        demo.say("During the next transfer, another client writes to Bob's account.")
        try:
            program.transfer(meanwhile=lambda: bank_b.put("bob", b"130"))
        except AbortedError:
            demo.event("coordinator", "has aborted, because one voted no; the program gets AbortedError")
        check(1, "Aborted at both banks: Alice {alice} + Bob {bob} = {total}")

        demo.part("A fault: the coordinator dies after the votes")
        demo.say("It dies before its decision. A participant that voted yes may not decide alone.")
        until_killed(program.transfer, "before", 4)
        check_in_doubt()
        demo.say("Another process finds no decision. It waits for the timeout, and decides to abort.")
        program.recover()
        check(1, "Recovery rolled it back at both banks: Alice {alice} + Bob {bob} = {total}")
        demo.say("The next coordinator dies after its decision, before any participant knows it.")
        until_killed(program.transfer, "after")
        check_in_doubt()
        demo.say("Another process finds COMMIT in the log, and finishes the transaction at once.")
        program.recover()
        check(2, "Recovery committed it at both banks: Alice {alice} + Bob {bob} = {total}")
