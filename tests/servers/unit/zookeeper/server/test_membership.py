"""The rules that stop a member when the ensemble's membership differs from its own."""

from itertools import combinations

import pytest
from tests.servers.unit.consensus.zab.harness import configuration_of
from tests.servers.unit.zookeeper.config_text import read

from quorate.common.jute import INT, LONG, pack_buffer
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab import configuration
from quorate.servers.consensus.zab.messages import Activate, ZabEntry
from quorate.servers.consensus.zab.wire import COMMITANDACTIVATE, INFORMANDACTIVATE, PacketDecoder
from quorate.servers.zookeeper.protocol.constants import CONFIG_NODE, Op
from quorate.servers.zookeeper.protocol.txns import Multi, SetData, Txn, unpack_proposed
from quorate.servers.zookeeper.server.membership import (
    MembershipError,
    MembershipGuard,
    larger_list,
    parse,
    published_list,
    quorums_overlap,
)
from quorate.servers.zookeeper.tree.data_tree import DataTree

INITIAL, RECONFIG, LATER = 0x100000000, 0x100000005, 0x200000001
THREE, FOUR, FIVE = (1, 2, 3), (1, 2, 3, 4), (1, 2, 3, 4, 5)


def text(voters: tuple[int, ...], version: int = 0, more: str = "") -> bytes:
    lines = [f"server.{sid}=zk{sid}:2888:3888:participant;0.0.0.0:2181\n" for sid in voters]
    return f"{''.join(lines)}{more}version={version:x}".encode()


def guard(version: int = 0) -> MembershipGuard:
    """Return the guard of server 1 in an ensemble of three."""
    return MembershipGuard(read("dataDir=/data\ninitLimit=5\nsyncLimit=2\n" + text(THREE, version).decode(), "1"))


def reconfig(zxid: int, voters: tuple[int, ...]) -> ZabEntry:
    return ZabEntry(zxid, Txn(1, 1, zxid, 0, SetData(CONFIG_NODE, text(voters, zxid), -1, Op.RECONFIG)).pack())


def test_text_without_a_member_list_is_ignored() -> None:
    assert [parse(other) for other in (b"", b"\xff", b"server.x=a:1:2")] == [None] * 3


