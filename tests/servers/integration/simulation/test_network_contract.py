"""The real and the simulated network report the same events for the same calls (``common.environment``).

After each step the simulation runs until nothing happens any more. The real network must then reach the same state.
TCP leaves two things open, and the comparison allows exactly these:

- After a reset, a receiver has any prefix of what was sent.
- An endpoint that does not read may learn of its peer's end at once or only when it reads again.
"""

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from tests.servers.integration.simulation.networks import CONTENT, FILE, FLOOD, Network, RealNetwork, SimulatedNetwork
from tests.servers.integration.simulation.runner import check, run_until

from quorate.common.environment import Timer
from quorate.common.time_units import MILLISECOND
from quorate.errors import UsageError
from quorate.runtime.net import stream

pytestmark = pytest.mark.slow

Action = tuple[Any, ...]
"""The name of a method of ``Connection`` or of a special case in ``Networks.act``, and its arguments."""

actions = st.one_of(
    st.tuples(st.just("write"), st.binary(max_size=8)),
    st.tuples(st.just("send_file"), st.integers(0, FLOOD - 2000), st.sampled_from((0, 1, 2000))),
    st.sampled_from([("flood",), ("send_file", 0, FLOOD), ("pause_reading",), ("resume_reading",)]),
    st.sampled_from([("close",), ("abort",), ("half_close",), ("reject",), ("send_file", FLOOD - 3, 5)]),
)


class History:
    """What one endpoint has done."""

    def __init__(self) -> None:
        self.sent = bytearray()
        self.closed = False
        """It has closed or aborted the connection."""
        self.half_closed = False
        self.reset = False
        """The connection may have been reset, by either end."""


