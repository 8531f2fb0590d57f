"""The text of a configuration, and its quorums."""

from itertools import product

import pytest

from quorate.servers.consensus.zab.configuration import (
    TEXT_MAX,
    Address,
    Configuration,
    parse,
    parse_address,
    parse_server,
    version_of,
)

pytestmark = pytest.mark.slow


def listed(*sids: int, more: str = "") -> Configuration:
    return parse(("".join(f"server.{sid}=zk{sid}:2888:3888\n" for sid in sids) + more).encode())


def test_the_text_fills_in_defaults_and_parses_to_the_same_configuration() -> None:
    found = parse(b"server.2=b:3:4:observer|a:1:2;5\nserver.1=[::1]:1:2\nweight.1=3\ngroup.7=1\nversion=1A")
    assert found.text.decode().split("\n") == [
        "server.1=[0:0:0:0:0:0:0:1]:1:2:participant",
        "server.2=a:1:2|b:3:4:observer;0.0.0.0:5",
        "group.7=1",
        "weight.1=3",
        "version=1a",
    ]
    assert parse(found.text).text == found.text
    assert found.servers[1].election_addresses == (Address("a", 2), Address("b", 4))
    assert (version_of(found.text), version_of(b"")) == (0x1A, 0)


def test_servers_are_printed_in_the_order_of_a_java_hash_map() -> None:
    assert [line.partition("=")[0] for line in listed(2, 15, 17).lines()] == ["server.17", "server.2", "server.15"]


@pytest.mark.parametrize(
    ("more", "quorums", "others"),
    [
        ("", [(1, 2, 3), (2, 4, 5)], [(1, 2), (1, 2, 9)]),
        ("group.1=1:2:3:4:5\nweight.1=5", [(1,)], [(2, 3, 4, 5)]),
        ("group.1=1:2:3\ngroup.2=4:5", [(1, 2, 4, 5)], [(1, 2, 3, 4), (1, 4, 5)]),
        ("group.1=1:2:3\ngroup.2=4\ngroup.3=5", [(4, 5), (1, 2, 4)], [(1, 2, 3), (1, 4)]),
        ("group.1=1:2:3\ngroup.2=4:5\nweight.4=0\nweight.5=0", [(1, 2)], [(1, 4, 5)]),
    ],
)
def test_quorums(more: str, quorums: list[tuple[int, ...]], others: list[tuple[int, ...]]) -> None:
    found = listed(1, 2, 3, 4, 5, more=more)
    assert [sids for sids in quorums + others if found.is_quorum(sids)] == quorums
    for progress in product((0, 1, 2), repeat=5):
        zxids = dict(enumerate(progress, 1))
        reached = [zxid for zxid in (0, 1, 2) if found.is_quorum([sid for sid in zxids if zxids[sid] >= zxid])]
        assert found.acknowledged(zxids) == max(reached)


def test_a_participant_of_weight_zero_does_not_vote() -> None:
    assert listed(1, 2, 3, more="group.1=1:2:3\nweight.2=0").voters == (1, 3)


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ("weight.1=2", "server.1 is in no group"),
        ("group.1=1", "server.2 is in no group"),
        ("group.1=1:2\ngroup.2=2", "group.2 has server 2 again"),
        ("group.1=1:2:3", "server 3, which is not a participant"),
        ("group.1=1:2\nweight.1=-1", "weight.1: the weight must be"),
        ("group.1=1:2\nweight.1=0\nweight.2=0", "not a quorum"),
        ("server.3=a:1:2:observer|b:1:2:participant", "the same role"),
        ("server.3=a\\:1:2", "printable ASCII"),
        ("tickTime=1", "does not belong"),
        pytest.param("\n" * TEXT_MAX, "at most", id="too long"),
    ],
)
def test_an_invalid_configuration_is_refused(more: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        listed(1, 2, more=more)


def test_half_of_the_voters_are_no_quorum() -> None:
    four = listed(1, 2, 3, 4)
    assert (four.is_quorum([1, 2]), four.is_quorum([1, 2, 3])) == (False, True)
    assert four.acknowledged({1: 9, 2: 9}) == 0


def test_an_unlisted_member_does_not_take_the_role_of_another() -> None:
    assert listed(1, 3).server(2) is None


@pytest.mark.parametrize(
    "value",
    [
        "a:1:2;3;4;5",
        "",
        ":1:2",
        "a:1",
        "a:1:2:observer:x",
        "a:1:2;:3",
        "a:1:2;b:3:4",
        "a:1:1",
        "[::1]x:1:2",
        "[::1:1:2",
        "a:1:2:voter",
        "a:0:2",
    ],
)
def test_a_malformed_server_line_is_refused(value: str) -> None:
    with pytest.raises(ValueError, match=r"^server\.1"):
        parse_server("server.1", 1, value)


@pytest.mark.parametrize(
    ("value", "printed"),
    [
        ("a:1:2::", "a:1:2:participant"),
        ("[a:b]:1:2", "[a:b]:1:2:participant"),
        ("a:1:2;;b:4", "a:1:2:participant;;b:4"),
        ("a:1:2;b:3;4", "a:1:2:participant;b:3;0.0.0.0:4"),
    ],
)
def test_a_server_line_is_printed_as_in_apache(value: str, printed: str) -> None:
    assert str(parse_server("server.1", 1, value)) == printed


def test_an_address_in_brackets_needs_no_port() -> None:
    assert parse_address("[::1]") == ["::1"]


def test_a_java_hash_map_grows_with_its_thirteenth_server() -> None:
    firsts = [listed(*range(2, 2 + count), 17).lines()[0].partition("=")[0] for count in (11, 12)]
    assert firsts == ["server.17", "server.2"]


def test_a_wildcard_host_binds_all_interfaces() -> None:
    assert [Address(host, 1).bind_host for host in ("0.0.0.0", "::", "::1")] == ["", "", "::1"]
