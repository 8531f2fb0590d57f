"""Quorum SASL between Apache and Quorate members."""

from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.servers.integration.zookeeper.sasl_ensemble import java_login
from tests.support.ensembles import OURS, THEIRS, THEIRS_3_8, THEIRS_IN_SOAK, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.matrices import sliced
from tests.support.processes import wait_until
from tests.support.zookeeper_trees import assert_equal_trees
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.servers.zookeeper.protocol.constants import Op

MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule"
ENABLED, LEARNER, SERVER = "quorum.auth.enableSasl", "quorum.auth.learnerRequireSasl", "quorum.auth.serverRequireSasl"


def with_logins(kinds: Sequence[str], folder: Path, *switches: str) -> Ensemble:
    """Return an ensemble whose members share one user and password, with these settings set to true."""
    file = folder / "jaas.conf"
    file.write_text(
        f'QuorumServer {{ {MODULE} required user_member="secret"; }};\n'
        f'QuorumLearner {{ {MODULE} required username="member" password="secret"; }};\n'
    )
    ensemble = Ensemble(kinds, folder / "members", properties=java_login(file))
    for member in ensemble.members:
        if member.kind == OURS:
            member.config.write_text(f"{member.config.read_text()}java.security.auth.login.config={file}\n")
        switch(member, *switches)
    return ensemble


def switch(member: Member, *switches: str) -> None:
    lines = [line for line in member.config.read_text().splitlines() if not line.startswith("quorum.auth.")]
    member.config.write_text("\n".join([*lines, *[f"{key}=true" for key in switches], ""]))


def create(member: Member, path: str) -> None:
    with RawClient(member.host, member.client_port, timeout=TIMEOUT_S) as client:
        assert client.call(Op.CREATE, create_body(path, b"x"))[-1].err == 0


@pytest.mark.parametrize(
    "kinds",
    [[OURS, OURS, THEIRS_3_8], pytest.param([THEIRS, OURS, OURS], marks=pytest.mark.soak)],
    ids=["Apache leads", "Quorate leads"],
)
def test_members_authenticate_each_other(tmp_path: Path, kinds: list[str]) -> None:
    with with_logins(kinds, tmp_path, ENABLED, LEARNER, SERVER) as ensemble:
        # With equal histories the highest sid wins, if all members started in time.
        for member in ensemble.members:
            create(member, f"/by{member.sid}")
        leader = ensemble.leader()
        leader.kill()
        for member in ensemble.members:
            if member is not leader:
                member.wait_serving()
        assert ensemble.leader() is not leader
        leader.start()
        leader.wait_serving()
        create(leader, "/back")
        assert_equal_trees(ensemble)


@sliced(outsider=[OURS, THEIRS], password=["", "another"])
def test_member_without_password_is_rejected(tmp_path: Path, outsider: str, password: str) -> None:
    """The member is accepted neither as a follower nor, despite its highest sid, as a leader."""
    ensemble = with_logins([OURS, THEIRS, outsider], tmp_path, ENABLED, LEARNER, SERVER)
    first, second, third = ensemble.members
    if password:
        file = tmp_path / "jaas.conf"
        wrong = tmp_path / "wrong.conf"
        wrong.write_text(file.read_text().replace('password="secret"', f'password="{password}"'))
        third.config.write_text(third.config.read_text().replace(str(file), str(wrong)))
        third.process.command = [part.replace(str(file), str(wrong)) for part in third.process.command]
    else:
        switch(third)
    try:
        for member in ensemble.members:
            member.start()
        first.wait_serving()
        second.wait_serving()
        why = "wrong password for user" if password else "connected without a login"
        wait_until(lambda: why in first.process.output(), TIMEOUT_S, "the login is rejected")
        assert third.process.alive
        assert third.mode == ""
        create(first, "/without-it")
    finally:
        ensemble.close()


@pytest.mark.soak
@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_sasl_is_enabled_by_rolling_restart(tmp_path: Path, kind: str) -> None:
    """The members are restarted one at a time, as in Apache's guide, while the others keep serving."""
    with with_logins([OURS, OURS, kind], tmp_path) as ensemble:
        for step, switches in enumerate([(ENABLED,), (ENABLED, LEARNER), (ENABLED, LEARNER, SERVER)]):
            for member in ensemble.members:
                member.stop()
                switch(member, *switches)
                member.start()
                for each in ensemble.members:
                    each.wait_serving()
                create(member, f"/step{step}-{member.sid}")
        assert_equal_trees(ensemble)
