"""Members whose addresses are not available yet, or are spelled differently by a reconfig, in real processes."""

import socket
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import Change, DynamicEnsemble, server_line, set_members
from tests.servers.compat.zookeeper.mixed_ensemble import start, write
from tests.support.ensembles import OURS, THEIRS, THEIRS_IN_SOAK, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

pytestmark = pytest.mark.slow

FAST = {"tickTime": "500", "syncLimit": "120", "preAllocSize": "64"}


def occupied(port: int) -> socket.socket:
    return socket.create_server(("127.0.0.1", port))


def accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_member_exits_when_the_retries_of_its_election_port_are_used_up(tmp_path: Path, kind: str) -> None:
    with closing(Ensemble([kind] * 3, tmp_path, {**FAST, "electionPortBindRetry": "1"})) as ensemble:
        member = ensemble.member(1)
        with occupied(member.election_port):
            member.start()
            wait_until(lambda: not member.process.alive, TIMEOUT_S, "the member exits")
        assert member.stop() == (14 if kind == THEIRS else 75)
        assert "electionPortBindRetry" in member.process.output()


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_member_serves_without_its_election_quorum_and_admin_ports(tmp_path: Path, kind: str) -> None:
    """It has the highest id, so it dials the others."""
    with closing(Ensemble([OURS, OURS, kind], tmp_path, {**FAST, "electionPortBindRetry": "0"})) as ensemble:
        one, two, late = ensemble.members
        (admin,) = free_ports(1)
        with late.config.open("a") as file:
            file.write(f"admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={admin}\n")
        start(one, two)
        write(one, "/before", 1)
        with occupied(late.election_port), occupied(late.quorum_port), occupied(admin):
            start(late)
        for port in (late.election_port, *([late.quorum_port, admin] if kind == OURS else [])):
            wait_until(partial(accepts, port), TIMEOUT_S, f"port {port} is open")


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
def test_respelled_addresses_cause_no_election(tmp_path: Path, kind: str) -> None:
    with closing(DynamicEnsemble(dict.fromkeys((1, 2, 3), kind), tmp_path, {"syncLimit": "120"})) as ensemble:
        for member in ensemble.members:
            set_members(member, [server_line(listed) for listed in ensemble.members])
        ensemble.start()
        ensemble.settle()
        leader = ensemble.leader()
        epoch = ensemble.change(leader, Change(joining=server_line(leader))).version >> 32
        follower = next(member for member in ensemble.members if member is not leader)
        for host in ("localhost", "127.0.0.1"):
            lines = ",".join([server_line(member, host=host) for member in ensemble.members])
            assert ensemble.change(leader, Change(joining=lines)).version >> 32 == epoch
            follower.stop()
            start(follower)  # It finds the leader under the new spelling.
        assert ensemble.change(leader, Change(joining=lines)).version >> 32 == epoch


def test_leader_that_moves_to_another_address_hands_over(tmp_path: Path) -> None:
    with closing(DynamicEnsemble(dict.fromkeys((1, 2, 3), OURS), tmp_path, {"syncLimit": "120"})) as ensemble:
        ensemble.found(*ensemble.members)
        ensemble.settle()
        leader = ensemble.leader()
        ensemble.change(leader, Change(joining=server_line(leader, host="127.0.0.2")), disconnects=True)
        assert "a reconfig has changed the leader" in leader.process.output()
