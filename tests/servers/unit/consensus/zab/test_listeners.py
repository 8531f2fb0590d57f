"""Listening ports that move, are in use, or have names that do not resolve yet."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest
from tests.servers.unit.consensus.zab.ports import Ports
from tests.servers.unit.consensus.zab.test_election_links import Network

from quorate.common.names import no_dns
from quorate.errors import UsageError
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.election_links import ElectionLinks
from quorate.servers.consensus.zab.listeners import Listeners
from quorate.servers.consensus.zab.names import Resolved, resolve_all, same_sockets

ADDRESS = Address("one", 3888)


class Port:
    """An election port with a limit of three retries. Each lookup stays in ``lookups`` until a test answers it."""

    def __init__(self) -> None:
        self.network = Network(1)
        self.listeners = ElectionLinks(self.network, 1, lambda sid, vote: None, lambda sids: None).listeners
        self.errors: list[UsageError] = []
        self.lookups: list[Callable[[list[str]], None]] = []
        self.listeners.limit_retries(3, self.errors.append)
        self.move(ADDRESS)

    def move(self, address: Address) -> None:
        self.listeners.move([address], lambda name, done: self.lookups.append(done))

    def fail(self, times: int) -> None:
        for _ in range(times):
            self.lookups.pop()([])
            self.network.go(1000)


def test_it_gives_up_after_the_retries() -> None:
    port = Port()
    port.fail(3)
    assert not port.errors
    port.fail(1)
    assert ([*map(str, port.errors)], port.lookups) == (["cannot listen on one:3888: the name does not resolve"], [])


def test_the_limit_ends_once_the_port_has_been_open() -> None:
    port = Port()
    port.fail(3)
    port.lookups.pop()(["10.0.0.1"])
    assert port.listeners.listening
    port.move(Address("other", 3888))
    port.fail(9)
    assert (port.errors, port.listeners.listening) == ([], False)


def test_a_lookup_that_ends_after_the_close_opens_nothing() -> None:
    port = Port()
    port.listeners.close()
    port.lookups.pop()(["10.0.0.1"])
    assert not port.listeners.listening


def test_spellings_of_an_ipv6_address_are_the_same_socket() -> None:
    short, long, other = [[Address(host, 2888)] for host in ("::1", "0:0:0:0:0:0:0:1", "::2")]
    found: Resolved = {}
    resolve_all(no_dns, short + long + other, found.update)
    assert same_sockets(short, long, found)
    assert not same_sockets(short, other, found)
    assert not same_sockets(short, long + other, found)


def test_move_keeps_the_shared_addresses_open_and_closes_the_others() -> None:
    network = Ports()
    listeners = Listeners(network, Mock)
    one, two, three = [Address("10.0.0.1", port) for port in (1, 2, 3)]
    listeners.start([one, two, two])
    listeners.move([two, three])
    assert list(network.ports) == [two, three]
    listeners.close()
    assert not network.ports


def test_address_in_use_is_reported_once_and_tried_until_it_is_free(caplog: pytest.LogCaptureFixture) -> None:
    network = Ports()
    other, listeners = Listeners(network, Mock), Listeners(network, Mock)
    other.start([ADDRESS])
    listeners.move([ADDRESS])
    network.go(5000)
    other.close()
    assert not listeners.listening
    network.go(1000)
    assert (listeners.listening, caplog.messages) == (True, ["one:3888 is in use; trying again every second"])


def test_only_the_latest_move_counts() -> None:
    port = Port()
    port.lookups.pop()([])
    for host in ("two", "three", "three"):
        port.move(Address(host, 3888))
    port.network.go(1000)
    obsolete, latest = port.lookups
    obsolete(["10.0.0.2"])
    assert not port.listeners.listening
    latest(["10.0.0.3"])
    assert port.listeners.listening


def test_only_names_are_looked_up_and_the_result_waits_for_all() -> None:
    lookups: dict[str, Callable[[list[str]], None]] = {}
    results: list[Resolved] = []
    resolve_all(lookups.__setitem__, [Address(host, 1) for host in ("", "10.0.0.1", "one")], results.append)
    assert (list(lookups), results) == (["one"], [])
    lookups["one"](["10.0.0.2"])
    assert results == [{"": [""], "10.0.0.1": ["10.0.0.1"], "one": ["10.0.0.2"]}]


@pytest.mark.parametrize(
    ("old", "new", "same"),
    [
        ([("gone", 1)], [("GONE", 1)], True),
        ([("one", 1)], [("alias", 1)], True),
        ([("one", 1)], [("one", 2)], False),
        ([("one", 1), ("gone", 1)], [("one", 1)], False),
    ],
)
def test_sockets_are_the_same_if_their_ports_and_a_name_or_an_address_are(
    old: list[tuple[str, int]], new: list[tuple[str, int]], same: bool
) -> None:
    found: Resolved = {"gone": [], "GONE": [], "one": ["10.0.0.1"], "alias": ["10.0.0.2", "10.0.0.1"]}
    assert same_sockets([Address(*each) for each in old], [Address(*each) for each in new], found) == same
