"""``quorate ui`` with addresses and credentials, in a real browser: on the originals, with TLS, and with ``--txn``."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from tests.support import ensembles, kafka, redis
from tests.support.browser import CHROMIUM, Page
from tests.support.clusters import running_cluster
from tests.support.console import PAGES, Ui, get, page_of
from tests.support.consul import why_no_consul
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports
from tests.support.snippets import snippet

from quorate.cluster.inspection.kafka import KafkaClient, NewRecord
from quorate.console.query import url
from quorate.testing import Kafka, ZooKeeper

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")]

SECRET = "6f1c1c0e-52b1-4a53-9d6f-0d8f4f6f3a11"
WHY_NO_ORIGINALS = kafka.why_no_apache() or why_no_consul() or redis.why_no(redis.REDIS)


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    with Page("about:blank", tmp_path_factory.mktemp("profile")) as page:
        yield page
        assert not page.errors


def sees(page: Page, ui: Ui, path: str, *texts: str) -> None:
    """Open a view, and wait until it has refreshed itself to show these texts."""
    page.open(page_of(ui.printed, path))
    page.until(f"{json.dumps(texts)}.every(text => byId('view').innerText.includes(text))")
    assert SECRET not in page.run("root.outerHTML")


def written(path: Path, text: str) -> str:
    path.write_text(text)
    return str(path)


@pytest.mark.skipif(bool(WHY_NO_ORIGINALS), reason=WHY_NO_ORIGINALS)
def test_the_original_servers_with_acls(page: Page, tmp_path: Path) -> None:
    async def produce(bootstrap: str) -> None:
        async with KafkaClient(bootstrap, timeout=TIMEOUT_S) as client:
            await client.create_topic("orders", 1)
            await client.produce("orders", [NewRecord(b"stored in Kafka")])

    with ExitStack() as stack:
        # Kafka starts slowly, so the others start meanwhile.
        brokers = stack.enter_context(closing(kafka.Cluster(kafka.APACHE, tmp_path / "kafka")))
        brokers.start()
        lines = [f"requirepass {SECRET}", f"sentinel monitor cache 127.0.0.1 {free_ports(1)[0]} 1"]
        sentinel = redis.SentinelNode(tmp_path / "sentinel", redis.REDIS, lines)
        sentinel.start(wait=False)
        stack.callback(sentinel.kill)
        ensemble = stack.enter_context(ensembles.Ensemble([ensembles.THEIRS], tmp_path / "zookeeper"))
        with closing(KazooClient(ensemble.addresses, timeout=60)) as client:
            client.start(TIMEOUT_S)
            client.create("/private", b"stored in ZooKeeper", [make_digest_acl("app", SECRET, all=True)])
            client.stop()
        acl = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": SECRET}}}
        consul = stack.enter_context(Consul(tmp_path / "consul", settings=acl, token=SECRET))
        key = f"http://{consul.http}/v1/kv/shop/config"
        assert get(key, {"X-Consul-Token": SECRET}, b"stored in Consul", "PUT").status == 200
        brokers.serving()
        asyncio.run(produce(brokers.bootstrap))

        program, command, *shown = snippet("console.md", "--kafka", "sh").split()
        assert (program, command) == ("quorate", "ui")
        ours = {"127.0.0.1:9092": brokers.bootstrap, "127.0.0.1:2181": ensemble.addresses}
        addresses = [word if word.startswith("--") else ours[word] for word in shown]
        addresses += ["--consul", consul.http, "--sentinel", f"127.0.0.1:{sentinel.port}"]
        znode = url("zookeeper", path="/private")
        with Ui(*addresses) as ui:
            for path in (znode, PAGES["consul-key"], PAGES["masters"]):
                sees(page, ui, path, "Access denied")
        secret, login = written(tmp_path / "secret", SECRET), written(tmp_path / "login", f"digest:app:{SECRET}")
        credentials = "--token-file", secret, "--sentinel-password-file", secret, "--zookeeper-auth-file", login
        with Ui(*addresses, *credentials) as ui:
            sees(page, ui, PAGES["records"], "healthy", "stored in Kafka")
            sees(page, ui, PAGES["brokers"], brokers.bootstrap)
            sees(page, ui, znode, "stored in ZooKeeper")
            sees(page, ui, PAGES["consul-key"], "stored in Consul")
            sees(page, ui, PAGES["checks"], "Serf Health Status")
            sees(page, ui, PAGES["masters"], "cache", "impossible")
            sees(page, ui, PAGES["overview"], "1 of 1 members serving", "1 topic", "1 service", "1 master")


def test_tls_and_logins(page: Page, tmp_path: Path) -> None:
    with running_cluster(kafka=Kafka(tls=True, sasl="SCRAM-SHA-256"), zookeeper=ZooKeeper(tls=True)) as cluster:
        cluster.kafka.create_topic("orders")
        cluster.kafka.produce("orders", b"sent with TLS")
        addresses = "--kafka", cluster.kafka.hosts, "--zookeeper", cluster.zookeeper.hosts
        with Ui(*addresses) as ui:
            sees(page, ui, PAGES["topics"], "check whether the listener requires TLS")
        properties = written(tmp_path / "client.properties", cluster.kafka.java_properties())
        with Ui(*addresses, "--kafka-config", properties, "--cacert", str(cluster.zookeeper.ca_file)) as ui:
            sees(page, ui, PAGES["records"], "sent with TLS")
            sees(page, ui, url("zookeeper", path="/zookeeper"), "quota")


def test_transactions_of_a_participant_that_is_down_are_not_denied(page: Page, tmp_path: Path) -> None:
    with running_cluster(kv=1) as cluster:
        settings = (
            f'[transactions]\nspace = "shop"\ndecisions = "{cluster.kv.hosts}"\n[[participants]]\nname = "orders"\n'
            f'kind = "postgres"\nconninfo = "host=127.0.0.1 port={free_ports(1)[0]} password={SECRET}"\n'
        )
        with Ui("--txn", written(tmp_path / "txn.toml", settings), "--kv", cluster.kv.hosts) as ui:
            sees(page, ui, PAGES["transactions"], "Participant orders cannot be queried", "the list may be incomplete")
