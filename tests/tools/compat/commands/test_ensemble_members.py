"""``quorate member --zookeeper`` lists and changes an ensemble of Quorate's servers, or of Apache's."""

from base64 import b64encode
from contextlib import closing
from hashlib import sha1
from pathlib import Path

import pytest
from tests.support.commands import Commands
from tests.support.ensembles import OURS, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.testing import Cluster, ZooKeeper

DIGEST = "super:" + b64encode(sha1(b"super:secret").digest()).decode()
SUPER = ("--user", "super")


@pytest.fixture(autouse=True)
def password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_PASSWORD", "secret")


def addresses(member: Member) -> tuple[str, ...]:
    peer = f"{member.host}:{member.quorum_port}:{member.election_port}"
    return str(member.sid), "--peer", peer, "--client", member.address


def types(rows: list[dict[str, object]]) -> dict[object, object]:
    return {row["id"]: row["type"] for row in rows}


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_members_are_added_replaced_and_removed(tmp_path: Path, kind: str) -> None:
    settings = {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": DIGEST}
    with closing(Ensemble([kind, kind, OURS, OURS], tmp_path, settings)) as ensemble:
        one, two, three, four = ensemble.members
        for member in ensemble.members:
            absent = tuple(f"server.{sid}=" for sid in (3, 4) if sid != member.sid)
            lines = member.config.read_text().splitlines(keepends=True)
            member.config.write_text("".join(line for line in lines if not line.startswith(absent)))
        for member in (one, two, three):
            member.start()
        for member in (one, two, three):
            member.wait_serving()
        quorate = Commands("--zookeeper", "--address", f"{one.address},{three.address}", "--timeout", "120")

        assert types(quorate.json("member", "list")) == {1: "participant", 2: "participant"}
        assert "requires the super user" in quorate.error("member", "add", *addresses(three))
        assert "member 4 must be running" in quorate.error("member", "add", *addresses(four), *SUPER)
        assert "is not member 4" in quorate.error("member", "add", *addresses(four)[:-1], one.address, *SUPER)
        assert "is invalid" in quorate.error("member", "remove", "2", *SUPER)
        for _ in range(2):
            assert list(types(quorate.json("member", "add", *addresses(three), *SUPER))) == [1, 2, 3]
        assert quorate.json("member", "list")[2]["role"] == "follower"

        four.start()
        four.wait_serving()
        leader = one if one.mode == "leader" else two
        rows = quorate.json("member", "replace", str(leader.sid), *addresses(four), *SUPER)
        assert list(types(rows)) == [3 - leader.sid, 3, 4]
        assert {row["role"] for row in rows[1:]} <= {"follower", "leader"}
        for member in ensemble.members:
            member.wait_serving()
        assert types(quorate.json("member", "add", *addresses(leader), "--observer", *SUPER))[leader.sid] == "observer"
        wait_until(lambda: leader.mode == "observer", TIMEOUT_S, "the old leader observes")
        leader.kill()
        assert "must be running" in quorate.error("member", "add", *addresses(leader), *SUPER)
        assert list(types(quorate.json("member", "remove", str(leader.sid), *SUPER))) == [3 - leader.sid, 3, 4]


def test_a_change_of_a_local_cluster_outlasts_its_restart(tmp_path: Path) -> None:
    settings = {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": DIGEST}
    quorate = Commands("--zookeeper", "--data-dir", str(tmp_path), "--timeout", "120")
    with Cluster(zookeeper=ZooKeeper(3, config=settings), data_dir=tmp_path):
        assert list(types(quorate.json("member", "remove", "1", *SUPER))) == [2, 3]
    with Cluster(zookeeper=ZooKeeper(3, config=settings), data_dir=tmp_path):
        assert list(types(quorate.json("member", "list"))) == [2, 3]


def test_options_of_the_other_service_are_refused() -> None:
    quorate = Commands()
    assert "only with --zookeeper" in quorate.error("member", "list", "--address", "localhost:2181", status=2)
    assert "only without --zookeeper" in quorate.error("member", "list", "--zookeeper", "--file", "a.toml", status=2)
    assert "cannot transfer" in quorate.error("member", "lead", "1", "--zookeeper", status=2)
    words = ("member", "add", "4", "--zookeeper", "--peer", "zk4:2888", "--client", "2181")
    assert "HOST:QUORUM_PORT:ELECTION_PORT" in quorate.error(*words, status=2)
