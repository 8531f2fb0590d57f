"""How the ZooKeeper driver handles responses that a real ensemble rarely sends."""

from collections.abc import Sequence

import pytest

from quorate.clients.zookeeper import Reply
from quorate.transactions.drivers.ensemble import Ensemble, EnsembleError, Rejection, check, describe_rejection

UNKNOWN_ERROR = -999
"""An error code from a newer server version."""


class NewerServer:
    name, chroot = "there", ""

    def request(self, requests: Sequence[object], seconds: float) -> Sequence[Reply]:
        return [Reply(UNKNOWN_ERROR) for _ in requests]

    def close(self) -> None:
        return


def test_unknown_error_is_reported_by_code() -> None:
    with pytest.raises(EnsembleError, match=r"^ZooKeeper at there: error -999$"):
        Ensemble(NewerServer(), 1.0).request(check("/a"))
    assert describe_rejection(check("/a"), Rejection(UNKNOWN_ERROR)) == "znode /a: error -999"