class Networks(RuleBasedStateMachine):
    def __init__(self, folder: Path, tls: bool, seed: int = 1) -> None:
        super().__init__()
        self._tls = tls
        self.real = RealNetwork(folder, tls)
        self.simulated = SimulatedNetwork(seed)
        self._histories: list[History] = []
        self._timers: dict[Network, list[Timer]] = {self.real: [], self.simulated: []}
        self._calls: dict[Network, list[object]] = {self.real: [], self.simulated: []}

    def teardown(self) -> None:
        self.real.close()

    def same(self, action: Callable[[Network], object]) -> None:
        results: list[object] = []
        for network in (self.real, self.simulated):
            try:
                network.call(partial(lambda network: results.append(action(network)), network))
            except UsageError as error:
                results.append((type(error), str(error).replace(network.host, "host")))
        real, simulated = results
        assert real == simulated

    # ---- listeners

    @initialize()
    def begin(self) -> None:
        self.listen()
        self.connect(False, False)

    @rule()
    def listen(self) -> None:
        """Fails if the port is in use."""
        self.same(lambda network: network.listen(self.real.port))

    @rule(port=st.sampled_from((0, -1, 65536)))
    def listen_on_special_port(self, port: int) -> None:
        def listen(network: Network) -> object:
            listener = network.env.listen(network.host, port, lambda: network.endpoints[-1])
            listener.close()
            return listener.address[0] == network.host, listener.address[1] > 0

        self.same(listen)

    @rule()
    def close_listener(self) -> None:
        """Its connections stay."""
        self.same(lambda network: network.listener.close() if network.listener else None)

    # ---- connections

    @rule(client_paused=st.booleans(), server_paused=st.booleans())
    def connect(self, client_paused: bool, server_paused: bool) -> None:
        """Is refused without a listener. An endpoint may pause reading as soon as it is connected."""
        self._histories += History(), History()
        self.same(lambda network: network.connect(self.real.port, client_paused, server_paused))
        self.agree()
        for network in (self.real, self.simulated):
            client, server = network.endpoints[-2:]
            if client.is_connected:
                assert client.connection.peer == server.connection.local == (network.host, self.real.port)
                assert client.connection.local == server.connection.peer

    def _usable(self) -> list[int]:
        """The endpoints of the last two connections, including closed ones."""
        return [index for index, each in enumerate(self.simulated.endpoints) if each.is_connected][-4:]

    @precondition(lambda self: self._usable())
    @rule(steps=st.lists(st.tuples(st.integers(0, 3), st.lists(actions, min_size=1, max_size=3)), min_size=3))
    def converse(self, steps: Sequence[tuple[int, Sequence[Action]]]) -> None:
        for choice, burst in steps:
            usable = self._usable()
            self.act(usable[choice % len(usable)], *burst)

    def act(self, index: int, *burst: Action) -> None:
        """One endpoint makes several calls in one callback."""
        allowed = [action for action in burst if self._note(index, *action)]

        def act(network: Network) -> None:
            endpoint = network.endpoints[index]
            for name, *arguments in allowed:
                if name == "flood":
                    endpoint.connection.write(CONTENT)
                elif name == "send_file":
                    endpoint.connection.send_file(network.file, *arguments)
                elif name == "half_close":
                    network.half_close(endpoint.connection)
                elif name == "reject":
                    endpoint.rejects = True
                else:
                    if name.endswith("_reading"):
                        endpoint.reading = name == "resume_reading"
                    getattr(endpoint.connection, name)(*arguments)

        self.same(act)
        self.agree()

    def _note(self, index: int, name: str, *arguments: Any) -> bool:
        """Add an action to the history. False if it is left out, because its result depends on the kernel."""
        own, other = self._histories[index], self._histories[index ^ 1]
        endpoint, peer = self.simulated.endpoints[index], self.simulated.endpoints[index ^ 1]
        over = own.closed or endpoint.reason is not None
        peer_over = other.closed or other.half_closed or peer.reason is not None
        unread, undelivered = len(other.sent) - len(endpoint.data), len(own.sent) - len(peer.data)
        reset = False
        if name in ("write", "flood", "send_file"):
            if name == "send_file":
                data = CONTENT[arguments[0] : sum(arguments)]
                reset = len(data) < arguments[1]
            else:
                data = arguments[0] if arguments else CONTENT
            if own.half_closed or (len(data) == FLOOD and (unread >= FLOOD or peer_over)):
                return False
            if own.closed:
                return True
            own.sent += data
            reset = not over and (reset or (bool(data) and peer_over))
        elif name == "half_close":
            if self._tls or over or peer_over or own.half_closed or own.reset or undelivered or unread:
                return False
            own.half_closed = True
        elif name in ("close", "abort"):
            own.closed = True
            reset = name == "abort" or unread > 0
        elif name == "reject":
            reset = True
        if reset:
            own.reset = other.reset = True
        return True

    # ---- timers

    @rule(delays=st.lists(st.sampled_from((-5, 0, 1, 3, 10**9)), max_size=4), cancel=st.lists(st.integers(0, 9)))
    def schedule(self, delays: Sequence[int], cancel: Sequence[int]) -> None:
        """Timers are never early and never fire within a call. Cancelling is idempotent, also after the timer fired."""

        def schedule(network: Network) -> None:
            env, timers, calls = network.env, self._timers[network], self._calls[network]

            def fire(number: int, when: int) -> None:
                calls.append((number, env.now() >= when))
                calls.sort(key=str)  # timers that are due together fire in any order

            for delay in delays:
                when = env.now() + delay * MILLISECOND
                timers.append(env.call_at(when, partial(fire, len(timers), when)))
            before = len(calls)
            for back in cancel:
                if back < len(timers):
                    timers[-1 - back].cancel()
            assert len(calls) == before

        self.same(schedule)

    @rule(count=st.integers(1, 3))
    def call_soon(self, count: int) -> None:
        """Callbacks run in order, and the ones that they add run after all of them."""

        def call_soon(network: Network) -> None:
            order: list[int] = []

            def call(number: int) -> None:
                order.append(number)
                if number < count:
                    network.env.call_soon(partial(call, number + count))
                elif number == 2 * count - 1:
                    self._calls[network].append(order)

            for number in range(count):
                network.env.call_soon(partial(call, number))
            assert not order

        self.same(call_soon)

    # ---- the comparison

    @invariant()
    def agree(self) -> None:
        self.simulated.settle()
        expected = self._state(self.simulated)
        run_until(self.real.loop, lambda: bool(self.real.violations) or self._state(self.real) == expected)
        assert self.real.violations == self.simulated.violations == []
        assert self._state(self.real) == expected
        for network in (self.real, self.simulated):
            for index, endpoint in enumerate(network.endpoints):
                assert self._histories[index ^ 1].sent.startswith(endpoint.data), "bytes were changed or reordered"

    def _state(self, network: Network) -> dict[object, object]:
        state: dict[object, object] = {"calls": self._calls[network]}
        for index, endpoint in enumerate(network.endpoints):
            own, other = self._histories[index], self._histories[index ^ 1]
            peer, expected_peer = network.endpoints[index ^ 1], self.simulated.endpoints[index ^ 1]
            state[index, "connected"] = endpoint.is_connected
            if not own.reset:
                state[index, "received"] = len(endpoint.data)
            peer_over = other.closed or other.half_closed or expected_peer.reason is not None
            if not endpoint.reading and peer_over and (own.reset or own.half_closed or self._tls):
                continue
            if own.closed and not peer.reading and (own.reset or self._tls):
                continue  # TLS waits for the peer's close_notify
            if own.reset and (own.half_closed or (not peer.reading and peer_over and not other.closed)):
                continue  # it depends on what the paused peer has noticed
            state[index, "closed"] = endpoint.reason is not None if own.reset else endpoint.reason
            if endpoint.is_connected and endpoint.reason is None and not (own.closed or peer_over):
                state[index, "writable"] = endpoint.writable
                state[index, "queued"] = endpoint.connection.queued() > 0
        return state


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("contract")
    (folder / FILE).write_bytes(CONTENT)
    return folder


