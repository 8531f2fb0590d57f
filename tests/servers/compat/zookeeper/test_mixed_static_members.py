"""Quorate members without reconfigEnabled stop at a reconfig by an Apache leader, and never split the ensemble.

See ``zookeeper.server.membership``.
"""

import re
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import (
    Change,
    absent_server,
    has_logged,
    read_config,
    server_line,
    set_members,
)
from tests.servers.compat.zookeeper.mixed_ensemble import SETTINGS, exists, new_output, start, write
from tests.support.ensembles import OURS, THEIRS, Ensemble, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.zookeeper_wire import RawClient

from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE, Op

RECONFIG = {**SETTINGS, "reconfigEnabled": "true", "skipACL": "yes", "preAllocSize": "64"}


def configure(ensemble: Ensemble, observers: tuple[int, ...] = ()) -> list[str]:
    """Give every member the server list with client ports, which a reconfig requires. Only Apache's may make one."""
    lines = [server_line(one, "observer" if one.sid in observers else "participant") for one in ensemble.members]
    for member in ensemble.members:
        set_members(member, lines)
        if member.kind == OURS:
            set_reconfig(member, enabled=False)
    return lines


def set_reconfig(member: Member, enabled: bool) -> None:
    setting = f"reconfigEnabled={str(enabled).lower()}"
    member.config.write_text(re.sub("reconfigEnabled=.*", setting, member.config.read_text()))


def assert_stops(member: Member, status: int, *phrases: str) -> None:
    wait_until(lambda: not member.process.alive, TIMEOUT_S, f"member {member.sid} stops")
    output = member.process.output()
    error = [line for line in output.splitlines() if "this member stops" in line][-1]
    assert all(phrase in error for phrase in phrases), error
    assert member.stop() == status
    assert "Traceback" not in output


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[Ensemble]:
    """Five Quorate members that are not started."""
    with closing(Ensemble([OURS] * 5, tmp_path, SETTINGS)) as ensemble:
        yield ensemble


def test_reconfig_that_needs_quorate_ack_does_not_commit(tmp_path: Path) -> None:
    with closing(Ensemble([OURS, OURS, THEIRS], tmp_path, {**RECONFIG, "initLimit": "16"})) as ensemble:
        one, two, apache = ensemble.members
        lines = configure(ensemble)
        start(apache, one)
        start(two)
        assert apache.mode == "leader"
        write(one, "/before", 2)
        ensemble.wait_converged()
        with RawClient(apache.host, apache.client_port) as client:
            client.send(Op.RECONFIG, Change(joining=f"{absent_server(4)},{absent_server(5)}").body)
            for member in (one, two):
                assert_stops(member, 1, "leader 3 has a reconfig", "voters 1, 2, 3, 4, 5", "has voters 1, 2, 3 (")
        wait_until(lambda: not apache.mode, TIMEOUT_S, "the leader loses its quorum")
        # The Apache member has the longest log, so it is elected and proposes the reconfig again.
        before = one.process.output()
        one.start()
        wait_until(lambda: "FOLLOWING" in new_output(one, before), TIMEOUT_S, "member 1 votes for the Apache member")
        two.start()
        for member in (one, two):
            assert_stops(member, 1, "leader 3", "voters 1, 2, 3, 4, 5")
            assert not has_logged(member, CONFIG_NODE.encode())

        # The documented recovery.
        for member in (one, two):
            set_reconfig(member, enabled=True)
        start(one, two)
        apache.wait_serving()
        write(two, "/after", 2)
        assert len(read_config(one).lines) == len(lines) + 2
        assert all(exists(member, "/before") and exists(member, "/after") for member in ensemble.members)


