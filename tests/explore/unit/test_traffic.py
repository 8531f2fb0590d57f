"""What the search takes for polling, which decides how long it waits in every run."""

from tests.explore.support.virtual_time import run_virtually

from quorate.explore.application.idle import IdleClock
from quorate.explore.application.traffic import Call, Signature, Tap, Traffic
from quorate.explore.application.workload import Point
from quorate.explore.common.footprints import Footprint
from quorate.explore.services.messages import MessageStore
from quorate.faults.request import Request, RequestOutcome


async def new_traffic() -> Traffic:
    return Traffic(IdleClock(), MessageStore(), lambda: False)


def test_a_handlers_own_query_of_a_polled_table_is_no_poll() -> None:
    traffic = run_virtually(new_traffic())
    poll = Point("web", "mysql", "SELECT", "orders")

    def read(query: str, *, in_request: bool) -> Call:
        request = Request("SELECT", {})
        call = Call(Tap(traffic, "web"), request, poll._replace(variant=query), Footprint(), in_request)
        traffic.classify_read(call)
        assert call.point == poll, "the point must not depend on whether the response has just been sent"
        return call

    for _ in range(2):
        traffic.background[Signature(read("due", in_request=False).point, RequestOutcome())] = []
        read("id", in_request=True)
    traffic.is_learning = False
    assert read("id", in_request=True).is_handlers_read
    assert not read("id", in_request=False).is_handlers_read
    assert not read("due", in_request=True).is_handlers_read


def test_polls_with_different_responses_are_one_series() -> None:
    traffic = run_virtually(new_traffic())
    point = Point("relay", "postgres", "SELECT", "outbox")
    traffic.background[Signature(point, RequestOutcome(shape="SELECT 0"))] = [0.1, 0.2, 0.3]
    traffic.background[Signature(point, RequestOutcome(shape="SELECT"))] = [0.0, 0.4]
    assert sorted(traffic.polls("relay")[point]) == [0.0, 0.1, 0.2, 0.3, 0.4]