@pytest.mark.slow
def test_quorums_overlap_matches_brute_force() -> None:
    lists = [ids for size in range(1, 7) for ids in combinations(range(6), size)]
    majorities = {ids: [set(quorum) for quorum in combinations(ids, len(ids) // 2 + 1)] for ids in lists}
    for one in lists:
        for other in lists:
            expected = all(first & second for first in majorities[one] for second in majorities[other])
            assert quorums_overlap(configuration_of(one), configuration_of(other)) == expected


@pytest.mark.parametrize(
    "leader",
    [
        b"",
        text(THREE, 0, "group.1=1:2:3\n"),
        text(THREE, RECONFIG),
        text(FOUR),
        text(FOUR, INITIAL),
        text(THREE, 0, "server.4=a:1:2:observer\n"),
    ],
)
def test_leader_with_compatible_membership_is_followed(leader: bytes) -> None:
    guard().check_leader(3, leader)


@pytest.mark.parametrize(
    "leader", [text(FIVE), text((1, 2, 4)), text(FOUR, RECONFIG), text(THREE, 0, "group.1=1:2:3\nweight.3=3\n")]
)
def test_leader_with_incompatible_membership_stops_member(leader: bytes) -> None:
    with pytest.raises(MembershipError, match="leader 3 has voters"):
        guard().check_leader(3, leader)


def test_leader_that_missed_reconfig_is_rejected() -> None:
    with pytest.raises(RemoteProtocolError, match="knows this reconfig"):
        guard(RECONFIG).check_leader(3, text(FIVE, INITIAL))


def test_a_vote_stops_the_member_only_for_a_later_reconfig_of_a_listed_server() -> None:
    member = guard(RECONFIG)
    member.check_vote(2, text(FIVE, RECONFIG))
    member.check_vote(9, text(FIVE, LATER))
    with pytest.raises(MembershipError, match="two leaders"):
        member.check_leader(2)
    member.connected(frozenset())
    member.check_leader(2)
    with pytest.raises(MembershipError, match="server 2 has voters 1, 2, 3, 4 "):
        member.check_vote(2, text(FOUR, LATER))


def test_learner_with_later_reconfig_is_admitted_after_vote_with_same_voters() -> None:
    member = guard()
    member.admit_learner(2, INITIAL)
    with pytest.raises(RemoteProtocolError, match="learner 2"):
        member.admit_learner(2, RECONFIG)
    member.check_vote(2, text(THREE, RECONFIG))
    member.admit_learner(2, RECONFIG)


def test_data_directory_requires_version_of_its_last_reconfig() -> None:
    tail = [reconfig(RECONFIG, FIVE), reconfig(LATER, THREE)]
    guard(LATER).check_data_folder("/d", text(FOUR, RECONFIG - 1), tail)
    guard().check_data_folder("/d", text(FIVE, INITIAL), [])
    with pytest.raises(MembershipError, match="/d has a reconfig at zxid 0x200000001"):
        guard().check_data_folder("/d", b"", tail)
    with pytest.raises(MembershipError, match="/d has voters 1, 2, 3, 4, 5 "):
        guard().check_data_folder("/d", text(FIVE, RECONFIG), [])


DYNAMIC, ALONE = "reconfigEnabled=true\nstandaloneEnabled=false\n", "standaloneEnabled=false\n"
HEAVY = "group.1=1:2:3\nweight.1=3\n"
OBSERVER = "server.1=zk1:2888:3888:observer\n"


@pytest.mark.parametrize(
    ("used", "settings", "listed", "refused"),
    [
        pytest.param(text(THREE), "", b"", True, id="no lines"),
        pytest.param(text(THREE), "", text((1,)), True, id="standalone"),
        pytest.param(text((1, 2)), ALONE, text((1,)), True, id="alone"),
        pytest.param(text(THREE), "", text(THREE, 0, HEAVY), True, id="alone by weight"),
        pytest.param(text(FIVE), "", text(THREE), True, id="two fewer"),
        pytest.param(text(THREE, RECONFIG), DYNAMIC, text((1, 2), RECONFIG), True, id="same version"),
        pytest.param(text(THREE, RECONFIG, HEAVY), DYNAMIC, text(THREE, RECONFIG), True, id="weights lost"),
        pytest.param(text(FIVE), "", text(FOUR), False, id="one fewer"),
        pytest.param(text(FIVE, RECONFIG), "", text(FOUR, RECONFIG), False, id="one fewer, reconfig turned off"),
        pytest.param(text(THREE), "", text(FIVE), False, id="two more"),
        pytest.param(text(THREE), "", text((1, 2, 4)), False, id="replaced"),
        pytest.param(text(THREE, 0, HEAVY), "", text(THREE, 0, HEAVY), False, id="still heavy"),
        pytest.param(text((1,)), "", b"", False, id="never had peers"),
        pytest.param(text(FIVE, RECONFIG), DYNAMIC, text((1, 2), LATER), False, id="later reconfig"),
        pytest.param(text(FIVE, RECONFIG), DYNAMIC, text((1,), LATER), True, id="alone by a missed reconfig"),
        pytest.param(text(THREE), ALONE, text((1,), 0x20260101), True, id="alone in a file with a date as its suffix"),
        pytest.param(text(FIVE), "", text((2, 3, 4), 0, OBSERVER), False, id="two fewer, on an observer"),
    ],
)
def test_smaller_list(used: bytes, settings: str, listed: bytes, refused: bool) -> None:
    config = read(f"dataDir=/data\ninitLimit=5\nsyncLimit=2\n{settings}{listed.decode()}", "1")
    last = configuration.parse(used)
    assert larger_list(config, [last], current=True) == (last if refused else None)


def test_a_logged_reconfig_may_leave_a_member_alone_before_that_is_recorded() -> None:
    logged = text((1,), LATER)
    config = read(f"dataDir=/data\ninitLimit=5\nsyncLimit=2\n{DYNAMIC}{logged.decode()}", "1")
    lists = [configuration.parse(logged), configuration.parse(text(FIVE, RECONFIG))]
    assert larger_list(config, lists, current=True) is None


def test_an_outdated_list_only_keeps_a_member_from_being_alone() -> None:
    base, used = f"dataDir=/data\ninitLimit=5\nsyncLimit=2\n{ALONE}", [configuration.parse(text(FIVE))]
    assert larger_list(read(base + text(THREE).decode(), "1"), used, current=False) is None
    assert larger_list(read(base + text((1,)).decode(), "1"), used, current=False) == used[0]


def test_a_list_that_a_client_has_written_does_not_prevent_a_start() -> None:
    """A tool that copies all nodes from another ensemble does that."""
    tree = DataTree()
    tree.publish_config(text(THREE, RECONFIG), RECONFIG, 0)
    assert published_list(tree) == text(THREE, RECONFIG)
    tree.apply(Txn(1, 1, RECONFIG + 1, 0, SetData(CONFIG_NODE, text(FIVE, LATER), 0)))
    assert published_list(tree) == b""


def test_a_restored_backup_has_no_member_list() -> None:
    tree = DataTree()
    tree.nodes[CONFIG_NODE].data = text(FIVE, RECONFIG)
    tree.renew(1 << 16)
    assert tree.nodes[CONFIG_NODE].data == b""


def test_activation_packets_name_the_next_leader() -> None:
    entry, suggested = reconfig(RECONFIG, FIVE), LONG.pack(3)
    packets = [(COMMITANDACTIVATE, suggested), (INFORMANDACTIVATE, suggested + entry.payload)]
    data = b"".join(INT.pack(kind) + LONG.pack(RECONFIG) + pack_buffer(body) + INT.pack(-1) for kind, body in packets)
    assert PacketDecoder(None, 1 << 20).feed(data) == [Activate(RECONFIG, 3), Activate(RECONFIG, 3, entry)]


def test_a_reconfig_inside_a_multi_is_refused() -> None:
    multi = Multi([SetData(CONFIG_NODE, text(FIVE), -1, Op.RECONFIG)])
    with pytest.raises(RemoteProtocolError, match="a multi holds a reconfig"):
        unpack_proposed(Txn(1, 1, RECONFIG, 0, multi).pack())
