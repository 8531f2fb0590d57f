"""Members of Apache's and of ours that call each other by TLS only (sslQuorum)."""

import shutil
from pathlib import Path

import pytest
import trustme
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.processes import wait_until
from tests.support.stores import PASSWORD, Holder, trust_store
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.zookeeper.protocol.constants import Op

PATIENCE = 60.0


def secured(kinds: list[str], folder: Path, authority: trustme.CA) -> Ensemble:
    """All members share ``folder/member.p12``."""
    settings = {
        "sslQuorum": "true",
        "ssl.quorum.keyStore.location": str(Holder(authority, folder, "member").p12),
        "ssl.quorum.keyStore.password": PASSWORD,
        "ssl.quorum.trustStore.location": str(trust_store(authority, folder / "trust.jks", "JKS")),
        "ssl.quorum.trustStore.password": PASSWORD,
    }
    return Ensemble(kinds, folder / "members", settings)


def create(member: Member, path: str) -> None:
    with RawClient(member.host, member.client_port) as client:
        assert client.call(Op.CREATE, create_body(path, b"x" * 500_000))[-1].err == 0


@pytest.mark.parametrize("kinds", [[OURS, THEIRS], [THEIRS, OURS]], ids=["Apache's leads", "ours leads"])
def test_each_follows_the_other(tmp_path: Path, kinds: list[str]) -> None:
    with secured(kinds, tmp_path, trustme.CA()) as ensemble:
        # among equals the greatest number wins
        follower, leader = ensemble.members
        assert (follower.mode, leader.mode) == ("follower", "leader")
        create(follower, "/a")
        follower.kill()
        follower.start()
        for member in ensemble.members:
            member.wait_serving()
        create(follower, "/b")
        assert_equal_trees(ensemble)


@pytest.mark.parametrize("first", [OURS, THEIRS], ids=["ours calls by TLS", "Apache's calls by TLS"])
def test_a_running_ensemble_can_be_switched_over(tmp_path: Path, first: str) -> None:
    """Half-way: one member calls by TLS already, the other one does not yet, and both take either."""
    with_tls, without = first, THEIRS if first == OURS else OURS
    ensemble = secured([with_tls, without], tmp_path, trustme.CA())
    for member, tls in zip(ensemble.members, ("true", "false"), strict=True):
        text = member.config.read_text().replace("sslQuorum=true", f"sslQuorum={tls}")
        member.config.write_text(f"{text}portUnification=true\n")
    with ensemble:
        create(ensemble.members[0], "/a")
        assert_equal_trees(ensemble)


def test_only_certificates_of_members_are_let_in(tmp_path: Path) -> None:
    authority = trustme.CA()
    ensemble = secured([OURS] * 3, tmp_path, authority)
    first, second, third = ensemble.members
    (tmp_path / "others").mkdir()
    keys = tmp_path / "others" / "member.p12"
    third.config.write_text(third.config.read_text().replace(str(tmp_path / "member.p12"), str(keys)))
    stranger = Holder(trustme.CA(), tmp_path / "others", "member")
    try:
        for member in (first, second, third):
            member.start()
        first.wait_serving()
        second.wait_serving()
        wait_until(
            lambda: "handshake: the certificate is not accepted" in first.process.output(), PATIENCE, "a refusal"
        )
        # of the right authority, but another host's
        stranger = Holder(authority, tmp_path / "others", "member", host="elsewhere.example")
        wait_until(
            lambda: "the certificate is for elsewhere.example, expected one of 127.0.0.1" in first.process.output(),
            PATIENCE,
            "another refusal",
        )
        assert third.mode == ""
        shutil.copy(tmp_path / "member.p12", stranger.p12)
        third.wait_serving()
    finally:
        ensemble.close()