@contextmanager
def connected(folder: Path, tls: bool = False) -> Iterator[Networks]:
    networks = Networks(folder, tls)
    try:
        networks.begin()
        yield networks
    finally:
        networks.teardown()


plain_and_tls = pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
CLIENT, SERVER = 0, 1


@pytest.mark.chaos
@pytest.mark.parametrize("tls", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["plain", "tls"])
def test_generated_sequences(folder: Path, tls: bool) -> None:
    # no shrinking: each failing attempt would wait for the timeout
    check(partial(Networks, folder, tls), examples=15, shrink=False)


HISTORIES: dict[str, list[tuple[int, Action]]] = {
    "a paused reader gets the data before the end": [
        (SERVER, ("pause_reading",)),
        (CLIENT, ("write", b"last words")),
        (CLIENT, ("close",)),
        (SERVER, ("resume_reading",)),
    ],
    "close waits for queued data": [
        (SERVER, ("pause_reading",)),
        (CLIENT, ("flood",)),
        (CLIENT, ("close",)),
        (SERVER, ("resume_reading",)),
    ],
    "abort ends a close that waits": [
        (SERVER, ("pause_reading",)),
        (CLIENT, ("send_file", 0, FLOOD)),
        (CLIENT, ("close",)),
        (CLIENT, ("abort",)),
        (SERVER, ("resume_reading",)),
    ],
    "empty writes are not received": [(CLIENT, ("write", b"")), (CLIENT, ("send_file", 5, 0))],
    "a half-close ends the connection": [(SERVER, ("write", b"response")), (CLIENT, ("half_close",))],
}


@plain_and_tls
@pytest.mark.parametrize("name", HISTORIES)
def test_history(folder: Path, tls: bool, name: str) -> None:
    with connected(folder, tls) as networks:
        for index, action in HISTORIES[name]:
            networks.act(index, action)


@plain_and_tls
def test_pausing_in_connected_holds_back_data(folder: Path, tls: bool) -> None:
    with connected(folder, tls) as networks:
        networks.connect(True, True)
        for index in (2, 3):
            networks.act(index, ("write", b"early"))
        for index in (2, 3):
            networks.act(index, ("resume_reading",))


@plain_and_tls
def test_writing_is_paused_within_the_write_that_passes_the_mark(folder: Path, tls: bool) -> None:
    def flood(network: Network) -> bool:
        network.endpoints[CLIENT].connection.write(CONTENT)
        return network.endpoints[CLIENT].writable

    with connected(folder, tls) as networks:
        networks.same(flood)


@plain_and_tls
@pytest.mark.parametrize("action", [("flood",), ("send_file", 0, FLOOD)], ids=["bytes", "file"])
def test_close_gives_up_on_a_peer_that_never_reads(
    folder: Path, tls: bool, action: Action, monkeypatch: pytest.MonkeyPatch
) -> None:
    usual_ms = stream.SHUTDOWN_TIMEOUT // MILLISECOND
    monkeypatch.setattr(stream, "SHUTDOWN_TIMEOUT", 10 * MILLISECOND)
    with connected(folder, tls) as networks:
        networks.act(SERVER, ("pause_reading",))
        networks.act(CLIENT, action)
        networks.same(lambda network: network.endpoints[CLIENT].connection.close())
        networks.simulated.settle(usual_ms + 1)
        run_until(networks.real.loop, lambda: networks.real.endpoints[CLIENT].reason is not None)
        networks.same(lambda network: network.endpoints[CLIENT].reason)
        assert networks.real.endpoints[CLIENT].reason == "closed here"


def test_a_connection_attempt_times_out(folder: Path) -> None:
    with connected(folder) as networks, ExitStack() as stack:
        # Linux ignores a SYN while the accept queue is full
        full = stack.enter_context(socket.create_server((networks.real.host, 0), backlog=0))
        stack.enter_context(socket.create_connection(full.getsockname()))
        world = networks.simulated.world
        world.network.block(world.one, world.one)
        networks.same(lambda network: network.connect(full.getsockname()[1], False, False, timeout=50 * MILLISECOND))
        networks.simulated.settle()
        run_until(networks.real.loop, lambda: networks.real.endpoints[-2].reason is not None)
        networks.same(lambda network: network.endpoints[-2].reason)
