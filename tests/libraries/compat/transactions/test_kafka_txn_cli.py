"""`quorate txn` with a Kafka participant, after a program has died between the phases."""

import json
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from tests.libraries.compat.transactions.kafka_shop import Shop
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until

from quorate.cli.main import main

Txn = Callable[..., tuple[int, str]]

_PROGRAM = """
import os, sys
from tests.libraries.support.decisions import decide_only
from quorate.transactions.sync import Coordinator

file, name, last_step = sys.argv[1:]
tx = Coordinator.from_file(file, sweep_every=None).transaction()
tx.enlist("orders").execute(f"insert into {name} values ('apples')")
producer = tx.enlist("events")
producer.send(name, "apples", key="fruit", headers={"trace": "7"})
producer.send_offsets({(name, 0): 42}, name + "-readers")
tx.prepare()
if last_step == "decide":
    decide_only(tx)
print(tx.gtid, flush=True)
os._exit(0)
"""


def die_after(shop: Shop, step: str) -> str:
    command = [sys.executable, "-c", _PROGRAM, str(shop.file), shop.name, step]
    done = subprocess.run(command, cwd=ROOT, check=True, timeout=TIMEOUT_S, stdout=subprocess.PIPE, text=True)
    return done.stdout.strip()


@pytest.fixture
def txn(shop: Shop, capsys: pytest.CaptureFixture[str]) -> Txn:
    def run(action: str, *words: str) -> tuple[int, str]:
        return main(["txn", action, "--config", str(shop.file), *words]), capsys.readouterr().out

    return run


def kafka_branch(txn: Txn, gtid: str) -> Any:
    branches = json.loads(txn("describe", gtid, "--json")[1])["branches"]
    return next(branch for branch in branches if branch["participant"] == "events")


def terminate(shop: Shop, transactional_id: str) -> None:
    """Abort the id's transaction as ``kafka-transactions.sh forceTerminateTransaction`` does."""
    node = shop.cluster.nodes[0]
    with Wire(node.host, node.port, TIMEOUT_S) as wire:
        fields = {"transactional_id": transactional_id, "transaction_timeout_ms": 60_000}
        # The broker responds with CONCURRENT_TRANSACTIONS until the markers are written.
        wait_until(lambda: not wire.request("InitProducerId", 1, **fields)["error_code"], TIMEOUT_S, "it is terminated")


def resolve(txn: Txn, gtid: str, *words: str) -> None:
    """Repeat the command while it meets Kafka's temporary errors."""
    wait_until(
        lambda: not json.loads(txn("resolve", gtid, "--json", *words)[1])["waiting"], TIMEOUT_S, "it is resolved"
    )


def test_prepared_branch_is_shown_and_aborted(shop: Shop, txn: Txn) -> None:
    gtid = die_after(shop, "prepare")
    (listed,) = json.loads(txn("list", "--json")[1])["transactions"]
    assert (listed["gtid"], listed["prepared"]) == (gtid, ["events", "orders"])
    shown = " ".join(txn("describe", gtid)[1].split())
    assert f"Kafka transaction at events: open, attempt 1, transactional id quorate.{shop.name}.events." in shown
    assert f"{shop.name} 0 'fruit' 17" in shown
    assert f"{shop.name}-readers {shop.name} 0 42" in shown
    (event,) = kafka_branch(txn, gtid)["kafka"]["events"]
    assert event["value"] == "apples"
    assert event["headers"] == [{"name": "trace", "value": "7"}]
    resolve(txn, gtid, "--abort", "--reason", "its host is gone")
    assert shop.rows() == shop.events() == []


def test_commit_publishes_a_terminated_branch_again(shop: Shop, txn: Txn) -> None:
    gtid = die_after(shop, "decide")
    terminate(shop, kafka_branch(txn, gtid)["kafka"]["transactional_id"])
    resolve(txn, gtid, "--commit")
    assert shop.rows() == shop.events() == ["apples"]
    assert kafka_branch(txn, gtid)["outcome"] == "committed"


def test_lost_branch_is_shown_until_it_is_acknowledged(shop: Shop, txn: Txn) -> None:
    shop.configure("retain_bytes = 0")
    gtid = die_after(shop, "decide")
    terminate(shop, kafka_branch(txn, gtid)["kafka"]["transactional_id"])
    resolve(txn, gtid, "--commit")
    assert (shop.rows(), shop.events()) == (["apples"], [])
    assert txn("sweep")[0] == 1
    assert "heuristic: events rolled back" in txn("list")[1]
    shown = " ".join(txn("describe", gtid)[1].split())
    assert "Kafka transaction at events: lost" in shown
    assert "exceeded retain_bytes" in shown
    assert f":{shop.name}:0:0 " in shown
    assert f"{shop.name}-readers {shop.name} 0 42" in shown
    assert txn("resolve", gtid, "--acknowledge", "--reason", "published by hand")[0] == 0
    assert txn("list") == (0, "nothing is unfinished\n")