def test_committed_reconfig_stops_quorate_members_until_reconfigured(tmp_path: Path) -> None:
    """Voters 2 and 3 run Apache. Voter 1, which is down during the change, and observer 4 run Quorate."""
    with closing(Ensemble([OURS, THEIRS, THEIRS, OURS], tmp_path, RECONFIG, observers=(4,))) as ensemble:
        voter, two, three, observer = ensemble.members
        old = configure(ensemble, observers=(4,))
        start(two, three)
        start(voter, observer)
        write(voter, "/before", 2)
        voter.stop()
        with RawClient(three.host, three.client_port) as client:
            assert client.call(Op.RECONFIG, Change(joining=server_line(observer)).body)[-1].err != 0, "no quorum"
            assert client.call(Op.RECONFIG, Change(leaving="1").body)[-1].err == 0
        assert_stops(observer, 1, "a reconfig", "voters 2, 3 (")  # by INFORMANDACTIVATE, unless a vote arrives first
        for member in (voter, observer):
            member.start()
            assert_stops(member, 1, "has voters 2, 3 (", "after a reconfig")  # by a vote

        # The voters match the Quorate member's list again, but the DIFF contains two reconfigs.
        with RawClient(three.host, three.client_port) as client:
            assert client.call(Op.RECONFIG, Change(joining=absent_server(1)).body)[-1].err == 0
            assert client.call(Op.RECONFIG, Change(joining=server_line(voter)).body)[-1].err == 0
        voter.start()
        assert_stops(voter, 1, "has a reconfig at zxid")
        assert not has_logged(voter, CONFIG_NODE.encode())

        current = read_config(three).text.splitlines()
        for member in (voter, observer):
            set_members(member, current)
        start(voter, observer)
        write(observer, "/after", 2)
        assert exists(voter, "/after")

        # Quorate can take over an Apache member's data directory only with the version of the last reconfig.
        two.stop()
        ensemble.replace(two, OURS)
        set_reconfig(two, enabled=False)
        shutil.copy(two.config, tmp_path / "rewritten.cfg")
        set_members(two, old)
        two.start()
        assert_stops(two, 2, f"the data folder {two.folder} has a reconfig", current[-1])
        shutil.copy(tmp_path / "rewritten.cfg", two.config)
        start(two)
        assert exists(two, "/after")


def test_a_rolling_restart_adds_one_voter_at_a_time(ours: Ensemble) -> None:
    """Each member lists its own address as 0.0.0.0."""

    def restart(member: Member, count: int) -> None:
        member.stop()
        listed = ours.members[:count]
        set_members(member, [server_line(one, host="0.0.0.0" if one is member else "localhost") for one in listed])
        member.start()

    for member in ours.members[:3]:
        restart(member, 3)
    for count in (4, 5):
        restart(ours.members[count - 1], count)
        ours.members[0].wait_serving()
        # If the new voter becomes the leader, a member with the old list serves only after its own restart.
        for member in ours.members[: count - 1]:
            restart(member, count)
            member.wait_serving()
        write(ours.members[0], f"/with-{count}", 1)
    assert all(exists(member, "/with-4") and exists(member, "/with-5") for member in ours.members)


def test_a_member_does_not_follow_a_leader_whose_list_allows_a_separate_majority(ours: Ensemble) -> None:
    one, two, three, *_ = ours.members
    for member in (two, three):
        set_members(member, [server_line(listed) for listed in (one, two, three)])
    start(two, three)
    one.start()
    assert_stops(one, 1, "has voters 1, 2, 3 (", "has voters 1, 2, 3, 4, 5 (", "two leaders")
    write(two, "/still-serving", 1)


def test_apache_follower_with_later_reconfig_stops_quorate_leader(tmp_path: Path) -> None:
    with closing(Ensemble([THEIRS, OURS, OURS], tmp_path, RECONFIG)) as ensemble:
        apache, two, three = ensemble.members
        lines = configure(ensemble)
        start(two, three)
        leader = ensemble.leader()
        dynamic = tmp_path / "1.cfg.dynamic.100000005"
        dynamic.write_text("\n".join([*lines, absent_server(4), absent_server(5)]))
        set_members(apache, [f"dynamicConfigFile={dynamic}"])
        apache.start()
        assert_stops(leader, 1, "server 1 has voters 1, 2, 3, 4, 5 (version=100000005)")
