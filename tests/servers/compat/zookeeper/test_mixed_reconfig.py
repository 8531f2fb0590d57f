"""Apache ZooKeeper and Quorate members reconfigure one ensemble together, whichever kind leads.

After every change, ``DynamicEnsemble`` compares /zookeeper/config, the dynamic files and the reports of all members.
"""

import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import (
    OBSERVER,
    SETTINGS,
    Change,
    ConfigNode,
    DynamicEnsemble,
    absent_server,
    assert_refused,
    dynamic_files,
    has_logged,
    read_config,
    server_line,
    server_lines,
    session,
    sids,
)
from tests.servers.compat.zookeeper.mixed_ensemble import call, start, write
from tests.support.ensembles import OURS, THEIRS, THEIRS_3_8, THEIRS_IN_SOAK, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, free_ports, wait_until
from tests.support.zookeeper_trees import assert_equal_trees, metrics
from tests.support.zookeeper_wire import is_event, path_watch_body

from quorate.common.jute import INT, pack_string
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE, Code, Op

DATA_CHANGED = INT.pack(3) + INT.pack(3) + pack_string(CONFIG_NODE)
"""The body of a notification: NodeDataChanged, SyncConnected and the path."""


class Cast:
    """The four members by their part: the leader, a follower of the other kind, and one more of each kind."""

    def __init__(self, ensemble: DynamicEnsemble) -> None:
        self.leader = ensemble.leader()
        (self.twin,) = [one for one in ensemble.members if one.kind == self.leader.kind and one is not self.leader]
        self.extra, self.follower = [one for one in ensemble.members if one.kind != self.leader.kind]
        self.pair = (self.twin, self.extra)


@pytest.fixture(params=[THEIRS, pytest.param(THEIRS_3_8, marks=pytest.mark.soak)])
def ensemble(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DynamicEnsemble]:
    """Apache prints these ids in the order 32, 2, 19, 4, and sorts their lines as 19, 2, 32, 4."""
    kinds = {2: request.param, 4: OURS, 19: request.param, 32: OURS}
    hosts = ["::1", "::1", "127.0.0.1", "127.0.0.1"]
    with closing(DynamicEnsemble(kinds, tmp_path, {"standaloneEnabled": "false"}, hosts)) as ensemble:
        yield ensemble


@pytest.mark.timeout(900)
def test_every_change_under_each_kind_of_leader(ensemble: DynamicEnsemble) -> None:
    if ensemble.members[0].kind == THEIRS:  # The AdminServer does not start with the class path of Debian's 3.8.
        ensemble.enable_admin_servers(*ensemble.members[1:3])
    ensemble.found(*ensemble.members[2:])
    ensemble.attach(*ensemble.members[:2])
    assert ensemble.settle().version == 1 << 32
    write(ensemble.members[0], "/before", 4)
    led = set()
    for _ in range(2):
        cast = Cast(ensemble)
        led.add(cast.leader.kind)
        join_with_watches(ensemble, cast)
        refuse_changes(ensemble, cast)
        refuse_a_second_change(ensemble, cast)
        make_empty_changes(ensemble, cast)
        change_roles(ensemble, cast)
        move_ports(ensemble, cast)
        use_groups_and_weights(ensemble, cast)
        assert ensemble.leader() is cast.leader
        hand_over(ensemble, cast)
    assert len(led) == 2
    ensemble.change(ensemble.leader(), Change(server_lines(*ensemble.members)))
    swap_programs_with_a_pending_change(ensemble)
    write(ensemble.members[0], "/after", 4)
    assert {"/before/3", "/after/3"} <= assert_equal_trees(ensemble).keys()
    for member in ensemble.members:
        assert metrics(member)["digest_mismatches_count"] == "0"
        assert "Traceback" not in member.process.output()


