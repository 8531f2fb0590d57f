"""Time slicing: requests keep their order, and other callbacks run between slices."""

from tests.support.clock import Clock

from quorate.common.net.time_slicing import TimeSlicer, in_steps


class Server:
    """Handles requests that take ``cost`` milliseconds each."""

    def __init__(self, cost: int) -> None:
        self.clock = Clock()
        self.slicer = TimeSlicer(self.clock)
        self.handled: list[int] = []
        self._cost = cost

    def arrive(self, number: int) -> None:
        if self.slicer.full():
            self.slicer.wait(lambda: self._handle(number))
        else:
            self._handle(number)

    def _handle(self, number: int) -> None:
        self.clock.spend(self._cost)
        self.handled.append(number)


def test_burst_is_handled_in_order_and_yields_to_other_callbacks() -> None:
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


def test_deferred_request_runs_without_load() -> None:
    server = Server(0)
    server.slicer.wait(lambda: server.arrive(1))
    assert server.slicer.full()
    server.clock.go()
    assert server.handled == [1]
    assert not server.slicer.full()


def test_sequential_requests_are_never_deferred() -> None:
    server = Server(50)
    for number in range(10):
        server.arrive(number)
        assert server.handled == [*range(number + 1)]
        server.clock.go(1)


def test_in_steps_handles_every_item_in_order_and_lets_other_work_run() -> None:
    clock = Clock()
    done: list[int] = []
    in_steps(clock, range(1700), done.append)
    seen = [len(done)]
    clock.call_soon(lambda: seen.append(len(done)))
    clock.go()
    assert (seen, done) == ([500, 1000], list(range(1700)))
