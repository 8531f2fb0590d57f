"""While a member is cut off, every view and command shows what the majority sees."""

import asyncio
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from html import unescape

import pytest
from confluent_kafka import Consumer, TopicPartition
from tests.support.clusters import running_cluster
from tests.support.console import PAGES, Ui, get, page_of, shown
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.kv.aio import Client as KvClient
from quorate.clients.registry.aio import Client as RegistryClient
from quorate.cluster.inspection.consul import ConsulInspector
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.console.query import url
from quorate.testing import Cluster, Service

pytestmark = pytest.mark.slow

UNCONFIRMED = "may be out of date"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster(zookeeper=3, kv=3, registry=3, sentinel=3, kafka=3, fsync=False) as cluster:
        cluster.kafka.create_topic("orders", partitions=3)
        commit(cluster.kafka.hosts, "billing", 0)
        yield cluster


@pytest.fixture(scope="module")
def ui(cluster: Cluster) -> Iterator[Ui]:
    with Ui("--data-dir", cluster.data_dir, "--faults") as ui:
        yield ui


def commit(brokers: str, group: str, offset: int) -> None:
    consumer = Consumer({"bootstrap.servers": brokers, "group.id": group})
    consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
    consumer.close()


def text_of(ui: Ui, path: str) -> str:
    """Return the words of a page, whatever its status."""
    html = get(page_of(ui.printed, path)).text.partition("<main")[2].partition("</main>")[0]
    return " ".join(unescape(re.sub("<[^>]*>", " ", html)).split())


def await_page(ui: Ui, path: str, expected: str, unexpected: str = UNCONFIRMED) -> None:
    """Wait until a page matches one pattern, and not the other."""
    last = ""

    def matches() -> bool:
        nonlocal last
        last = text_of(ui, path)
        return bool(re.search(expected, last)) and not re.search(unexpected, last)

    try:
        wait_until(matches, TIMEOUT_S, f"{expected!r} without {unexpected!r} on {path}")
    except AssertionError as error:
        error.add_note(last)
        raise


def quorate(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "quorate", *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


async def write_znode(hosts: str, name: str) -> None:
    async with ZooKeeperClient(hosts, timeout=TIMEOUT_S) as zookeeper:
        await zookeeper.sync()  # Unlike a write, this is repeated if the leader was cut off.
        await zookeeper.create(f"/{name}")


async def write_the_rest(at: Mapping[str, str], name: str, cut_broker: int) -> int:
    """Write ``name`` to the services at these addresses, and return the offset of its record."""
    async with KvClient(at["kv"], timeout=TIMEOUT_S) as store:
        await store.put(name, b"new")
    await ConsulInspector(at["consul"], timeout=TIMEOUT_S).put(name, b"new", 0, 0)
    async with RegistryClient(at["consul"], timeout=TIMEOUT_S) as registry:
        await registry.define(name, port=80, address="10.0.0.1", check={"TTL": "1h", "Name": name})
    async with KafkaClient(at["kafka"], timeout=TIMEOUT_S) as kafka, asyncio.timeout(TIMEOUT_S):
        while cut_broker in [broker.id for broker in (await kafka.cluster()).brokers]:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await kafka.create_topic(name, 1, 2, {"retention.ms": "123456789"})
        (record,) = await kafka.produce("orders", [NewRecord(name.encode(), partition=0)])
    return record.offset


@pytest.mark.parametrize("number", [1, 2, 3])
def test_every_view_shows_the_majority(cluster: Cluster, ui: Ui, number: int) -> None:
    services: list[Service] = [cluster.zookeeper, cluster.kv, cluster.registry, cluster.sentinel, cluster.kafka]
    others = {one.name: ",".join(each.address for each in one if each != one[number]) for one in services}
    name = f"written-without-{number}"
    await_page(ui, PAGES["overview"], "18 of 18 members serving", "problem|waiting")
    try:
        for service in services:
            service[number].cut()
        asyncio.run(write_znode(others["zookeeper"], name))
        assert name in shown(page_of(ui.printed, url("zookeeper"))), "the member may not have noticed the cut yet"
        offset = asyncio.run(write_the_rest(others, name, number))
        commit(others["kafka"], name, offset)
        for path, expected in (
            (PAGES["topics"], rf"orders 3 under-replicated .* {name} healthy"),
            (PAGES["records"], name),
            (url("kafka/topic", name="orders", value=name), f"{offset} .* {name}"),
            (url("kafka/record", name="orders", partition=0, offset=offset), name),
            (PAGES["partitions"], rf"( \d [^{number}] \d \d \d ISR [^{number}], [^{number}] 0 \d+){{3}}"),
            (url("kafka/settings", name=name), "123456789"),
            (PAGES["groups"], name),
            (url("kafka/group", name=name), f"orders 0 – {offset} {offset + 1} 1"),
            (PAGES["brokers"], f" {number} down "),
            (PAGES["services"], name),
            (url("consul/service", name=name), "10.0.0.1"),
            (PAGES["checks"], name),
            (url("consul/keys", key=name), "Value new"),
            (PAGES["eureka"], name.upper()),
            (PAGES["keys"], name),
            (url("kv/key", key=name), "Version 1 .* new"),
            (PAGES["transactions"], "No transaction is in doubt"),
            (PAGES["master"], f"mymaster up failover possible .* {cluster.sentinel[number].address} down"),
            (PAGES["masters"], "mymaster up possible"),
        ):
            await_page(ui, path, expected)
        names = ", ".join(f"{service.name}/{number}" for service in services)
        overview = f"13 of 18 .* injected fault: {names} Heal .* under-replicated .* 2 replicas 1 member partitioned"
        await_page(ui, PAGES["overview"], overview, "format|restore|peers.info|is down|no failover|not serving")
        assert name in quorate("topic", "list", "--address", cluster.kafka[number].address).stdout

        assert get(page_of(ui.printed, PAGES["overview"]), body=b"fault=heal").status == 303
        assert "injected fault" not in text_of(ui, PAGES["overview"])
    finally:
        cluster.heal()


def test_a_failover_is_shown_although_the_first_sentinel_has_missed_it(cluster: Cluster) -> None:
    sentinel = cluster.sentinel
    old = sentinel.master
    try:
        sentinel[1].cut()
        with Ui("--data-dir", cluster.data_dir) as ui:
            await_page(ui, PAGES["overview"], "injected fault: sentinel/1 .* quorate fault heal", "Heal all")
            assert get(ui.url + PAGES["overview"], body=b"fault=heal").status == 405

            def is_overruled() -> bool:
                report = quorate("status", *sentinel.addresses).stdout
                return f"down on {sentinel[1].address}; up on" in report and "is down" not in report

            wait_until(is_overruled, TIMEOUT_S, "quorate status names the sentinel, and not the servers")
            old.kill()
            await_page(ui, PAGES["masters"], rf"mymaster replica down \w+ (?!{old.address})")
    finally:
        cluster.heal()


def test_a_view_that_no_majority_confirms_says_so(cluster: Cluster, ui: Ui) -> None:
    for service in (cluster.kafka, cluster.sentinel, cluster.registry):
        service[2].kill()
        service[3].kill()
    for page in ("brokers", "masters", "eureka"):
        await_page(ui, PAGES[page], UNCONFIRMED, "Request failed")
    await_page(ui, url("kafka/topic", name="missing"), f"{UNCONFIRMED} .* Not found", "Request failed")
    listed = quorate("topic", "list", "--address", cluster.kafka.hosts, "--timeout", "4")
    assert ("orders" in listed.stdout, UNCONFIRMED in listed.stderr) == (True, True)
