"""Tellers make transfers through the outbox, and consumers copy them with the inbox, while everything fails.

The tellers, the relays in them and beside them, the consumers, the database and three brokers are killed and frozen.
Afterwards each account's statement must equal its entries in the ledger, which holds the committed transfers in order.
The brokers are Apache's, or ours without their safeguards.
QUORATE_CHAOS_SEED selects the random faults, and QUORATE_CHAOS_SECONDS sets their duration (default 60).
"""

import json
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from operator import itemgetter
from pathlib import Path
from typing import Any

import psutil
import pytest
from confluent_kafka.admin import AdminClient
from tests.libraries.faults.chaos.outbox import programs
from tests.libraries.faults.chaos.outbox.programs import (
    ACCOUNTS,
    BEFORE_DELETING,
    BEFORE_SENDING,
    GROUP,
    TOPIC,
    TRAPS,
    book,
    sql,
)
from tests.support import soaking
from tests.support.databases import Postgres, XaServer, why_no_mariadb, why_no_postgres, xa_server
from tests.support.kafka import APACHE, OURS, Cluster, Node, why_no_apache
from tests.support.kafka_observer import Observer
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, wait_until

from quorate import outbox
from quorate.common.time_units import SECOND
from quorate.outbox.core.timings import LEASE

PARTITIONS = 3
BROKER_SETTINGS = {
    "group.min.session.timeout.ms": str(programs.SESSION_TIMEOUT_MS),
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
}
PROGRESS = 10
"""The number of entries that must reach the statements after a fault."""
Entry = tuple[int, str, int]
"""An account, a unique id, and an amount."""
Target = ServerProcess | Postgres | XaServer | Node


class Bank:
    """The running programs and servers."""

    def __init__(self, task: programs.Task, database: Postgres | XaServer, kafka: Observer) -> None:
        self.task, self.database, self.kafka = task, database, kafka
        self.folder = Path(task.folder)
        command = [sys.executable, "-m", programs.__name__]
        self.programs = [
            ServerProcess([*command, role, json.dumps(task)], self.folder / f"{role}-{number}.log")
            for number, role in enumerate(["teller", "teller", "relay", "consumer", "consumer"])
        ]
        self.tellers, self.consumers = self.programs[:2], self.programs[3:]
        self._killed: list[Target] = []
        self.duplicates = 0

    def query(self, *statements: str) -> list[Any]:
        """Run one transaction, and return the rows of its last statement."""
        with closing(self.task.connect()) as connection:
            results = [sql(connection, statement) for statement in statements]
            connection.commit()
            return results[-1]

    def wait_for(self, condition: str, *values: object) -> None:
        """Wait until an SQL condition is true. Fail if a program or a broker has ended by itself."""

        def is_true() -> bool:
            for program in self.programs:
                assert program.alive or program in self._killed, program.output()[-3000:]
            for node in self.kafka.cluster.nodes:
                assert node.process.alive or node in self._killed, node.log()[-3000:]
            connection.rollback()
            return bool(sql(connection, f"select {condition}", *values)[0][0])

        with closing(self.task.connect()) as connection:
            wait_until(is_true, TIMEOUT_S, condition)

    def last_entry(self) -> int:
        return int(self.query("select coalesce(max(number), 0) from ledger")[0][0])

    def make_progress(self) -> None:
        """Wait until transfers that begin after this call have reached the statements."""
        last = self.last_entry()
        self.wait_for(f"count(*) >= {PROGRESS} from ledger join statements using (entry) where ledger.number > {last}")

    def wait_for_one_consumer(self) -> None:
        admin = AdminClient({"bootstrap.servers": self.kafka.cluster.bootstrap})

        def members() -> int:
            return len(admin.describe_consumer_groups([GROUP], request_timeout=TIMEOUT_S)[GROUP].result().members)

        wait_until(lambda: members() <= 1, TIMEOUT_S, "the group removes the frozen consumer")

    def unread_requests(self) -> int:
        """Return the number of connections on which the database has not read all that it has received."""
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        return sum(row[1].endswith(f":{self.database.port:04X}") and not row[4].endswith(":00000000") for row in rows)

    # ---- Faults

    def end_lease(self) -> None:
        """Let another relay take over at once. No guarantee depends on the lease."""
        self.query("update quorate_outbox_lease set expires_at = '2000-01-01'")

    @contextmanager
    def killed(self, target: Target) -> Iterator[None]:
        children = suspend(target)[1:] if isinstance(target, Postgres) else []
        target.kill()
        # PostgreSQL does not start while an old backend has the shared memory.
        wait_until(lambda: not any(map(is_alive, children)), TIMEOUT_S, "the backends exit")
        self._killed.append(target)
        yield
        target.start()
        self._killed.remove(target)

    @contextmanager
    def frozen(self, target: Target) -> Iterator[None]:
        with ExitStack() as stack:
            if isinstance(target, Node):
                target.pause()
                stack.callback(target.resume)
            else:
                for process in suspend(target):
                    stack.callback(process.resume)
            yield

    def trap_relay(self, trap: str) -> ServerProcess:
        """Return the program whose relay has frozen with a batch. ``frozen`` or ``killed`` ends that state."""
        files = {self.folder / str(program.pid): program for program in self.programs}
        (self.folder / trap).touch()
        wait_until(lambda: any(map(Path.exists, files)), TIMEOUT_S, f"a relay gets to {trap}")
        (file,) = filter(Path.exists, files)
        file.unlink()
        process = psutil.Process(files[file].pid)
        wait_until(lambda: process.status() == psutil.STATUS_STOPPED, TIMEOUT_S, "the relay freezes")
        return files[file]

    # ---- The check

    def consumed_records(self) -> list[Entry]:
        """Return the topic's records, once the consumers have committed their offsets."""
        self.kafka.cluster.serving()
        records = self.kafka.read_committed(TOPIC, range(PARTITIONS))
        counts = Counter(partition for partition, _ in records)

        def consumed() -> bool:
            return all(self.kafka.offsets([GROUP], TOPIC, partition)[0] >= counts[partition] for partition in counts)

        wait_until(consumed, TIMEOUT_S, "the consumers reach the end of the topic")
        return [tuple(json.loads(value)) for _, value in records]

    def check(self) -> str:
        """Stop the transfers, compare the statements and the topic with the ledger, and return a summary."""
        with closing(self.task.connect()) as connection:
            for account in range(ACCOUNTS + 1):
                sql(connection, "select id from accounts where id = %s for update", account)
            self.wait_for("count(*) = 0 from quorate_outbox")
            records = self.consumed_records()
            ledger, statements = (
                self.query(f"select account, entry, amount from {table} order by number")
                for table in ("ledger", "statements")
            )
            balances = dict(self.query("select id, balance from accounts"))
        compare("the statements", statements, ledger)
        compare("the first copies in the topic", list(dict.fromkeys(records)), ledger)
        for account, _, amount in statements:
            balances[account] -= amount
        assert not any(balances.values())
        self.duplicates = len(records) - len(ledger)
        return f"{len(ledger)} entries, {self.duplicates} duplicates in the topic"


