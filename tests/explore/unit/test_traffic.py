"""What the search takes for polling, which decides how long it waits in every run."""

from tests.explore.support.virtual_time import run_virtually

from quorate.explore.application.idle import IdleClock
from quorate.explore.application.traffic import Signature, Traffic
from quorate.explore.stores.messages import MessageStore
from quorate.explore.workload import Point
from quorate.faults.request import RequestOutcome


def test_polls_with_different_responses_are_one_series() -> None:
    async def new_traffic() -> Traffic:
        return Traffic(IdleClock(), MessageStore(), lambda: False)

    traffic = run_virtually(new_traffic())
    point = Point("relay", "postgres", "SELECT", "outbox")
    traffic.background[Signature(point, RequestOutcome(shape="SELECT 0"))] = [0.1, 0.2, 0.3]
    traffic.background[Signature(point, RequestOutcome(shape="SELECT"))] = [0.0, 0.4]
    assert sorted(traffic.polls("relay")[point]) == [0.0, 0.1, 0.2, 0.3, 0.4]
