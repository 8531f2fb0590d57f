"""A coordinator of the bank with Kafka: each transfer writes a row to both databases, and an event to each partition.

A ``Task`` describes one coordinator, which has a space, an account and a consumer group of its own.
"""

import importlib
import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, TypedDict

import psycopg
import pymysql
from confluent_kafka import Consumer, TopicPartition
from tests.libraries.faults.chaos.transactions.transfer_worker import AMOUNT, warm_up
from tests.libraries.support.bank import until
from tests.support.limits import TIMEOUT_S

from quorate import transactions
from quorate.errors import QuorateError
from quorate.servers.kafka.protocol.messages import compile_ahead
from quorate.transactions.errors import AbortedError, InDoubtError, NotYetAppliedError, ParticipantError
from quorate.transactions.sync import Coordinator, Transaction

EVENTS, INPUT = "transfers", "input"
PARTITIONS = 3
INPUT_RECORDS = 3
Point = tuple[str, str, int]
"""The time ("before" or "after"), the name of a step, and the number of that step among those with its name, from 1."""
_INCIDENTAL = ("connect", "wait for a connection", ": begin", "log: amend", "enrollment's register")
_LOOKUPS = ("FindCoordinator", "Metadata")
_KAFKA_VERSIONS = {
    "ApiVersions": 0,
    "DescribeTransactions": 0,
    "EndTxn": 5,
    "FindCoordinator": 4,
    "InitProducerId": 4,
    "Metadata": 12,
    "Produce": 12,
    "TxnOffsetCommit": 5,
}


class Task(TypedDict):
    """The settings of a coordinator, and its work.

    Attributes:
        action: The name of a function of this module.
        before: The number of transfers that commit before the action.
        strike: The point at which ``die`` kills the process.
        struck: The file that ``die`` creates if it has reached that point.
    """

    postgres: str
    mysql: dict[str, Any]
    kafka: str
    decisions: str
    space: str
    account: int
    timeout: float
    kafka_timeout: float
    action: str
    before: int
    strike: Point
    struck: str


class Steps:
    """A coordinator's ``watch``, which calls ``reach`` with each point once. A retry of a request is no new point."""

    def __init__(self, reach: Callable[[Point], None]) -> None:
        self._reach = reach
        self._last: dict[tuple[str, str], str] = {}
        self._counts: Counter[tuple[str, str]] = Counter()
        self.armed = False

    def __call__(self, when: str, step: str) -> None:
        if not self.armed or (step.endswith(_INCIDENTAL) and not step.startswith("sweep")):
            return
        participant = (when, step.partition(":")[0])
        if step.endswith(_LOOKUPS):
            if self._counts[when, step]:
                return
        elif self._last.get(participant) == step:
            return
        else:
            self._last[participant] = step
        self._counts[when, step] += 1
        self._reach((when, step, self._counts[when, step]))


def coordinator_of(task: Task, watch: Callable[[str, str], None] = lambda when, step: None) -> Coordinator:
    participants: list[Any] = [
        transactions.Postgres("orders", task["postgres"]),
        transactions.MySQL("stock", **task["mysql"]),
        transactions.Kafka("events", task["kafka"], transaction_timeout=task["kafka_timeout"]),
    ]
    decisions = next((one for one in participants if one.name == task["decisions"]), task["decisions"])
    return Coordinator(
        decisions, participants, space=task["space"], timeout=task["timeout"], sweep_every=None, watch=watch
    )


def _record(tx: Transaction, task: Task, name: str, amount: int = 0) -> int:
    """Write the rows and events of a transfer. Return the number of the account's transfers, including this one."""
    values = {"name": name, "account": task["account"], "amount": amount}
    for participant, sign in (("orders", "-"), ("stock", "+")):
        with tx.enlist(participant).cursor() as cursor:
            cursor.execute("insert into transfers values (%(name)s, %(account)s)", values)
            if amount:
                cursor.execute(
                    f"update accounts set balance = balance {sign} %(amount)s where id = %(account)s", values
                )
    for partition in range(PARTITIONS):
        tx.enlist("events").send(EVENTS, name, partition=partition)
    count = "select count(*) from transfers where account = %(account)s"
    return int(tx.enlist("orders").execute(count, values).fetchone()[0])


def _outcome(tx: Transaction, work: Callable[[], None]) -> str:
    """Run a transaction, and return the outcome that the application sees."""
    try:
        with tx:
            work()
    except NotYetAppliedError:
        return "committed"
    except InDoubtError:
        return "doubt"
    except AbortedError, psycopg.Error, pymysql.Error, ParticipantError, OSError:
        return "aborted"
    return "committed"


def transfer(
    coordinator: Coordinator, task: Task, refused: bool = False, timeout: float | None = None
) -> dict[str, str]:
    """Move money, and set the group's offset to the number of transfers. Return the outcome by the transfer's name."""
    tx = coordinator.transaction(timeout)

    def work() -> None:
        count = _record(tx, task, tx.gtid, AMOUNT)
        tx.enlist("events").send_offsets({(INPUT, 0): count}, task["space"])
        if refused:
            tx.enlist("events").send(EVENTS, bytes(2 << 20), partition=0)

    return {tx.gtid: _outcome(tx, work)}


