"""A coordinator that was closed starts again with every kind of participant, as a lifespan does in each test."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT, Bank
from tests.support.clusters import running_cluster

from quorate import transactions
from quorate.testing import Cluster
from quorate.transactions import sync

OUT = "update accounts set balance = balance - 7 where id = 1"
IN = "update accounts set balance = balance + 7 where id = 1"


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with running_cluster(kafka=1, kv=1) as cluster:
        yield cluster


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_closed_coordinator_starts_again(bank: Bank, running: Cluster, kind: str) -> None:
    running.kafka.create_topic(kind)
    others = [transactions.Kafka("events", running.kafka.hosts), transactions.Kv("keys", running.kv.hosts)]
    coordinator: Any = (sync if kind == "blocking" else transactions).Coordinator(
        running.kv.hosts, [*bank.participants(), *others], space=kind, timeout=TRANSACTION_TIMEOUT
    )
    metrics = coordinator.metrics

    def blocking() -> None:
        with coordinator, coordinator.transaction() as tx:
            tx.enlist("orders").execute(OUT)
            tx.enlist("stock").query(IN)
            tx.enlist("events").send(kind, b"moved")
            tx.enlist("keys").put("last", b"moved")

    async def on_a_new_loop() -> None:
        async with coordinator, coordinator.transaction() as tx:
            await (await tx.enlist("orders")).execute(OUT)
            await (await tx.enlist("stock")).query(IN)
            (await tx.enlist("events")).send(kind, b"moved")
            (await tx.enlist("keys")).put("last", b"moved")

    for _ in range(2):
        blocking() if kind == "blocking" else asyncio.run(on_a_new_loop())
    assert (len(running.kafka.records(kind)), metrics.begun_total) == (2, 2)
    bank.check(moved=14)
