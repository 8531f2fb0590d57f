"""The decisions about the kept data of a compose file. No server starts."""

import json
import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from tests.support.random_operator.compose_stacks import STACKS

from quorate.cluster.compose import addresses, composition
from quorate.cluster.compose.composition import Composition
from quorate.cluster.description import ClusterDescription, Site
from quorate.cluster.member import MemberSpec
from quorate.errors import UsageError

pytestmark = pytest.mark.slow
THREE = {"a": 1, "b": 2, "c": 3}


@pytest.fixture(autouse=True)
def unreserved_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process can reserve a folder's addresses only once, and these tests open none of them."""
    monkeypatch.setattr(addresses, "allocate_addresses", lambda count, *_: [f"127.1.0.{n + 2}" for n in range(count)])
    monkeypatch.setattr(composition, "unavailable_reason", lambda *_: None)


def produce(folder: Path, services: dict[str, Any], *skipped: str) -> dict[str, MemberSpec]:
    (folder / "compose.yml").write_text(json.dumps({"services": services}))
    producer = Composition([folder / "compose.yml"], skipped=skipped)
    site = Site(ClusterDescription([producer], str(folder / "data")))
    try:
        site.data.install(members := producer.members(site))
    finally:
        os.close(site.data.lock)
    return {member.container: member for member in members}


def files(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.glob("data/*/@*/*") if path.is_file()}


@pytest.mark.parametrize("stack", ["kafka", "kraft", "zookeeper", "consul"])
@pytest.mark.parametrize(("before", "after"), [({"a": 1}, THREE), (THREE, {"a": 1})])
def test_other_voters_are_refused(stack: str, before: dict[str, int], after: dict[str, int], tmp_path: Path) -> None:
    produce(tmp_path, STACKS[stack].services(before))
    kept = files(tmp_path)
    with pytest.raises(UsageError, match=r"@a has the data of .* but would start as") as refusal:
        produce(tmp_path, STACKS[stack].services(after))
    assert files(tmp_path) == kept
    for folder in str(refusal.value).partition("deleting ")[2].partition(". ")[0].split(", "):
        shutil.rmtree(folder)
    produce(tmp_path, STACKS[stack].services(after))


@pytest.mark.parametrize("stack", ["kafka", "kraft", "zookeeper"])
def test_exchanged_ids_are_refused(stack: str, tmp_path: Path) -> None:
    produce(tmp_path, STACKS[stack].services(THREE))
    with pytest.raises(UsageError, match="@a has the data of"):
        produce(tmp_path, STACKS[stack].services(THREE | {"a": 2, "b": 1}))


@pytest.mark.parametrize("stack", ["kraft", "zookeeper", "consul", "redis"])
def test_one_server_may_be_skipped(stack: str, tmp_path: Path) -> None:
    for skipped in ([], ["c"], []):
        assert ("c" in produce(tmp_path, STACKS[stack].services(THREE), *skipped)) != bool(skipped)


def test_a_broker_without_a_vote_may_be_added_but_not_dropped(tmp_path: Path) -> None:
    services = STACKS["kraft"].services({"a": 1})
    own = {"KAFKA_NODE_ID": 2, "KAFKA_PROCESS_ROLES": "broker"}
    own |= dict.fromkeys(("KAFKA_LISTENERS", "KAFKA_ADVERTISED_LISTENERS"), "PLAINTEXT://b:9092")
    grown = services | {"b": services["a"] | {"environment": services["a"]["environment"] | own}}
    produce(tmp_path, services)
    members = produce(tmp_path, grown)
    assert not members["b"].prepare()
    with pytest.raises(UsageError, match="@b may have the only replica"):
        produce(tmp_path, services)
    shutil.rmtree(members["a"].folder)
    with pytest.raises(UsageError, match=r"most voters of kafka have lost their data; restore \S+@a,"):
        produce(tmp_path, grown)


def test_a_renamed_container_keeps_its_address(tmp_path: Path) -> None:
    old = produce(tmp_path, STACKS["consul"].services(THREE))["b"]
    renamed = STACKS["consul"].services({"a": 1, "new": 2, "c": 3})
    with pytest.raises(UsageError, match=r"rename \S+@b to \S+@new,"):
        produce(tmp_path, renamed)
    Path(old.folder).rename(tmp_path / "data/consul/@new")
    for _ in range(2):
        assert produce(tmp_path, renamed)["new"].address == old.address


def test_no_container_takes_the_name_localhost(tmp_path: Path) -> None:
    names = produce(tmp_path, {"a": {"image": "redis", "hostname": "LocalHost"}})["a"].names
    assert "a" in names
    assert "localhost" not in names


def test_an_empty_redis_server_never_leads_one_with_data(tmp_path: Path) -> None:
    services = STACKS["redis"].services({"a": 1, "b": 2})
    members = produce(tmp_path, services, "sentinel")
    Path(members["b"].folder, "appendonly.aof").write_text("*1\r\n")
    assert "it has lost its data" in members["a"].prepare()
    with pytest.raises(UsageError, match="it would erase the data of b"):
        produce(tmp_path, services, "sentinel")
    for _ in range(2):
        produce(tmp_path, services)
        assert ["replicaof" in Path(members[name].folder, "redis.conf").read_text() for name in "ab"] == [True, False]


@pytest.mark.parametrize(("before", "file", "after"), [("no", "dump.rdb", "yes"), ("yes", "appendonly.aof", "no")])
def test_redis_does_not_start_empty_beside_its_data(before: str, file: str, after: str, tmp_path: Path) -> None:
    old, new = ({"a": {"image": "redis", "command": f"redis-server --appendonly {each}"}} for each in (before, after))
    Path(produce(tmp_path, old)["a"].folder, file).write_text("data")
    with pytest.raises(UsageError, match=f"would start empty.*@a was written with `appendonly {before}`"):
        produce(tmp_path, new)
    produce(tmp_path, old)
