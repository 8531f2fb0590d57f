"""Lets an earlier commit write a data folder of every service, and packs it for the upgrade tests.

Usage: python scripts/store_data_folder.py COMMIT ARCHIVE.tar.xz
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
from io import BytesIO
from pathlib import Path

import requests
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl
from redis import Sentinel

_TIMEOUT_S = 60
_OPTIONS = (
    "--nodes=3",
    "--no-console",
    "--set=kafka.offsets.topic.num.partitions=1",
    "--set=kafka.transaction.state.log.num.partitions=1",
    "--set=kafka.log.index.size.max.bytes=4096",
    "--set=zookeeper.preAllocSize=64",
    "--set=zookeeper.snapCount=10",
    "--set=kv.snapshot_mib=1",
    "--set=kv.journal_segment_mib=1",
    "--set=redis.aof-use-rdb-preamble=no",  # Redis and Valkey cannot read each other's newer RDB files.
)
_OMITTED = {".quorate.seal", ".quorate.lock", ".quorate.control", "up.log", "log", "program", "quorate-reserve"}
_NEUTRAL_FOLDER = b"/srv/quorate"


def _kafka(addresses: list[str]) -> None:
    servers = {"bootstrap.servers": ",".join(addresses)}
    admin = AdminClient(servers)
    admin.create_topics([NewTopic("orders", 2, 3, config={"retention.ms": "-1"})])["orders"].result()
    producer = Producer({**servers, "transactional.id": "shop"})
    producer.init_transactions(_TIMEOUT_S)
    for value in ("first", "aborted", "second"):
        producer.begin_transaction()
        for partition in (0, 1):
            producer.produce("orders", value, f"key-{partition}", partition, headers={"kind": "order"})
        producer.flush()
        (producer.abort_transaction if value == "aborted" else producer.commit_transaction)(_TIMEOUT_S)
    consumer = Consumer({**servers, "group.id": "billing"})
    consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    consumer.close()


def _zookeeper(addresses: list[str]) -> None:
    client = KazooClient(",".join(addresses))
    client.start(_TIMEOUT_S)
    client.create("/app/mode", b"old", makepath=True)
    client.set("/app/mode", b"new")
    client.create("/secret", b"hidden", [make_digest_acl("alice", "hers", all=True)])
    for number in range(20):
        client.create("/queue/item-", b"%d" % number, sequence=True, makepath=True)
    client.delete("/queue/item-0000000000")
    client.stop()


def _kv(addresses: list[str], quorate: list[str]) -> None:
    def run(*words: str, value: bytes = b"") -> None:
        subprocess.run([*quorate, "kv", *words, f"--address={','.join(addresses)}"], input=value, check=True)

    run("set", "app/mode", "old")
    for name in "abc":  # These values cause a snapshot.
        run("set", f"large/{name}", "-", value=name.encode() * 500_000)
    run("set", "app/mode", "new")
    run("delete", "large/a")


def _consul(addresses: list[str]) -> None:
    def put(path: str, body: str) -> None:
        requests.put(f"http://{addresses[0]}/v1/{path}", body, timeout=_TIMEOUT_S).raise_for_status()

    put("kv/app/mode?flags=7", "new")
    put("agent/service/register", json.dumps({"Name": "web", "Port": 8080, "Tags": ["blue"]}))
    put("catalog/register", json.dumps({"Node": "db", "Address": "192.0.2.1", "Service": {"Service": "sql"}}))


def _redis(addresses: list[str]) -> None:
    sentinels = Sentinel([(host, int(port)) for host, port in (each.split(":") for each in addresses)])
    with sentinels.master_for("mymaster") as master:
        master.pipeline(False).set("mode", "new").rpush("queue", "a", "b").wait(2, _TIMEOUT_S * 1000).execute()


def _pack(folder: Path, archive: str) -> None:
    with tarfile.open(archive, "w:xz") as packed:
        for path in sorted(folder.rglob("*")):
            name = path.relative_to(folder)
            if _OMITTED.intersection(name.parts) or path.is_socket():
                continue
            entry, content = tarfile.TarInfo(str(name)), b""
            if path.is_dir():
                entry.type, entry.mode = tarfile.DIRTYPE, 0o700
            else:
                content = path.read_bytes()
                # Only configuration files, which each start writes again, may name the folder.
                if path.suffix in (".cfg", ".conf", ".json", ".properties", ".toml"):
                    content = content.replace(bytes(folder), _NEUTRAL_FOLDER)
                assert bytes(folder.parent) not in content, path
                entry.size, entry.mode = len(content), 0o600
            packed.addfile(entry, BytesIO(content))


def main(commit: str, archive: str) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        source, folder = Path(temporary, "src"), Path(temporary, "data")
        tree = subprocess.run(["git", "archive", commit, "src"], capture_output=True, check=True).stdout
        subprocess.run(["tar", "-x", "-C", temporary], input=tree, check=True)
        os.environ["PYTHONPATH"] = str(source)
        imported = subprocess.check_output([sys.executable, "-c", "import quorate; print(quorate.__file__)"], text=True)
        assert imported.startswith(str(source)), imported
        quorate = [sys.executable, "-m", "quorate"]
        started = subprocess.check_output([*quorate, "up", "--detach", "--json", f"--data-dir={folder}", *_OPTIONS])
        try:
            endpoints = json.loads(started)["endpoints"]
            _consul(endpoints["consul"])
            _kafka(endpoints["kafka"])
            _zookeeper(endpoints["zookeeper"])
            _kv(endpoints["kv"], quorate)
            _redis(endpoints["sentinel"])
        finally:
            subprocess.run([*quorate, "down", f"--data-dir={folder}"], check=True)
        _pack(folder, archive)


if __name__ == "__main__":
    main(*sys.argv[1:])
