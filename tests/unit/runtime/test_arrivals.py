"""Requests in slices of time: what happens between them, and in which order they come."""

from tests.support.clock import Clock

from quorate.net.time_slicing import TimeSlicer


class Server:
    """Handles requests that take ``cost`` milliseconds each."""

    def __init__(self, cost: int) -> None:
        self.clock = Clock()
        self.arrivals = TimeSlicer(self.clock)
        self.handled: list[int] = []
        self._cost = cost

    def arrive(self, number: int) -> None:
        if self.arrivals.full():
            self.arrivals.wait(lambda: self._handle(number))
        else:
            self._handle(number)

    def _handle(self, number: int) -> None:
        self.clock.spend(self._cost)
        self.handled.append(number)


def test_many_requests_at_once_are_handled_in_order_with_others_between() -> None:
    server = Server(4)
    heartbeats: list[int] = []

    def beat() -> None:
        heartbeats.append(len(server.handled))
        if len(server.handled) < 100:
            server.clock.call_soon(beat)

    server.clock.call_soon(beat)
    for number in range(100):
        server.arrive(number)
    server.clock.go(1000)
    assert server.handled == [*range(100)]
    assert max(after - before for before, after in zip([0, *heartbeats], heartbeats, strict=False)) <= 5


def test_what_waits_for_another_reason_gets_its_turn() -> None:
    server = Server(0)
    server.arrivals.wait(lambda: server.arrive(1))
    assert server.arrivals.full()
    server.clock.go()
    assert server.handled == [1]
    assert not server.arrivals.full()


def test_requests_one_at_a_time_never_wait() -> None:
    server = Server(50)
    for number in range(10):
        server.arrive(number)
        assert server.handled == [*range(number + 1)]
        server.clock.go(1)
