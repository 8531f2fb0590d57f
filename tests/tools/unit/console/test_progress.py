"""Epoch and lag in the console, for members that differ and for responses without progress data."""

import pytest

from quorate.cluster.services import SERVICES
from quorate.cluster.services.table import Progress, Service
from quorate.console.progress import epoch, lag, progress_of

pytestmark = pytest.mark.slow

ADDRESS = ("10.0.0.1", 1)


def test_zxids_are_compared_within_the_latest_epoch() -> None:
    zxids = (0x200000009, 0x200000002, 0x1000000FF)
    peers = [progress_of(SERVICES["zookeeper"], ADDRESS, [b"", b"Zxid: 0x%x\n" % zxid]) for zxid in zxids]
    assert [(epoch(one, peers), lag(one, peers)) for one in peers] == [("2", "0"), ("2", "7"), ("1", "-")]


def test_lag_is_the_maximum_over_groups() -> None:
    peers = [Progress([3, 1], {"1": 10, "2": 5}), Progress([3, 3], {"1": 7, "2": 9}), Progress()]
    assert [(epoch(one, peers), lag(one, peers)) for one in peers] == [("1 to 3", "4"), ("3", "3"), ("-", "-")]


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize("response", [b"", b"-NOAUTH Authentication required.\r\n"])
def test_unusable_response_has_no_epoch_or_lag(service: str, response: bytes) -> None:
    found = progress_of(SERVICES[service], ADDRESS, [response, response])
    assert epoch(found, [found]) == lag(found, [found]) == "-"


def test_service_without_measure_has_no_epoch_or_lag() -> None:
    row = SERVICES["kv"]._replace(name="new", measure=Service._field_defaults["measure"])
    found = progress_of(row, ("127.0.0.1", 1), [b"hello"])
    assert (epoch(found, [found]), lag(found, [found])) == ("-", "-")
