"""Starts ``quorate up`` from the installed package, and uses every service once with its usual client.

It is a program without other test code, so that it runs wherever the package is installed. It prints each service that
worked. The exit status is not 0 if one did not.
"""

import asyncio
import os
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

import consul
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kazoo.client import KazooClient
from py_eureka_client import eureka_basic
from redis.sentinel import Sentinel

from quorate.clients.kv.sync import Client
from quorate.cluster.services.redis import find as find_redis

TIMEOUT_S = 120


def use_zookeeper(hosts: list[str]) -> None:
    client = KazooClient(",".join(hosts))
    client.start(TIMEOUT_S)
    try:
        assert client.get(client.create("/smoke-", b"1", sequence=True))[0] == b"1"
    finally:
        client.stop()


def use_kv(hosts: list[str]) -> None:
    with Client(",".join(hosts)) as client:
        client.put("smoke", b"1")
        item = client.get("smoke")
        assert item is not None
        assert item.value == b"1"


def use_consul(hosts: list[str]) -> None:
    host, port = hosts[0].split(":")
    client = consul.Consul(host, int(port))
    client.kv.put("smoke/key", "1")
    assert client.kv.get("smoke/key", consistency="consistent")[1]["Value"] == b"1"
    client.agent.service.register("web-1", port=80)
    for pattern, count in ((r"^\pL+-\d+$", 1), ("^db", 0)):
        selected = client.http.get(
            lambda response: response.body, "/v1/agent/services", [("filter", f"Service matches `{pattern}`")]
        )
        assert selected.count('"Service"') == count, selected


def use_eureka(hosts: list[str]) -> None:
    async def register() -> list[str]:
        url = f"http://{hosts[0]}/eureka"
        instance = eureka_basic.Instance(
            instanceId="shop-1", app="SHOP", ipAddr="127.0.0.1", hostName="localhost", status="UP"
        )
        await eureka_basic.register(url, instance)
        return [each.instanceId for each in (await eureka_basic.get_application(url, "SHOP")).instances]

    assert asyncio.run(register()) == ["shop-1"]


def use_sentinel(hosts: list[str]) -> None:
    master = Sentinel([(host.split(":")[0], int(host.split(":")[1])) for host in hosts]).master_for("mymaster")
    master.set("smoke", "1")
    assert master.get("smoke") == b"1"


def use_kafka(hosts: list[str]) -> None:
    producer = KafkaProducer(bootstrap_servers=hosts, acks="all", compression_type="gzip")
    sent = producer.send("smoke", b"1" * 1000).get(TIMEOUT_S)
    producer.close()
    consumer = KafkaConsumer(bootstrap_servers=hosts, consumer_timeout_ms=TIMEOUT_S * 1000)
    partition = TopicPartition("smoke", sent.partition)
    consumer.assign([partition])
    consumer.seek(partition, sent.offset)
    assert next(consumer).value == b"1" * 1000
    consumer.close()


USES = {use.__name__[4:]: use for use in (use_zookeeper, use_kv, use_consul, use_eureka, use_sentinel, use_kafka)}


def use_console(hosts: list[str]) -> None:
    """The templates and the static files must be in the package."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for path in ("", "kafka/topics", "static/console.css", "static/vendor/lucide/zap.svg"):
        opener.open(f"http://{hosts[0]}/ui/{path}", timeout=TIMEOUT_S).close()


def retry(use: Callable[[list[str]], None], hosts: list[str]) -> None:
    """A machine that stalls causes elections and timeouts, which each client reports with its own exceptions."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return use(hosts)
        except Exception:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def main() -> None:
    find_redis(os.devnull)  # Without Redis, `quorate up` would start the other services and never list it.
    # Any use of a deprecated feature by the servers is an error.
    environment = os.environ | {"PYTHONWARNINGS": "error::DeprecationWarning"}
    with tempfile.TemporaryDirectory() as data:
        command = [str(Path(sys.executable).with_name("quorate")), "up", "--with-parent", "--data-dir", data]
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = str(free.getsockname()[1])
        command += ["--console-port", port]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as up:
            assert up.stdout is not None
            try:
                waiting = dict(USES)
                for line in up.stdout:
                    name, _, hosts = line.strip().partition(" ")
                    if name in waiting:
                        retry(waiting.pop(name), hosts.split(","))
                        sys.stdout.write(f"{name}\n")
                    if not waiting:
                        break
                retry(use_console, [f"127.0.0.1:{port}"])
            finally:
                up.terminate()
        assert (up.returncode, waiting) == (0, {})


if __name__ == "__main__":
    main()
