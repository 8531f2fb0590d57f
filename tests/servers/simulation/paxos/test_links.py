"""Connection setup on a virtual network: either member can dial, and simultaneous dials leave one connection."""

from collections.abc import Callable
from random import Random

import pytest
from tests.servers.unit.simulation.worlds import TwoMachines

from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from quorate.common.environment import Connection
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.handshake import Handshake
from quorate.servers.consensus.paxos.links import Links

pytestmark = pytest.mark.slow

PORT = 7000
IDLE = 200 * MILLISECOND


class End:
    """A member's links and the events that they reported. Implements links.Receiver."""

    def __init__(self, machine: Machine, sid: int, seed: int, key: bytes = b"") -> None:
        self.other = 3 - sid
        self.machine = machine
        self.env: SimulatedEnvironment = machine.start(Random(f"{seed} {sid}"))
        self.links = Links(self.env, sid, 7, self, IDLE, keys=lambda: (key,))
        self.up = False
        self.downs = 0
        self.frames: list[bytes] = []
        self.enter(lambda: self.links.listen("", PORT))

    def enter(self, call: Callable[..., None]) -> None:
        self.machine.enter(self.env, call)

    def begin(self, other: Machine | None = None) -> None:
        """Start the links. Pass ``other`` if this member knows the other's address."""
        self.know({} if other is None else {self.other: (other.address, PORT)})
        self.enter(self.links.begin)

    def know(self, addresses: dict[int, tuple[str, int]]) -> None:
        self.enter(lambda: self.links.set_addresses(addresses))

    def send(self, text: bytes) -> None:
        self.enter(lambda: self.links.send(self.other, wire.frame([text])))

    def link_up(self, sid: int) -> None:
        assert sid == self.other
        assert not self.up
        self.up = True

    def link_down(self, sid: int) -> None:
        assert sid == self.other
        assert self.up
        self.up = False
        self.downs += 1

    def received(self, sid: int, frame: bytes) -> None:
        assert self.up
        self.frames.append(frame)


class Pair:
    def __init__(self, seed: int, delay: int, keys: tuple[bytes, bytes] = (b"", b"")) -> None:
        self.world = TwoMachines(seed, delay)
        self.lesser, self.greater = End(self.world.one, 1, seed, keys[0]), End(self.world.two, 2, seed, keys[1])

    def run(self, ms: float) -> None:
        self.world.run(ms)
        assert not self.world.failures

    def assert_connected(self) -> None:
        """Assert that both members are connected by one stable connection that carries frames in both directions."""
        ends = (self.lesser, self.greater)
        assert [end.up for end in ends] == [True, True]
        downs = [end.downs for end in ends]
        for end in ends:
            end.send(b"hello")
        self.run(5000)
        assert [end.frames for end in ends] == [[b"hello"], [b"hello"]]
        assert [end.downs for end in ends] == downs
        assert len(self.world.network.ends) == 2, "one connection has two ends"


@pytest.mark.parametrize("knows", ["lesser", "greater"])
def test_one_known_address_is_enough_to_connect(knows: str) -> None:
    pair = Pair(1, MILLISECOND)
    one, two = pair.world.one, pair.world.two
    pair.lesser.begin(two if knows == "lesser" else None)
    pair.greater.begin(one if knows == "greater" else None)
    pair.run(3000)
    pair.assert_connected()


def test_lower_id_waits_before_dialing() -> None:
    pair = Pair(1, MILLISECOND)
    pair.lesser.begin(pair.world.two)
    pair.greater.begin()
    pair.run(IDLE / MILLISECOND)
    assert not pair.lesser.up
    assert not pair.greater.up
    pair.run(3000)
    pair.assert_connected()


def test_higher_id_wins_simultaneous_dial() -> None:
    """The lower member's connection is replaced at most once. The higher member's is never dropped."""
    collisions = 0
    for seed in range(300):
        pair = Pair(seed, 8 * MILLISECOND)
        # The lower member dials one to two idle timeouts after it starts. The higher member starts in that window.
        pair.lesser.begin(pair.world.two)
        pair.run(IDLE / MILLISECOND + Random(seed).randrange(200))
        pair.greater.begin(pair.world.one)
        pair.run(5000)
        downs = pair.lesser.downs, pair.greater.downs
        assert max(downs) <= 1, f"seed {seed}"
        collisions += max(downs)
        pair.assert_connected()
        assert (pair.lesser.machine.address, PORT) in [end.local for end in pair.world.network.ends] or not max(downs)
    assert collisions > 10, f"only {collisions} of them dialled at once"


