"""What the search takes for polling, which decides how long it waits in every run."""

from quorate.explore.application.idle import IdleClock
from quorate.explore.application.traffic import Signature, Traffic
from quorate.explore.plan import Point
from quorate.explore.stores.messages import MessageStore
from quorate.faults.request import RequestOutcome


def test_polls_with_different_responses_are_one_series() -> None:
    traffic = Traffic(IdleClock(), MessageStore(), lambda: False)
    point = Point("relay", "postgres", "SELECT", "outbox")
    traffic.background[Signature(point, RequestOutcome(shape="SELECT 0"))] = [0.1, 0.2, 0.3]
    traffic.background[Signature(point, RequestOutcome(shape="SELECT"))] = [0.0, 0.4]
    assert sorted(traffic.polls("relay")[point]) == [0.0, 0.1, 0.2, 0.3, 0.4]