def join_with_watches(ensemble: DynamicEnsemble, cast: Cast) -> None:
    """No member drops its clients, and all have the same mtime because they apply the same transaction."""
    with ExitStack() as stack:
        clients = [stack.enter_context(session(member)) for member in ensemble.members]
        for client in clients:
            call(client, Op.GET_DATA, path_watch_body(CONFIG_NODE, watch=True))
        version = read_config(cast.leader).version
        node = ensemble.change(cast.follower, Change(server_lines(*cast.pair), version=version))
        assert [line.partition("=")[0] for line in node.lines] == ["server.32", "server.2", "server.19", "server.4"]
        frames = [client.call(Op.GET_DATA, path_watch_body(CONFIG_NODE)) for client in clients]
    assert [[frame.body for frame in got if is_event(frame)] for got in frames] == [[DATA_CHANGED]] * len(clients)
    assert len({got[-1].body for got in frames}) == 1
    assert ConfigNode.of(frames[0][-1]) == node


def refuse_changes(ensemble: DynamicEnsemble, cast: Cast) -> None:
    everyone, own = server_lines(*ensemble.members), server_line(cast.leader)
    absent = ",".join(absent_server(sid) for sid in range(50, 54))
    stale = read_config(cast.leader).version - 1
    all_ids = sids(*ensemble.members)
    cases = {
        Change(leaving="50", version=stale): Code.BAD_VERSION,
        Change(joining="nonsense", version=stale): Code.BAD_VERSION,
        Change(joining="nonsense"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=127.0.0.1:1;3"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=127.0.0.1:1:2"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=127.0.0.1:1:1;3"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=127.0.0.1:1:x;3"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=127.0.0.1:1:2:king;3"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=127.0.0.1:1:2|127.0.0.2:1:2;3"): Code.BAD_ARGUMENTS,
        Change(joining="server.50=192.0.2.1:1:2:observer;3,server.51=192.0.2.1:1:4:observer;5"): Code.BAD_ARGUMENTS,
        Change(members=f"{everyone},weight.2=2"): Code.BAD_ARGUMENTS,
        Change(members=f"{everyone},group.1=2:4:19"): Code.BAD_ARGUMENTS,
        Change(members=f"{everyone},group.1=2:4:19,group.2=19:32"): Code.BAD_ARGUMENTS,
        Change(members=f"{everyone},tickTime=1"): Code.BAD_ARGUMENTS,
        Change(leaving=all_ids): Code.BAD_ARGUMENTS,
        Change(leaving="two"): Code.MARSHALLING_ERROR,
        Change(joining="server.x=127.0.0.1:1:2;3"): Code.MARSHALLING_ERROR,
        Change(members=""): Code.MARSHALLING_ERROR,
        Change(members=server_line(cast.leader, OBSERVER)): Code.MARSHALLING_ERROR,
        Change(joining=absent): Code.NEW_CONFIG_NO_QUORUM,
        Change(members=f"{own},{absent_server(50)}"): Code.NEW_CONFIG_NO_QUORUM,
        Change(members=f"{everyone},{absent_server(50)},group.1=2:4:19:32,group.2=50"): Code.NEW_CONFIG_NO_QUORUM,
        Change(leaving=sids(cast.extra)): Code.NO_AUTH,
    }
    for via in (cast.leader, cast.follower):
        assert_refused(ensemble, via, cases)


def refuse_a_second_change(ensemble: DynamicEnsemble, cast: Cast) -> None:
    """The first change cannot commit while two of four voters are paused."""
    before = read_config(cast.leader)
    with session(cast.leader, super_user=True) as client:
        for member in cast.pair:
            member.pause()
        client.send(Op.RECONFIG, Change().body)
        second = client.send(Op.RECONFIG, Change(leaving=sids(cast.extra)).body)
        # The follower gets the second proposal, which is the error, only after the leader has checked the request.
        logged = struct.pack(">qi", client.handshake.session, second)
        wait_until(lambda: has_logged(cast.follower, logged), TIMEOUT_S, "the refusal is logged")
        for member in cast.pair:
            member.resume()
        assert [frame.err for frame in client.read_until(second)] == [Code.OK, Code.RECONFIG_IN_PROGRESS]
    assert ensemble.settle(before.version).lines == before.lines


def make_empty_changes(ensemble: DynamicEnsemble, cast: Cast) -> None:
    """Each makes a new version with the same lines."""
    lines = read_config(cast.leader).lines
    for change in (
        Change(),
        Change(joining=server_line(cast.extra), leaving=f"{cast.extra.sid}, 50"),
        Change(joining="nonsense", leaving="2", members=server_lines(*ensemble.members)),
    ):
        assert ensemble.change(cast.leader, change).lines == lines


