"""The election link to an Apache member with a larger sid, which replaces its connection whenever it is dialled."""

from collections.abc import Callable

import pytest
from tests.support.clock import Clock, ManualTimer
from tests.support.fake_connection import Line

from quorate.common.environment import MILLISECOND, Handler, Listener
from quorate.consensus.zab.configuration import Address
from quorate.consensus.zab.election_links import ElectionLinks
from quorate.consensus.zab.wire import encode_initial_message


class Port:
    address = ("one", 3888)

    def close(self) -> None: ...


class Network(Clock):
    """The network to member 2, which acts as QuorumCnxManager.handleConnection does. ``delay`` is one way, in ms."""

    def __init__(self, delay: int) -> None:
        super().__init__()
        self._delay = delay * MILLISECOND
        self._accept: list[Callable[[], Handler]] = []
        self._line: Line | None = None
        self._dialling: ManualTimer | None = None

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        self._accept.append(accept)
        return Port()

    def connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        def connected() -> None:
            if Line(self, handler).sent:
                self._after(1, self.replace_link)

        self._after(2, connected)

    def replace_link(self) -> None:
        if self._line is not None:
            self._after(1, self._line.abort)
            self._line = None
        self._dialling = self._dialling or self._after(3, self._dialled)

    def _dialled(self) -> None:
        handler = self._accept[0]()
        self._line, self._dialling = Line(self, handler), None
        handler.received(encode_initial_message(2, "two:3888"))

    def _after(self, trips: int, callback: Callable[[], None]) -> ManualTimer:
        return self.call_at(self.now() + trips * self._delay, callback)


@pytest.mark.parametrize("delay", [1, 15, 40, 150, 300])
def test_the_link_settles_after_apache_restarts_its_election(delay: int) -> None:
    network = Network(delay)
    reports: list[frozenset[int]] = []
    links = ElectionLinks(network, 1, lambda sid, notification: None, reports.append)
    links.listeners.start([Address("one", 3888)])
    links.connect({1: [Address("one", 3888)], 2: [Address("two", 3888)]})
    network.go(20_000)
    network.replace_link()  # as after each reconfig
    network.go(20_000)
    settled = len(reports)
    network.go(20_000)
    assert reports[settled - 1 :] == [{2}]
