"""Two-phase commit: a transfer between two banks happens at both or at neither, even if its coordinator dies.

Each bank is a separate key-value store. A third store, with three members, holds the coordinators' decisions.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from quorate.clients.kv.sync import Client
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT, Demo, until_killed
from quorate.testing import Cluster
from quorate.transactions import AbortedError, Branch, Kv, VotedNoError
from quorate.transactions.kv_log import KvLog
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.sync import Coordinator


def show_locks(demo: Demo, participant: str, prepared: bool) -> None:
    """Report a participant. While it has a prepared transaction, it holds locks and does not know the outcome."""
    facts = {"locks": "held" if prepared else "none", "in doubt": "yes" if prepared else "no"}
    demo.node(participant, role="participant", facts=facts)


class Bank(Kv):
    """A bank with one account. It prints its votes and its outcomes."""

    def __init__(self, demo: Demo, name: str, hosts: str) -> None:
        super().__init__(name, hosts)
        self.demo, self.bank_hosts = demo, hosts

    def balances(self) -> dict[str, int]:
        with Client(self.bank_hosts, timeout=TIMEOUT / SECOND) as bank:
            return {item.key.title(): int(item.value) for item in bank.list()}

    def prepare(self, branch: Branch) -> Generator[Any, Any, Any]:
        self.demo.message("coordinator", self.name, "PREPARE: can you commit?")
        try:
            vote = yield from super().prepare(branch)
        except VotedNoError:
            self.demo.message(self.name, "coordinator", "NO: the account has changed since it was read")
            self.demo.node(self.name, facts={"vote": "against"})
            raise
        self.demo.message(self.name, "coordinator", "YES: stores the change, keeps its locks, and votes yes")
        self.demo.node(self.name, facts={"vote": "in favor"})
        show_locks(self.demo, self.name, prepared=True)
        return vote

    def commit(self, branch: Branch) -> Generator[Any, Any]:
        yield from super().commit(branch)
        balances = self.balances()
        self.demo.message("coordinator", self.name, "COMMIT: applies the change")
        self.demo.node(self.name, facts=balances)
        show_locks(self.demo, self.name, prepared=False)

    def rollback(self, branch: Branch) -> Generator[Any, Any]:
        yield from super().rollback(branch)
        self.demo.message("coordinator", self.name, "ROLLBACK: discards the change")
        show_locks(self.demo, self.name, prepared=False)


class NarratedLog(KvLog):
    """A decision log that prints each decision. If ``crashes``, the process dies after it has written one."""

    def __init__(self, demo: Demo, client: Client, crashes: bool) -> None:
        super().__init__(client, f"demo-{demo.id}")
        self.demo, self.crashes = demo, crashes

    def decide(self, record: DecisionRecord, attached_writes: Any = None) -> Generator[Any, Any, DecisionRecord]:
        stored = yield from super().decide(record, attached_writes)
        text = "{decision}: this write to the replicated log decides the transaction"
        self.demo.message("coordinator", "log", text, decision=stored.decision.name)
        self.demo.node("log", facts={"decision of this transfer": stored.decision.name})
        if self.crashes:
            self.demo.die("coordinator")
        return stored


@dataclass
class Program:
    """The application, with the addresses of the three stores."""

    demo: Demo
    bank_a: str
    bank_b: str
    decisions: str

    @contextmanager
    def coordinator(self, crashes: bool = False) -> Iterator[Coordinator]:
        banks = [Bank(self.demo, "bank-a", self.bank_a), Bank(self.demo, "bank-b", self.bank_b)]
        with Client(self.decisions) as store:
            log = NarratedLog(self.demo, store, crashes)
            with Coordinator(log, banks, space=f"demo-{self.demo.id}", sweep_every=None) as coordinator:
                yield coordinator

    def transfer(self, crashes: bool = False, meanwhile: Callable[[], object] = object) -> None:
        """Move 30 from Alice to Bob, in one transaction."""
        with self.coordinator(crashes) as coordinator, coordinator.transaction(TIMEOUT / SECOND) as tx:
            bank_a, bank_b = tx.enlist("bank-a"), tx.enlist("bank-b")
            bank_a.put("alice", b"%d" % (int(bank_a.get("alice")) - 30))
            bank_b.put("bob", b"%d" % (int(bank_b.get("bob")) + 30))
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
            self.demo.event(
                "coordinator", "restarts, lists the prepared transactions, and finds their decision in the log"
            )
            self.demo.node("coordinator", status="up")
            self.demo.wait_for(lambda: not coordinator.sweep().in_doubt, "recovery")


def run(demo: Demo) -> None:
    with (
        Cluster(kv=1) as a,
        Cluster(kv=1) as b,
        Cluster(kv=3) as log,
        Client(a.kv.hosts, timeout=TIMEOUT / SECOND) as bank_a,
        Client(b.kv.hosts, timeout=TIMEOUT / SECOND) as bank_b,
    ):
        program = Program(demo, a.kv.hosts, b.kv.hosts, log.kv.hosts)

        def balances() -> dict[str, int]:
            alice, bob = (int(item.value) for item in (*bank_a.list(), *bank_b.list()))
            demo.node("bank-a", facts={"Alice": alice})
            demo.node("bank-b", facts={"Bob": bob})
            return {"alice": alice, "bob": bob, "total": alice + bob}

        def prepared() -> dict[str, int]:
            """Ask each participant for the number of its prepared transactions."""
            found = {"bank-a": len(bank_a.coordinator.held()), "bank-b": len(bank_b.coordinator.held())}
            for name, count in found.items():
                show_locks(demo, name, count > 0)
            return found

        def begin(title: str) -> None:
            """Begin a part, whose picture shows nothing of the previous transfer."""
            demo.clear()
            demo.part(title)
            demo.node("coordinator", leads=True)
            demo.node("log", role="decision log", facts={"decision of this transfer": "none"})
            balances()
            prepared()

        def check(transfers: int, text: str) -> None:
            found = balances()
            expected = 100 - 30 * transfers, 100 + 30 * transfers
            demo.check((found["alice"], found["bob"]) == expected and not any(prepared().values()), text, **found)

        demo.part("Without it: two separate writes")
        demo.say("Alice has 100 at bank-a, and Bob has 100 at bank-b. A program moves 30 to Bob.")
        bank_a.put("alice", b"100")
        bank_b.put("bob", b"100")
        balances()
        until_killed(program.transfer_in_two_writes)
        found = balances()
        demo.anomaly(found["total"] < 200, "Money is lost: Alice {alice} + Bob {bob} = {total}", **found)
        bank_a.put("alice", b"100")

        begin("The mechanism: first all participants vote, and then all follow one decision")
        demo.say(
            "Both have 100 again. The same transfer is now one transaction. In phase 1, the coordinator asks for "
            "votes with PREPARE. In phase 2, it sends COMMIT or ROLLBACK."
        )
        program.transfer()
        check(1, "Committed at both banks: Alice {alice} + Bob {bob} = {total}")

        begin("One no is enough: the transaction is rolled back everywhere")
        demo.say("During the next transfer, another client writes to Bob's account.")
        try:
            program.transfer(meanwhile=lambda: bank_b.put("bob", b"130"))
        except AbortedError:
            demo.event(
                "coordinator", "has aborted. It logs nothing, because a transaction without a COMMIT counts as aborted"
            )
        check(1, "Aborted at both banks: Alice {alice} + Bob {bob} = {total}")

        begin("A fault: the coordinator dies before it tells anyone its decision")
        until_killed(program.transfer, True)
        locked = sum(prepared().values())
        text = "In doubt: {count} banks have voted yes, so they keep their locks and may not decide alone"
        demo.state(locked == 2, text, count=locked)
        program.recover()
        check(2, "Recovery committed it at both banks: Alice {alice} + Bob {bob} = {total}")
    demo.say(
        "To test your own application, run quorate explore. It fails or kills the application at each write, and "
        "reports a change that reaches only one system."
    )