def suspend(target: ServerProcess | Postgres | XaServer) -> list[psutil.Process]:
    """Send SIGSTOP to a process and then to its children, and return them all."""
    started = target if isinstance(target, ServerProcess) else target.process
    assert started is not None
    parent = psutil.Process(started.pid)
    parent.suspend()
    wait_until(lambda: parent.status() == psutil.STATUS_STOPPED, TIMEOUT_S, "the process freezes")
    children = parent.children()
    for child in children:
        child.suspend()
    return [parent, *children]


def is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


def compare(name: str, found: Sequence[Entry], ledger: Sequence[Entry]) -> None:
    for problem, entries in (
        ("lost", set(ledger) - set(found)),
        ("never committed", set(found) - set(ledger)),
        ("repeated", set(Counter(found) - Counter(ledger))),
    ):
        if entries:
            raise AssertionError(f"{name}: {len(entries)} entries were {problem}, such as {min(entries)}")
    for one, expected in zip(sorted(found, key=itemgetter(0)), sorted(ledger, key=itemgetter(0)), strict=True):
        assert one == expected, f"{name}: account {one[0]} is out of order"


@contextmanager
def running_bank(kind: str, brokers: str, folder: Path, bug: str = "") -> Iterator[Bank]:
    if reason := why_no_postgres() if kind == "postgresql" else why_no_mariadb():
        pytest.skip(reason)
    if brokers == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    with ExitStack() as stack:
        database = Postgres(folder / kind) if kind == "postgresql" else xa_server(folder / kind)
        stack.enter_context(database)
        settings = BROKER_SETTINGS | ({"quorate.safeguards": "false"} if brokers == OURS else {})
        cluster = stack.enter_context(Cluster(brokers, folder / brokers, 3, settings))
        kafka = Observer(cluster)
        kafka.create_topic(TOPIC, PARTITIONS)
        if isinstance(database, Postgres):
            parameters: dict[str, Any] = {"conninfo": database.conninfo}
        else:
            parameters = {**database.parameters, "ssl_disabled": True}
        bank = Bank(programs.Task(database.url, parameters, cluster.bootstrap, str(folder), bug), database, kafka)
        columns = "(number serial primary key, account int, entry char(32), amount int)"
        bank.query(
            *outbox.ddl(kind),
            "create table accounts (id int primary key, balance int default 0)",
            f"insert into accounts (id) values {', '.join(f'({number})' for number in range(ACCOUNTS + 1))}",
            f"create table ledger {columns}",
            f"create table statements {columns}",
            "create index entries on statements (entry)",
            "create table published (number bigint)",
        )
        for program in bank.programs:
            program.start()
            stack.callback(program.kill)
        bank.make_progress()
        yield bank