def change_roles(ensemble: DynamicEnsemble, cast: Cast) -> None:
    ensemble.change(cast.leader, Change(server_lines(*cast.pair, role=OBSERVER)))
    # An observer does not count as synchronised for the new quorum, so only one of two can get its vote at a time.
    for member in cast.pair:
        ensemble.change(cast.follower, Change(server_line(member)))


def move_ports(ensemble: DynamicEnsemble, cast: Cast) -> None:
    old = [(member.host, member.client_port) for member in cast.pair]
    for member in cast.pair:
        member.client_port, member.quorum_port, member.election_port = free_ports(3)
    ensemble.change(cast.leader, Change(server_lines(*cast.pair)))
    assert [four_letter_word(host, port, "ruok") for host, port in old] == ["", ""]


def use_groups_and_weights(ensemble: DynamicEnsemble, cast: Cast) -> None:
    everyone = server_lines(*ensemble.members)
    groups = f"group.1={cast.leader.sid}:{cast.twin.sid},group.16={cast.follower.sid}:{cast.extra.sid}"
    weights = f"weight.{cast.leader.sid}=3,weight.{cast.extra.sid}=0"
    ensemble.change(cast.follower, Change(members=f"{everyone},{groups},{weights}"))
    assert_refused(ensemble, cast.follower, {Change(leaving="50"): Code.BAD_ARGUMENTS})
    # The other two are a quorum now, though they are no majority.
    for member in cast.pair:
        member.pause()
    write(cast.follower, f"/weighted-{cast.leader.sid}", 1)
    for member in cast.pair:
        member.resume()
    ensemble.change(cast.leader, Change(members=everyone))


def hand_over(ensemble: DynamicEnsemble, cast: Cast) -> None:
    """Remove both members of the leader's kind. Then leave one voter of each kind."""
    epoch = cast.leader.zxid >> 32
    ensemble.change(cast.follower, Change(leaving=sids(cast.leader, cast.twin)), disconnects=True)
    cast = Cast(ensemble)
    assert cast.leader.zxid >> 32 > epoch
    ensemble.change(cast.leader, Change(server_line(cast.follower), sids(cast.twin)))


def swap_programs_with_a_pending_change(ensemble: DynamicEnsemble) -> None:
    """Kill all members while two of four have logged a change, and start the other program on each member's files."""
    cast = Cast(ensemble)
    logged = (cast.leader, cast.follower)
    before = read_config(cast.leader)
    added = absent_server(60, OBSERVER)
    with session(cast.leader, super_user=True) as client:
        for member in cast.pair:
            member.pause()
        client.send(Op.RECONFIG, Change(added).body)
        addresses = added.partition(";")[0].encode()
        wait_until(lambda: all(has_logged(member, addresses) for member in logged), TIMEOUT_S, "the change is logged")
        assert dynamic_files(cast.leader)["next"] == dynamic_files(cast.follower)["next"]
        for member in ensemble.members:
            member.kill()
    kinds = {member.kind for member in ensemble.members}
    for member in ensemble.members:
        (other,) = kinds - {member.kind}
        ensemble.replace(member, other)
    start(*ensemble.members)
    assert len(ensemble.settle(before.version).lines) == len(before.lines) + 1


@pytest.mark.parametrize("kind", THEIRS_IN_SOAK)
@pytest.mark.parametrize(("enabled", "code"), [("true", Code.UNIMPLEMENTED), ("false", Code.RECONFIG_DISABLED)])
def test_a_standalone_server_refuses(tmp_path: Path, kind: str, enabled: str, code: Code) -> None:
    with Ensemble([kind], tmp_path, {**SETTINGS, "reconfigEnabled": enabled}) as ensemble:
        (member,) = ensemble.members
        original = member.config.read_bytes()
        with session(member) as client:
            assert client.call(Op.RECONFIG, Change(absent_server(2)).body)[-1].err == code
        assert read_config(member).text == ""
        assert (member.config.read_bytes(), dynamic_files(member)) == (original, {})