def test_member_with_address_reconnects() -> None:
    for seed in range(20):
        pair = Pair(seed, MILLISECOND)
        pair.lesser.begin(pair.world.two)
        pair.greater.begin()
        pair.run(3000)
        for end in list(pair.world.network.ends):
            pair.world.network.reset(end)
        pair.run(3000)
        assert pair.lesser.downs == pair.greater.downs == 1
        pair.assert_connected()


def test_removed_member_is_disconnected_but_unknown_member_is_not() -> None:
    pair = Pair(1, MILLISECOND)
    one, two = pair.world.one, pair.world.two
    pair.lesser.begin()
    pair.greater.begin(one)
    pair.run(1000)
    # The lower member learns of a third member, then of the higher one, and then of the third again.
    for known in ({3: ("10.0.0.3", PORT)}, {2: (two.address, PORT)}, {2: (two.address, PORT), 3: ("10.0.0.3", PORT)}):
        pair.lesser.know(known)
        pair.run(1000)
    assert pair.lesser.downs == pair.greater.downs == 0
    # The higher member forgets the lower one, which keeps dialing.
    pair.greater.know({})
    pair.run(1000)
    assert pair.lesser.downs == pair.greater.downs == 1
    pair.assert_connected()
    pair.lesser.know({})
    pair.run(1000)
    assert not pair.lesser.up
    assert not pair.greater.up


def test_starved_members_keep_their_connection() -> None:
    pair = Pair(1, MILLISECOND)
    pair.lesser.begin(pair.world.two)
    pair.greater.begin()
    pair.run(3000)
    stream = Random(1)

    def starve() -> int:
        """Repeatedly pause each machine for up to three idle timeouts. Return how many of 100 samples were
        connected.
        """
        up = 0
        for _ in range(50):
            for machine in (pair.world.one, pair.world.two):
                machine.pause(pair.world.scheduler.now + stream.randrange(IDLE, 3 * IDLE))
                pair.run(250)
                up += pair.lesser.up and pair.greater.up
        return up

    starve()
    assert starve() > 80, "with a fixed timeout it is less than 10"
    pair.run(120_000)
    pair.world.two.pause(pair.world.scheduler.now + 10_000 * MILLISECOND)
    pair.run(2 * IDLE / MILLISECOND)
    assert not pair.lesser.up, "the idle timeout is back to normal"


class Outsider:
    """An outsider that dials a member, sends some bytes and waits. Implements common.environment.Handler."""

    def __init__(self, message: bytes) -> None:
        self.message = message
        self.response = b""
        self.ended = False

    def connected(self, connection: Connection) -> None:
        connection.write(self.message)

    def received(self, data: bytes) -> None:
        self.response += data

    def writing_paused(self) -> None: ...

    def writing_resumed(self) -> None: ...

    def closed(self, reason: str) -> None:
        self.ended = True


def test_key_mismatch_prevents_connection_and_logging_is_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    pair = Pair(1, MILLISECOND, (b"one" * 20, b"two" * 20))
    pair.lesser.begin(pair.world.two)
    pair.greater.begin(pair.world.one)
    pair.run(50_000)
    assert not pair.lesser.up
    assert not pair.greater.up
    logged = [record.getMessage() for record in caplog.records]
    assert sorted(message.partition(": member ")[2] for message in logged) == [
        "1 does not have this member's cluster key",
        "1 rejects this member: it has a different cluster key",
        "2 does not have this member's cluster key",
        "2 rejects this member: it has a different cluster key",
    ], "each member logs once as initiator and once as responder"


def test_unauthenticated_connections_are_rejected_and_bounded() -> None:
    pair = Pair(1, MILLISECOND, (b"key" * 20, b"key" * 20))
    pair.lesser.begin()
    hello = Handshake(7, 2, 1, bytes(32), (b"",)).begin()
    outsiders = [Outsider(message) for message in (hello, b"", hello + b"\1" + bytes(32) + wire.frame([b"hello"])) * 30]
    for outsider in outsiders:
        pair.greater.enter(
            lambda outsider=outsider: pair.greater.env.connect(pair.world.one.address, PORT, outsider, 1 * SECOND)
        )
    pair.run(100)
    assert 30 <= sum(not outsider.ended for outsider in outsiders) <= 64
    # A real member can still connect.
    pair.greater.begin(pair.world.one)
    pair.run(100)
    pair.assert_connected()
    pair.run(10_000)
    assert all(outsider.ended for outsider in outsiders)
