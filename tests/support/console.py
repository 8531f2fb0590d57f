"""Data for tests of the console: ordinary, long and hostile names and values in every service, and their pages."""

import asyncio
import http.client
import json
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from html import unescape
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

from confluent_kafka import Consumer, TopicPartition
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports
from tests.support.up import Up

from quorate.clients.kv.aio import Client as KvClient
from quorate.clients.registry.aio import Client as RegistryClient
from quorate.cluster.inspection.consul import ConsulInspector
from quorate.cluster.inspection.kafka import KafkaClient, NewRecord
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.console.query import url

MARKUP = "<i class=x>\"'&amp;{{7*7}}"
"""A harmless element. If a page has it, a value was not escaped."""
HOSTILE = f"{MARKUP} ?#%2F\u202e" + "W" * 200
LONG_TOPIC = "W" * 249
ORDERS = 120
FIRST_MS = 1_767_225_600_000
"""The time of the first order, 2026-01-01T00:00:00 UTC. One order follows each second."""
DOCUMENT = json.dumps({"pool": {"size": 20, "hosts": ["db-1", "db-2"]}, "tls": True, MARKUP: None}).encode()
HUGE = b"W" * 900_000

PAGES = {
    "overview": url(""),
    "faults": url("faults"),
    "topics": url("kafka/topics"),
    "records": url("kafka/topic", name="orders"),
    "hostile-records": url("kafka/topic", name=LONG_TOPIC),
    "record": url("kafka/record", name=LONG_TOPIC, partition=0, offset=0),
    "partitions": url("kafka/partitions", name="orders"),
    "settings": url("kafka/settings", name="orders"),
    "groups": url("kafka/groups"),
    "group": url("kafka/group", name="billing"),
    "hostile-group": url("kafka/group", name=HOSTILE),
    "brokers": url("kafka/brokers"),
    "znode": url("zookeeper", path="/shop/config"),
    "hostile-znode": url("zookeeper", path=f"/shop/{HOSTILE}"),
    "services": url("consul/services"),
    "service": url("consul/service", name="web"),
    "checks": url("consul/checks"),
    "consul-key": url("consul/keys", key="shop/config"),
    "eureka": url("eureka"),
    "masters": url("sentinel/masters"),
    "master": url("sentinel/master", name="mymaster"),
    "keys": url("kv/keys"),
    "key": url("kv/key", key="shop/config"),
    "transactions": url("transactions"),
    "search": url("kafka/topic", name=LONG_TOPIC, key=MARKUP),
    "produce": url("kafka/produce", name=LONG_TOPIC),
    "reset": url("kafka/reset", name=HOSTILE, target="earliest"),
    "edit": url("zookeeper/edit", name="/shop/config"),
    "delete": url("kv/delete", name=f"shop/{HOSTILE}"),
    "missing": url("kv/key", key=HOSTILE),
}


def fill(endpoints: Mapping[str, Sequence[str]]) -> None:
    """Write the data into a new cluster."""
    asyncio.run(_fill({name: ",".join(addresses) for name, addresses in endpoints.items()}))
    for group in ("billing", HOSTILE):
        consumer = Consumer({"bootstrap.servers": ",".join(endpoints["kafka"]), "group.id": group})
        consumer.commit(offsets=[TopicPartition("orders", id, 10 * (id + 1)) for id in range(3)], asynchronous=False)
        consumer.close()