def one_of_each_fault(bank: Bank) -> None:
    # A transaction commits after higher sequence numbers have been published.
    with closing(bank.task.connect()) as late:
        book(late, 0, 5)
        bank.make_progress()
        late.commit()

    # A relay sends its batch after another one has taken the lease, and has published later events.
    with bank.frozen(bank.trap_relay(BEFORE_SENDING)):
        bank.end_lease()
        bank.make_progress()
    for trap in TRAPS:
        with bank.killed(bank.trap_relay(trap)):
            bank.end_lease()
            bank.make_progress()

    # A frozen consumer may hold a lock that the other one needs, so the statements need not grow meanwhile.
    with bank.frozen(bank.consumers[0]), bank.frozen(bank.tellers[0]):
        bank.end_lease()
        bank.wait_for_one_consumer()
        with bank.frozen(bank.kafka.leader_of(TOPIC, 0)):
            bank.wait_for(f"count(*) >= {PROGRESS} from ledger where number > {bank.last_entry()}")
    bank.make_progress()
    with bank.killed(bank.consumers[1]), bank.killed(bank.tellers[1]), bank.killed(bank.kafka.leader_of(TOPIC, 1)):
        bank.end_lease()
        bank.make_progress()
    with bank.frozen(bank.database):
        wait_until(lambda: bank.unread_requests() >= 3, TIMEOUT_S, "the programs wait for the database")
    with bank.frozen(bank.trap_relay(BEFORE_DELETING)), bank.killed(bank.database):
        pass
    bank.make_progress()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["postgresql", pytest.param("mariadb", marks=pytest.mark.soak)])
@pytest.mark.parametrize("brokers", [OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def test_each_transfer_takes_effect_once_and_in_order(
    kind: str, brokers: str, tmp_path: Path, report: list[str]
) -> None:
    with running_bank(kind, brokers, tmp_path) as bank:
        one_of_each_fault(bank)
        report.append(bank.check())
        assert bank.duplicates


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("bug", "failure"),
    [("cursor", "lost"), ("early_delete", "lost"), ("newest_first", "out of order"), ("no_inbox", "repeated")],
)
def test_a_planted_bug_is_detected(bug: str, failure: str, tmp_path: Path) -> None:
    with running_bank("postgresql", OURS, tmp_path, bug) as bank:
        one_of_each_fault(bank)
        with pytest.raises(AssertionError, match=f"the statements: .* {failure}"):
            bank.check()


@pytest.mark.soak
@pytest.mark.chaos
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
@pytest.mark.parametrize("brokers", [OURS, APACHE])
def test_random_faults(kind: str, brokers: str, tmp_path: Path, report: list[str]) -> None:
    seed = soaking.seed("QUORATE_CHAOS_SEED")
    report.append(f"QUORATE_CHAOS_SEED={seed}")
    chance, faults = random.Random(seed), 0
    with running_bank(kind, brokers, tmp_path) as bank:
        end = time.monotonic() + soaking.seconds(float(os.environ.get("QUORATE_CHAOS_SECONDS", "60")))
        while time.monotonic() < end:
            candidates: list[Target] = [*bank.programs, bank.database, bank.database, *bank.kafka.cluster.nodes]
            targets = chance.sample(candidates, chance.randint(1, 4))
            if chance.random() < 0.5:
                targets.append(bank.trap_relay(chance.choice(TRAPS)))
            with ExitStack() as stack:
                for target in [one for number, one in enumerate(targets) if one not in targets[:number]]:
                    stack.enter_context(chance.choice([bank.killed, bank.frozen])(target))
                    faults += 1
                    time.sleep(chance.uniform(0, 0.3))
                time.sleep(chance.choice([0, 0.2, 1.5]) * LEASE / SECOND)
            bank.make_progress()
        report.append(f"{faults} faults, {bank.check()}")
