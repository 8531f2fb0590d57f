"""The node of a host without an agent is derived from the host's address."""

import pytest

from quorate.servers.registry.state.hosts import canonical_host, host_of_node, implied_node, node_name, unless_implied
from quorate.servers.registry.state.records import Check, Node


@pytest.mark.parametrize(
    ("spelling", "host", "node"),
    [
        ("10.0.0.5", "10.0.0.5", "addr-10-0-0-5"),
        ("::ffff:10.0.0.5", "10.0.0.5", "addr-10-0-0-5"),
        ("2001:DB8:0::1%eth0", "2001:db8::1", "addr-2001-db8-0-0-0-0-0-1"),
        ("Web-1.Example", "web-1.example", "addr-web-1.example"),
        *[(local, "127.0.0.1", "addr-127-0-0-1") for local in ("localhost", "::1", "::", "0.0.0.0")],
    ],
)
def test_all_spellings_of_a_host_have_one_node(spelling: str, host: str, node: str) -> None:
    assert (canonical_host(spelling), node_name(spelling), host_of_node(node)) == (host, node, host)


@pytest.mark.parametrize(
    ("name", "address", "kinds"),
    [
        ("addr-10-0-0-5", "10.0.0.5", ["lan", "lan_ipv4", "wan", "wan_ipv4"]),
        ("addr-web", "web", ["lan", "wan"]),
        ("web", "", []),
    ],
)
def test_only_the_name_of_a_host_implies_an_address(name: str, address: str, kinds: list[str]) -> None:
    node = implied_node(name)
    assert (node.address, node.tagged_addresses, bool(node.id)) == (address, dict.fromkeys(kinds, address), bool(kinds))


def test_a_node_is_stored_only_if_it_adds_to_what_its_name_implies() -> None:
    implied = implied_node("addr-10-0-0-5")
    assert [unless_implied(node) for node in (None, implied, implied._replace(created=2))] == [None] * 3
    others = [
        implied._replace(checks=(Check("c"),)),
        implied._replace(agent=True),
        implied._replace(meta={}),
        Node("n"),
    ]
    assert [unless_implied(node) for node in others] == others
