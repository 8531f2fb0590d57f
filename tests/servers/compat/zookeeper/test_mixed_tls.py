"""Quorum TLS (sslQuorum) between Apache and Quorate members."""

import shutil
from pathlib import Path

import pytest
import trustme
from tests.support.ensembles import OURS, THEIRS, THEIRS_3_8, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.key_stores import PASSWORD, Holder, trust_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.servers.zookeeper.protocol.constants import Op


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


@pytest.mark.parametrize(
    "kinds",
    [pytest.param([OURS, THEIRS], marks=pytest.mark.soak), [THEIRS_3_8, OURS]],
    ids=["Apache leads", "Quorate leads"],
)
def test_each_follows_the_other(tmp_path: Path, kinds: list[str]) -> None:
    with secured(kinds, tmp_path, trustme.CA()) as ensemble:
        # With equal histories the highest sid wins.
        follower, leader = ensemble.members
        assert (follower.mode, leader.mode) == ("follower", "leader")
        create(follower, "/a")
        follower.kill()
        follower.start()
        for member in ensemble.members:
            member.wait_serving()
        create(follower, "/b")
        assert_equal_trees(ensemble)


@pytest.mark.parametrize("first", THEIRS_IN_SOAK, ids=["Quorate dials with TLS", "Apache dials with TLS"])
def test_port_unification_allows_rolling_migration_to_tls(tmp_path: Path, first: str) -> None:
    """Midway through the migration, only one member dials with TLS, and both accept TLS and plain text."""
    with_tls, without = first, THEIRS if first == OURS else OURS
    ensemble = secured([with_tls, without], tmp_path, trustme.CA())
    for member, tls in zip(ensemble.members, ("true", "false"), strict=True):
        text = member.config.read_text().replace("sslQuorum=true", f"sslQuorum={tls}")
        member.config.write_text(f"{text}portUnification=true\n")
    with ensemble:
        create(ensemble.members[0], "/a")
        assert_equal_trees(ensemble)


def test_only_member_certificates_are_accepted(tmp_path: Path) -> None:
    authority = trustme.CA()
    ensemble = secured([OURS] * 3, tmp_path, authority)
    first, second, third = ensemble.members
    (tmp_path / "others").mkdir()
    keys = tmp_path / "others" / "member.p12"
    third.config.write_text(third.config.read_text().replace(str(tmp_path / "member.p12"), str(keys)))
    outsider = Holder(trustme.CA(), tmp_path / "others", "member")
    try:
        for member in (first, second, third):
            member.start()
        first.wait_serving()
        second.wait_serving()
        wait_until(
            lambda: "handshake: the certificate is not accepted" in first.process.output(),
            TIMEOUT_S,
            "the unknown CA is rejected",
        )
        # A certificate from the right CA, but for another host.
        outsider = Holder(authority, tmp_path / "others", "member", host="elsewhere.example")
        wait_until(
            lambda: "the certificate is for elsewhere.example, expected one of 127.0.0.1" in first.process.output(),
            TIMEOUT_S,
            "the wrong host name is rejected",
        )
        assert third.mode == ""
        shutil.copy(tmp_path / "member.p12", outsider.p12)
        third.wait_serving()
    finally:
        ensemble.close()
