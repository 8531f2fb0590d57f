"""Members are added and removed under write load, as zookeeper.md describes. Nothing may be lost."""

import stat
from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import (
    OBSERVER,
    SETTINGS,
    Change,
    DynamicEnsemble,
    Writer,
    assert_refused,
    read_config,
    server_line,
    server_lines,
    session,
    sids,
    writers,
)
from tests.servers.compat.zookeeper.mixed_ensemble import call, exists, start, write
from tests.support.ensembles import OURS, THEIRS, THEIRS_3_8, Member
from tests.support.processes import free_ports
from tests.support.zookeeper_trees import metrics

from quorate.servers.zookeeper.protocol.constants import Code, Op


def assert_nothing_lost(load: list[Writer]) -> None:
    for writer in load:
        writer.assert_nothing_lost()


def replace_one_by_one(ensemble: DynamicEnsemble, new: list[Member], load: list[Writer]) -> None:
    """Add a member and remove an old one, three times. The leader is the last to go."""
    leader = ensemble.leader()
    old = sorted(ensemble.running, key=lambda member: member is leader)
    for joining, leaving in zip(new, old, strict=True):
        ensemble.attach(joining)
        ensemble.change(leaving, Change(server_line(joining)))
        assert_nothing_lost(load)
        ensemble.change(joining, Change(leaving=sids(leaving)), disconnects=leaving is leader)
        leaving.stop()
        assert_nothing_lost(load)


def refuse_what_could_be_standalone(ensemble: DynamicEnsemble) -> None:
    """These codes depend on standaloneEnabled=true."""
    one, two, three = ensemble.running
    cases = {
        Change(members=""): Code.BAD_ARGUMENTS,
        Change(members=server_line(one)): Code.BAD_ARGUMENTS,
        Change(leaving=sids(two, three)): Code.BAD_ARGUMENTS,
        Change(members=f"{server_line(one)},{server_line(two, OBSERVER)}"): Code.MARSHALLING_ERROR,
        Change(leaving=sids(three)): Code.NO_AUTH,
    }
    assert_refused(ensemble, one, cases)


@pytest.mark.parametrize(
    ("apache", "back"),
    [
        (THEIRS, False),
        pytest.param(THEIRS, True, marks=pytest.mark.soak),
        pytest.param(THEIRS_3_8, True, marks=pytest.mark.soak),
    ],
)
@pytest.mark.timeout(900)
def test_three_apache_members_become_quorate_members_and_back(tmp_path: Path, apache: str, back: bool) -> None:
    kinds = dict(enumerate([apache] * 3 + [OURS] * 3 + [apache] * 3, 1))
    with closing(DynamicEnsemble(kinds, tmp_path)) as ensemble:
        ensemble.found(*ensemble.members[:3])
        ensemble.settle()
        with writers(ensemble) as load:
            refuse_what_could_be_standalone(ensemble)
            replace_one_by_one(ensemble, ensemble.members[3:6], load)
            refuse_what_could_be_standalone(ensemble)
            if back:
                replace_one_by_one(ensemble, ensemble.members[6:], load)
        for member in ensemble.running:
            assert metrics(member)["digest_mismatches_count"] == "0"


@pytest.mark.soak
def test_three_members_grow_to_five_and_shrink_back(tmp_path: Path) -> None:
    with closing(DynamicEnsemble(dict.fromkeys(range(1, 6), OURS), tmp_path)) as ensemble:
        modes = dict(zip(ensemble.members, (0o600, 0o640, 0o644, 0o664, 0o600), strict=True))
        for member, mode in modes.items():
            member.config.chmod(mode)
        first, added = ensemble.members[:3], ensemble.members[3:]
        ensemble.found(*first)
        with writers(ensemble) as load:
            ensemble.attach(*added)
            ensemble.settle()
            added[0].kill()  # Its dynamic file lacks its own line now.
            start(added[0])
            ensemble.change(first[0], Change(server_lines(*added)))

            leader = ensemble.leader()
            leaving = [leader, next(member for member in first if member is not leader)]
            for member in leaving:
                member.kill()
            assert_nothing_lost(load)  # This needs the votes of both new members.
            start(*leaving)

            leader = ensemble.leader()
            leader.quorum_port, leader.election_port = free_ports(2)
            ensemble.change(leader, Change(server_line(leader)), disconnects=True)
            assert_nothing_lost(load)

            ensemble.change(first[0], Change(leaving=sids(*added)), disconnects=True)
            for member in (*added, first[0]):
                member.kill()
            assert_nothing_lost(load)  # Two of five would be no quorum.
        for member, mode in modes.items():
            for path in (member.config, Path(f"{member.config}.bak")):
                assert stat.S_IMODE(path.stat().st_mode) == mode, path


def test_a_member_keeps_its_client_port_if_its_new_line_has_none(tmp_path: Path) -> None:
    with closing(DynamicEnsemble(dict.fromkeys((1, 2), OURS), tmp_path)) as ensemble:
        one, two = ensemble.members
        ensemble.found(one, two)
        ensemble.change(one, Change(members=f"{server_line(one)},{server_line(two).partition(';')[0]}"))
        two.stop()
        start(two)


def test_members_without_a_zoo_cfg_keep_a_change_in_their_data_directory(tmp_path: Path) -> None:
    """The variables of the official image configure the members, and still have the first list at the restart."""
    with closing(DynamicEnsemble(dict.fromkeys(range(1, 4), OURS), tmp_path)) as ensemble:
        one, two, three = ensemble.members
        extra = " ".join(f"{key}={value}" for key, value in SETTINGS.items())
        for member in ensemble.members:
            member.config.unlink()
            listed = ensemble.members if member is three else (one, two)
            member.process.command = [
                "env",
                f"ZOO_MY_ID={member.sid}",
                f"ZOO_DATA_DIR={member.folder}",
                f"ZOO_DATA_LOG_DIR={member.folder}",
                f"ZOO_SERVERS={server_lines(*listed).replace(',', ' ')}",
                "ZOO_ADMINSERVER_ENABLED=false",
                f"ZOO_CFG_EXTRA={extra}",
                *member.process.command[:-1],
            ]
        start(one, two)
        start(three)
        write(one, "/before", 1)
        (two.client_port,) = free_ports(1)
        with session(one, super_user=True) as client:
            call(client, Op.RECONFIG, Change(server_lines(two, three)).body)
        two.wait_serving()
        changed = read_config(two)
        stored = two.folder / "quorate.dynamic"
        write(two, "/after", 1)
        assert read_config(three) == changed
        for member in ensemble.members:
            member.kill()

        start(two, three)  # The first list of member 2 would need member 1.
        assert read_config(two) == changed
        assert sorted(stored.read_text().splitlines()) == sorted(changed.text.splitlines())
        assert "server.1=" in (two.folder / "quorate.given").read_text()
        assert exists(three, "/before")
        assert exists(three, "/after")
        assert "cannot be rewritten" in two.process.output()
