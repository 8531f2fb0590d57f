"""The page's epoch and lag, for members that differ and for answers that tell nothing."""

import pytest

from quorate.cluster.services import SERVICES
from quorate.cluster.services.table import Progress, Service
from quorate.dashboard.progress import epoch, lag, progress_of

ADDRESS = ("10.0.0.1", 1)


def test_zxids_are_compared_within_the_latest_epoch() -> None:
    zxids = (0x200000009, 0x200000002, 0x1000000FF)
    peers = [progress_of(SERVICES["zookeeper"], ADDRESS, [b"", b"Zxid: 0x%x\n" % zxid]) for zxid in zxids]
    assert [(epoch(one, peers), lag(one, peers)) for one in peers] == [("2", "0"), ("2", "7"), ("1", "-")]


def test_a_lead_in_one_group_does_not_hide_a_lag_in_another() -> None:
    peers = [Progress([3, 1], {"1": 10, "2": 5}), Progress([3, 3], {"1": 7, "2": 9}), Progress()]
    assert [(epoch(one, peers), lag(one, peers)) for one in peers] == [("1 to 3", "4"), ("3", "3"), ("-", "-")]


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize("response", [b"", b"-NOAUTH Authentication required.\r\n"])
def test_a_member_that_tells_nothing_has_neither(service: str, response: bytes) -> None:
    found = progress_of(SERVICES[service], ADDRESS, [response, response])
    assert epoch(found, [found]) == lag(found, [found]) == "-"


def test_a_row_without_a_measure_shows_neither_epoch_nor_lag() -> None:
    row = SERVICES["kv"]._replace(name="new", measure=Service._field_defaults["measure"])
    found = progress_of(row, ("127.0.0.1", 1), [b"hello"])
    assert (epoch(found, [found]), lag(found, [found])) == ("-", "-")
