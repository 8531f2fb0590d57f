"""The data folders of earlier commits open with all their content, and files of a later format are refused."""

import json
import re
import subprocess
import sys
import tarfile
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from zlib import crc32

import pytest
import requests
from confluent_kafka import Consumer, TopicPartition
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from redis import Sentinel
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.up import Up

from quorate.clients.kv.sync import Client
from quorate.cluster.data_dir import reserved_ports
from quorate.cluster.services import SERVICES
from quorate.servers.kafka.protocol.checksum import crc32c

STORED = Path(__file__).with_name("stored")
CURRENT = "6c5caeb07"
Endpoints = dict[str, list[str]]


def unpack(commit: str, folder: Path) -> None:
    with tarfile.open(STORED / f"{commit}.tar.xz") as archive:
        for entry in archive:
            path = folder / entry.name
            if (content := archive.extractfile(entry)) is None:
                path.mkdir(entry.mode, parents=True)
            else:
                path.touch(entry.mode)
                path.write_bytes(content.read())


def quorate(*words: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "quorate", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


@pytest.fixture(scope="module", params=[CURRENT, pytest.param("0f3bc162", marks=pytest.mark.slow)])
def endpoints(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoints]:
    folder = tmp_path_factory.mktemp("stored")
    unpack(request.param, folder)
    options = (f"--data-dir={folder}", "--with-parent", f"--port-base={next(reserved_ports())}")
    refused = quorate("up", *options)
    assert (refused.returncode, "--adopt" in refused.stderr) == (2, True), refused.stderr
    up = Up(*options, "--adopt", lines=7)
    try:
        yield up.services()
    finally:
        status, _, errors = up.end()
    assert status == 0, errors
    assert [log for log in folder.glob("*/*/log") if "damaged" in log.read_text()] == []


def test_kafka_has_its_committed_records_and_offsets(endpoints: Endpoints) -> None:
    settings = {"bootstrap.servers": ",".join(endpoints["kafka"]), "group.id": "billing", "enable.auto.commit": False}
    with closing(Consumer(settings)) as consumer:
        assert consumer.committed([TopicPartition("orders", 0)], TIMEOUT_S)[0].offset == 1
        consumer.assign([TopicPartition("orders", partition, 0) for partition in (0, 1)])
        records = consumer.consume(4, TIMEOUT_S)
    assert sorted((each.partition(), each.offset(), each.key(), each.value(), each.headers()) for each in records) == [
        (partition, offset, b"key-%d" % partition, value, [("kind", b"order")])
        for partition in (0, 1)
        for offset, value in ((0, b"first"), (4, b"second"))
    ]


def test_zookeeper_has_its_znodes_versions_and_acls(endpoints: Endpoints) -> None:
    with closing(KazooClient(",".join(endpoints["zookeeper"]))) as client:
        client.start(TIMEOUT_S)
        try:
            value, stat = client.get("/app/mode")
            assert (value, stat.version) == (b"new", 1)
            items = [client.get(f"/queue/{name}")[0] for name in sorted(client.get_children("/queue"))]
            assert items == [b"%d" % number for number in range(1, 20)]
            assert client.create("/queue/item-", sequence=True) == "/queue/item-0000000020"
            with pytest.raises(NoAuthError):
                client.get("/secret")
            client.add_auth("digest", "alice:hers")
            assert client.get("/secret")[0] == b"hidden"
        finally:
            client.stop()


def test_the_store_has_its_keys_and_their_history(endpoints: Endpoints) -> None:
    with Client(",".join(endpoints["kv"])) as store:
        assert [(item.key, item.value, item.version, item.modified) for item in store.list("")] == [
            ("app/mode", b"new", 2, 5),
            ("large/b", b"b" * 500_000, 1, 3),
            ("large/c", b"c" * 500_000, 1, 4),
        ]
        assert [item.value for item in store.list("app/", revision=1)] == [b"old"]
        assert store.put("app/mode", b"newer", revision=5) == 3


def test_consul_has_its_keys_and_services(endpoints: Endpoints) -> None:
    def get(path: str) -> requests.Response:
        return requests.get(f"http://{endpoints['consul'][0]}/v1/{path}", timeout=TIMEOUT_S)

    wait_until(lambda: get("kv/app/mode").ok, TIMEOUT_S, "the servers have a leader")
    assert [(key["Value"], key["Flags"]) for key in get("kv/app/mode").json()] == [("bmV3", 7)]
    assert [(each["Node"], each["Address"]) for each in get("catalog/service/sql").json()] == [("db", "192.0.2.1")]
    web = get("agent/services").json()["web"]
    assert (web["Port"], web["Tags"]) == (8080, ["blue"])


def test_the_sentinels_lead_to_the_data_of_redis(endpoints: Endpoints) -> None:
    addresses = [(host, int(port)) for host, port in (each.split(":") for each in endpoints["sentinel"])]
    with Sentinel(addresses).master_for("mymaster") as master:
        assert (master.get("mode"), master.lrange("queue", 0, -1)) == (b"new", [b"a", b"b"])


# ---- Files of a later format


def with_first_line(content: bytes) -> bytes:
    return b"quorate-format 9\n" + content


def with_key(key: str) -> Callable[[bytes], bytes]:
    return lambda content: json.dumps(json.loads(content) | {key: 9}).encode()


def with_header(content: bytes) -> bytes:
    return content[:8] + (9).to_bytes(4) + content[12:]


def newer_superblock(content: bytes) -> bytes:
    body = with_header(content)[:-4]
    return body + crc32(body).to_bytes(4)


def newer_identity(content: bytes) -> bytes:
    body = with_key("version")(content.splitlines()[0])
    return b"%b\n%08x\n" % (body, crc32(body))


def newer_manifest(content: bytes) -> bytes:
    body = with_key("version")(content.splitlines()[1]) + b"\n"
    return b"%08x\n%b" % (crc32c(body), body)


def newer_agreement(content: bytes) -> bytes:
    return content + b"sentinel agreement mymaster %b\n" % b64encode(b"\x09" + crc32(b"\x09").to_bytes(4))


NEWER = {
    "zookeeper/1/quorate.superblock": newer_superblock,
    "zookeeper/1/version-2/quorate.terms": with_first_line,
    "zookeeper/1/version-2/quorate.members": with_first_line,
    "zookeeper/1/version-2/quorate.pair": with_first_line,
    "kv/1/data/quorate.superblock": newer_superblock,
    "kv/1/data/quorate.identity": newer_identity,
    "kv/1/data/journal/00000002": with_header,
    "kv/1/data/snapshots/snapshot-000000000000000d": with_header,
    "kafka/1/data/orders-1/quorate-manifest.deleted": newer_manifest,
    "kafka/1/data/quorate-metadata-position": with_first_line,
    "kafka/1/data/quorate-topic-ids": with_first_line,
    "kafka/1/data/__cluster_metadata-0/quorate-copy": with_first_line,
    "kafka/1/data/__cluster_metadata-0/quorate/quorate.superblock": newer_superblock,
    "consul/1/data/agent/journal": with_first_line,
    "consul/1/data/server/state.json": with_key("format"),
    "consul/1/data/server/886f0f141f0647f9/store/quorate.superblock": newer_superblock,
    "consul/1/data/server/886f0f141f0647f9/store/journal/00000001": with_header,
    "sentinel/1/state.conf": newer_agreement,
    "quorate.json": with_key("layout"),
    "settings.json": with_key("version"),
    "kafka/2/seat.json": with_key("version"),
}
FAST = ("kv/1/data/quorate.superblock", "kafka/1/data/orders-1/quorate-manifest.deleted")


def hashes(folder: Path) -> dict[Path, bytes]:
    """Return the hash of each file, except for locks and the seal."""
    files = [path for path in folder.rglob("*") if path.is_file() and path.suffix != ".lock"]
    return {path: sha256(path.read_bytes()).digest() for path in files if ".quorate.seal" not in path.parts}


def relocate(folder: Path) -> None:
    """Give the members' configuration files this folder and free ports."""
    marker = json.loads((folder / "quorate.json").read_text())
    old = sorted(port for members in marker["ports"].values() for member in members for port in member.values())
    new = dict(zip(map(str, old), map(str, reserved_ports()), strict=False))
    for name, service in SERVICES.items():
        for path in folder.glob(f"{name}/1/{service.file}"):
            text = path.read_text()
            if name != "kv":  # A member of the store refuses other addresses, and it opens its files before its ports.
                text = re.sub(r"\b\d{5}\b", lambda port: new.get(port[0], port[0]), text)
            path.write_text(text.replace("/srv/quorate", str(folder)))


@pytest.mark.parametrize("name", [pytest.param(name, marks=() if name in FAST else pytest.mark.slow) for name in NEWER])
def test_a_newer_format_is_refused_by_name_and_nothing_is_changed(name: str, tmp_path: Path) -> None:
    unpack(CURRENT, tmp_path)
    relocate(tmp_path)
    path = tmp_path / name
    path.write_bytes(NEWER[name](path.read_bytes() if path.exists() else b""))
    before = hashes(tmp_path)
    if path.name in ("quorate.json", "settings.json", "seat.json"):
        done = quorate("up", "--data-dir", tmp_path, "--adopt", "--with-parent")
    else:
        service = SERVICES[name.partition("/")[0]]
        done = quorate(*service.command[1:], tmp_path / service.name / "1" / service.file)
    output = done.stdout + done.stderr
    assert done.returncode != 0, output
    assert f"{'`sentinel agreement`' if path.name == 'state.conf' else path} has format version 9" in output
    assert "damaged" not in output
    assert {file for file, _ in hashes(tmp_path).items() ^ before.items()} == set()