async def _fill(at: Mapping[str, str]) -> None:
    async with KafkaClient(at["kafka"], timeout=60) as kafka:
        await kafka.create_topic("orders", 3, config={"retention.ms": "-1"})
        await kafka.create_topic(LONG_TOPIC, 1)
        orders = [
            NewRecord(b'{"order": %d, "paid": true}' % id, b"customer-%d" % id, (), id % 3, FIRST_MS + 1000 * id)
            for id in range(ORDERS)
        ]
        await kafka.produce("orders", orders)
        key, headers = HOSTILE.encode(), [(HOSTILE, HOSTILE.encode()), ("trace", None)]
        for value in (DOCUMENT, HUGE, bytes(range(256)), None, b"", MARKUP.encode(), b"[" * 5000 + b"]" * 5000):
            await kafka.produce(LONG_TOPIC, [NewRecord(value, key, headers)])
    async with ZooKeeperClient(at["zookeeper"], timeout=60) as zookeeper:
        await zookeeper.create("/shop/config", DOCUMENT, parents=True)
        await zookeeper.create(f"/shop/{HOSTILE}", HUGE)
        await zookeeper.create("/shop/queue")
        await asyncio.gather(*[zookeeper.create(f"/shop/queue/job-{number:03}") for number in range(60)])
    async with KvClient(at["kv"], timeout=TIMEOUT_S) as store:
        for value in (b"first", b"\0\1\2", DOCUMENT):
            await store.put("shop/config", value)
        await store.put(f"shop/{HOSTILE}", HUGE)
        await store.put(b"binary/\xff\0", b"behind a binary key")
        await asyncio.gather(*[store.put(f"shop/stock/{number:03}", b"1") for number in range(60)])
    consul = ConsulInspector(at["consul"], timeout=TIMEOUT_S)
    for path in ("shop/config", "shop/stock/001"):
        await consul.put(path, DOCUMENT, 0, 0)
    # Consul refuses unprintable characters in a path.
    await consul.put("shop/" + "".join(filter(str.isprintable, HOSTILE)), b"", 0, 0)
    async with RegistryClient(at["consul"], timeout=60) as registry:
        await registry.define("web", port=8001, address="10.0.0.1", tags=["v2", HOSTILE], meta={"zone": HOSTILE})
        await registry.define("web", port=8002, address="10.0.0.2", check={"TTL": "1h", "Name": HOSTILE})
        await registry.define("search", port=9200, address="10.0.0.3", check={"TTL": "1h", "Status": "passing"})


class Fetched(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str


def get(
    target: str, headers: Mapping[str, str] | None = None, body: bytes | None = None, method: str = "POST"
) -> Fetched:
    """Request a URL, with ``method`` if there is a body. Redirects are not followed."""
    parts = urlsplit(target)
    with closing(http.client.HTTPConnection(parts.netloc, timeout=TIMEOUT_S)) as connection:
        connection.request(method if body else "GET", f"{parts.path or '/'}?{parts.query}", body, headers or {})
        response = connection.getresponse()
        return Fetched(response.status, response.headers, response.read().decode())


def shown(target: str, status: int = 200, headers: Mapping[str, str] | None = None) -> str:
    """Return a page once it has this status. On a stalled machine, a query may time out first."""
    deadline = time.monotonic() + TIMEOUT_S
    while (found := get(target, headers)).status != status or "Some records are missing" in found.text:
        assert found.status in (status, 502) and time.monotonic() < deadline, found  # noqa: PT018
        time.sleep(0.2)
    return found.text


def submit(target: str, headers: Mapping[str, str] | None = None, /, **inputs: object) -> Fetched:
    """Load a form, and submit its hidden inputs together with ``inputs``."""
    hidden = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', shown(target, 200, headers))
    fields = {name: unescape(value) for name, value in hidden} | {"key_format": "text", "value_format": "text"}
    return get(target, headers, urlencode(fields | inputs).encode())


def console_of(up: Up) -> str:
    """Wait until the cluster is ready, and return the URL of its console."""
    assert up.process.stderr is not None
    return next(line.split()[1] for line in up.process.stderr if line.startswith("console "))


def log_in(printed: str) -> dict[str, str]:
    """Check that the console at this URL requires its token, and return the header that presents it."""
    address, _, token = printed.partition("?token=")
    assert get(address).status == get(printed + "0").status == 403
    assert [get(address, {"Authorization": f"Bearer {text}"}).status for text in (token, "0")] == [200, 403]
    accepted = get(printed)
    assert "Set-Cookie" not in accepted.headers, "a browser would send the cookie to every port of the host"
    assert (accepted.status, token in accepted.text) == (200, False)
    return {"Authorization": f"Bearer {token}"}


def page_of(printed: str, path: str = "/") -> str:
    """Return the URL of a page, with the token, if any, of the URL that a console has printed."""
    origin, _, token = printed.partition("/?token=")
    return f"{origin}{path}{'&' if '?' in path else '?'}token={token}" if token else origin.rstrip("/") + path


class Ui:
    """A running ``quorate ui``. ``url`` has no path, and ``printed`` is the URL that the command printed."""

    def __init__(self, *options: str, port: int = 0, python: str = sys.executable) -> None:
        command = [python, "-m", "quorate", "ui", "--listen", f"127.0.0.1:{port or free_ports(1)[0]}", *options]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        _, self.printed = self._process.stdout.readline().split()
        self.url = self.printed.rpartition("/")[0]

    def __enter__(self) -> Ui:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        self._process.communicate(timeout=TIMEOUT_S)
        assert self._process.returncode == 0
