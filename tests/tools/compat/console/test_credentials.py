"""The console for the original servers and for secured ones, with and without their credentials."""

import asyncio
import json
import re
from contextlib import closing
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from tests.support import ensembles, kafka, redis
from tests.support.console import PAGES, Ui, console_of, get, log_in, shown, submit
from tests.support.consul import why_no_consul
from tests.support.consul_agents import Consul
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.up import Up

from quorate.cluster.inspection.kafka import KafkaClient
from quorate.console.query import url

SECRET = "6f1c1c0e-52b1-4a53-9d6f-0d8f4f6f3a11"


@pytest.mark.skipif(bool(why_no_consul() or redis.why_no(redis.REDIS)), reason="Consul or Redis is not installed")
def test_consul_and_redis_sentinel(tmp_path: Path) -> None:
    (secret := tmp_path / "secret").write_text(f"{SECRET}\n")
    acl = {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": SECRET}}}
    lines = [f"requirepass {SECRET}", "sentinel monitor cache 127.0.0.1 1 1"]
    sentinel = redis.SentinelNode(tmp_path / "sentinel", redis.REDIS, lines)
    sentinel.start(wait=False)
    try:
        with Consul(tmp_path / "consul", settings=acl, token=SECRET) as consul:
            service = json.dumps({"Name": "web", "Port": 80, "Tags": ["blue"], "Check": {"TTL": "1h"}}).encode()
            for path, body in (("kv/shop/config?flags=7", b"stored in Consul"), ("agent/service/register", service)):
                assert get(f"http://{consul.http}/v1/{path}", {"X-Consul-Token": SECRET}, body, "PUT").status == 200
            addresses = ("--consul", consul.http, "--sentinel", f"127.0.0.1:{sentinel.port}")
            with Ui(*addresses) as ui:
                assert "Permission denied" in shown(ui.url + PAGES["consul-key"], 403)
                assert "NOAUTH" in shown(ui.url + PAGES["masters"], 403)
            secrets = ("--token-file", str(secret), "--sentinel-password-file", str(secret))
            with Ui(*addresses, *secrets, "--write") as ui:
                login = log_in(ui.printed)
                wait_until(lambda: "0 of 1 passing" in shown(ui.url + PAGES["services"], 200, login), TIMEOUT_S, "web")
                for target, text in (
                    (PAGES["consul-key"], "stored in Consul"),
                    (PAGES["service"], "blue"),
                    (PAGES["checks"], "Serf Health Status"),
                    (url("sentinel/master", name="cache"), "127.0.0.1:1"),
                    (PAGES["overview"], "Sentinel"),
                ):
                    html = shown(ui.url + target, 200, login)
                    assert text in html
                    assert SECRET not in html
                assert "No such master" in shown(ui.url + PAGES["master"], 404, login)
                edit, delete = (ui.url + url(f"consul/{action}", name="shop/config") for action in ("edit", "delete"))
                assert submit(edit, login, value="edited").status == 303
                assert [(key["Value"], key["Flags"]) for key in consul.get("/v1/kv/shop/config")] == [("ZWRpdGVk", 7)]
                assert submit(delete, login, revision=1).status == 409
                assert submit(delete, login).status == 303
                assert submit(ui.url + url("consul/create"), login, name="shop/new?#", value="").status == 303
                assert consul.get("/v1/kv/shop/?keys") == ["shop/new?#"]
    finally:
        sentinel.kill()


@pytest.mark.parametrize("kind", ensembles.THEIRS_IN_SOAK)
def test_a_znode_that_needs_credentials(kind: str, tmp_path: Path) -> None:
    (auth := tmp_path / "auth").write_text(f"digest:app:{SECRET}\n")
    with ensembles.Ensemble([kind], tmp_path / "ensemble") as ensemble:
        with closing(KazooClient(ensemble.addresses, timeout=60)) as client:
            client.start(TIMEOUT_S)
            client.create("/private", b"confidential", [make_digest_acl("app", SECRET, all=True)])
            client.stop()
        with Ui("--zookeeper", ensemble.addresses) as ui:
            html = shown(ui.url + url("zookeeper", path="/private"))
            assert "Access denied" in html
            assert "confidential" not in html
        with Ui("--zookeeper", ensemble.addresses, "--zookeeper-auth-file", str(auth), "--write") as ui:
            view, login = ui.url + url("zookeeper", path="/private"), log_in(ui.printed)
            assert "confidential" in shown(view, 200, login)
            assert submit(ui.url + url("zookeeper/edit", name="/private"), login, value="edited").status == 303
            assert "edited" in shown(view, 200, login)


@pytest.mark.soak
@pytest.mark.skipif(bool(kafka.why_no_apache()), reason="Apache Kafka is not installed")
def test_apache_kafka(tmp_path: Path) -> None:
    async def rewind(bootstrap: str) -> list[int | None]:
        async with KafkaClient(bootstrap, timeout=60) as client:
            resets = await client.reset_offsets("billing", "earliest", selection={"orders": ()})
            return [reset.previous_offset for reset in resets]

    with kafka.Cluster(kafka.APACHE, tmp_path, 1) as cluster, Ui("--kafka", cluster.bootstrap, "--write") as ui:
        login = log_in(ui.printed)
        for form, inputs in (
            (url("kafka/create"), {"topic": "orders", "partitions": 2, "replicas": 1}),
            (url("kafka/extend", name="orders"), {"partitions": 3}),
            (url("kafka/setting", name="orders", setting="retention.ms"), {"value": 123456789}),
            (url("kafka/produce", name="orders"), {"key": "", "value": "stored in Kafka", "partition": 2}),
        ):
            assert submit(ui.url + form, login, **inputs).status == 303
        asyncio.run(rewind(cluster.bootstrap))
        assert submit(ui.url + url("kafka/reset", name="billing", target="latest"), login).status == 303
        assert asyncio.run(rewind(cluster.bootstrap)) == [0, 0, 1]
        assert "stored in Kafka" in shown(ui.url + url("kafka/topic", name="orders", value="kafka"), 200, login)
        assert "123456789" in shown(ui.url + PAGES["settings"], 200, login)
        for name in ("records", "topics", "partitions", "groups", "brokers"):
            shown(ui.url + PAGES[name], 200, login)
        healthy = re.compile("1 of 1 members serving.*healthy", re.S)
        wait_until(lambda: bool(healthy.search(shown(ui.url, 200, login))), TIMEOUT_S, "health")


def test_the_console_of_a_secured_cluster_requires_its_token(tmp_path: Path) -> None:
    (security := tmp_path / "security.toml").write_text(
        f'[kafka]\npassword = "{SECRET}"\ntls = true\n[zookeeper]\npassword = "{SECRET}"\n'
        f'[consul]\npassword = "{SECRET}"\n'
    )
    options = ("--nodes", "1", "--services", "kafka,zookeeper,kv,consul", "--with-parent", "--console-port", "0")
    up = Up("--data-dir", str(tmp_path / "data"), "--security", str(security), *options)
    try:
        printed = console_of(up)
        base, login = printed.rpartition("/")[0], log_in(printed)
        wait_until(lambda: shown(base, 200, login).count(">healthy<") == 4, TIMEOUT_S, "all services accept the login")
        wait_until(lambda: "4 of 4 members serving" in shown(base, 200, login), TIMEOUT_S, "all members are shown")
        shown(base + url("consul/keys", key="shop/config"), 200, login)
    finally:
        up.end()
