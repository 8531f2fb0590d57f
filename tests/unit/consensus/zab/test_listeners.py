"""Ports whose names do not resolve yet."""

from collections.abc import Callable

from tests.unit.consensus.zab.test_election_links import Network

from quorate.consensus.zab.configuration import Address
from quorate.consensus.zab.election_links import ElectionLinks
from quorate.consensus.zab.names import Resolved, no_dns, resolve_all, same_sockets
from quorate.errors import UsageError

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