def refused_transfer(coordinator: Coordinator, task: Task) -> dict[str, str]:
    """Try a transfer whose last event is too large, so that all three branches are rolled back."""
    return transfer(coordinator, task, refused=True)


def sweep(coordinator: Coordinator, task: Task) -> dict[str, str]:
    with suppress(QuorateError):
        assert coordinator.sweep().heuristic == []
    return {}


def recover(coordinator: Coordinator) -> None:
    """Sweep until no transaction is in doubt."""
    last: list[Any] = [None]

    def settled() -> bool:
        try:
            report = coordinator.sweep()
        except QuorateError as error:
            last[0] = error
            return False
        assert (report.heuristic, report.unresolved, report.unreadable) == ([], [], [])
        last[0] = (report.in_doubt, report.unreachable, report.unknown)
        return not any(last[0])

    try:
        until(settled, "recovery", TIMEOUT_S, 0.1)
    except AssertionError as error:
        error.add_note(f"the last sweep: {last[0]}")
        raise


def consumer_of(task: Task) -> Consumer:
    """Return a static member of the task's group, which replaces a dead one at once."""
    consumer = Consumer(
        {
            "bootstrap.servers": task["kafka"],
            "group.id": task["space"],
            "group.instance.id": "only",
            "isolation.level": "read_committed",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "fetch.wait.max.ms": 100,
        }
    )
    consumer.subscribe([INPUT])
    return consumer


def process(coordinator: Coordinator, task: Task, consumer: Consumer, message: Any) -> str:
    """Write an input record's rows and events, commit its offset with them, and return the outcome."""
    assert message.error() is None, message.error()
    tx = coordinator.transaction()

    def work() -> None:
        _record(tx, task, f"{task['space']}:{message.offset()}")
        following = TopicPartition(INPUT, 0, message.offset() + 1)
        tx.enlist("events").send_offsets([following], consumer.consumer_group_metadata())

    return _outcome(tx, work)


def consume_one(coordinator: Coordinator, task: Task) -> dict[str, str]:
    with closing(consumer_of(task)) as consumer:
        return {f"{task['space']}:0": process(coordinator, task, consumer, consumer.poll(TIMEOUT_S))}


def consume_the_rest(task: Task, recover_early: bool) -> None:
    """Take over from a consumer that has died, before recovery has run.

    With ``recover_early``, recovery runs between the first poll and the first transaction, and otherwise after both.
    """
    deadline = time.monotonic() + TIMEOUT_S
    with closing(coordinator_of(task)) as coordinator, closing(consumer_of(task)) as consumer:
        while True:
            assert time.monotonic() < deadline, f"{task['space']} has not consumed its input"
            message = consumer.poll(0.2)
            if message is None:
                # Kafka makes a new member wait for the offsets of an open transaction.
                if consumer.assignment() and task["kafka_timeout"] > TIMEOUT_S:
                    sweep(coordinator, task)
                continue
            if recover_early:
                recover(coordinator)
            if process(coordinator, task, consumer, message) == "committed":
                if message.offset() == INPUT_RECORDS - 1:
                    return
                continue
            recover(coordinator)
            (committed,) = consumer.committed([TopicPartition(INPUT, 0)], TIMEOUT_S)
            if committed.offset == INPUT_RECORDS:
                return
            consumer.seek(TopicPartition(INPUT, 0, max(0, committed.offset)))


def _connected(coordinator: Coordinator) -> bool:
    """Connect and check the databases in advance, because the transaction under test may have a short timeout."""
    try:
        warm_up(coordinator)
    except ParticipantError:
        return False
    return True


def run(task: Task, reach: Callable[[Point], None]) -> dict[str, str]:
    """Run the task's action in a new coordinator. Return the outcomes that the application sees."""
    steps = Steps(reach)
    with closing(coordinator_of(task, steps)) as coordinator:
        until(lambda: _connected(coordinator), "the databases are reachable", TIMEOUT_S)
        outcomes: dict[str, str] = {}
        while list(outcomes.values()).count("committed") < task["before"]:
            # On a busy machine, no transfer may commit within the task's own timeout.
            outcomes |= transfer(coordinator, task, timeout=TIMEOUT_S)
        if task["before"]:
            # The participant leaves an id alone for 20 ms after its commit.
            time.sleep(0.03)
        steps.armed = True
        try:
            return outcomes | ACTIONS[task["action"]](coordinator, task)
        finally:
            steps.armed = False


def preload() -> None:
    """Do what each forked process would otherwise repeat: import the drivers, and compile a transfer's codecs."""
    for module in ("kafka", "databases", "connections.postgres", "connections.mysql"):
        importlib.import_module(f"quorate.transactions.{module}")
    for api, version in _KAFKA_VERSIONS.items():
        compile_ahead(f"{api}Request", version, ())
        compile_ahead(f"{api}Response", version, None)


def die(task: Task) -> None:
    """Kill this process at the task's point, or else at the end. On a busy machine, an action may miss its point."""

    def reach(point: Point) -> None:
        if point == tuple(task["strike"]):
            Path(task["struck"]).touch()
            os.kill(os.getpid(), signal.SIGKILL)

    run(task, reach)
    os.kill(os.getpid(), signal.SIGKILL)


ACTIONS: dict[str, Callable[[Coordinator, Task], dict[str, str]]] = {
    action.__name__: action for action in (transfer, refused_transfer, sweep, consume_one)
}
