"""The ZooKeeper driver when its connection fails in the middle of a batch."""

import threading
from typing import Any

import pytest

from quorate.transactions.drivers.ensemble import EnsembleError, replace
from quorate.transactions.drivers.zookeeper import OwnConnection
from quorate.zookeeper.client import UnsentError


class FlappingEvent(threading.Event):
    """A connection event whose ``wait`` succeeds although ``is_set`` has just reported no connection."""

    def is_set(self) -> bool:
        return False


def test_partially_sent_batch_is_not_resent() -> None:
    """The first write may have been applied, in which case a second attempt would be rejected."""
    sent: list[Any] = []

    class Full:
        def send(self, request: Any, done: Any) -> None:
            if len(sent) % 2:
                sent.append(None)
                raise UnsentError("many requests wait for their replies")
            sent.append(request)

    address = OwnConnection("zookeeper://127.0.0.1:1")
    # the fake has only the methods that are used
    client, address._client = address._client, Full()  # type: ignore[assignment]
    address._connected = FlappingEvent()
    threading.Event.set(address._connected)
    try:
        with pytest.raises(EnsembleError, match="many requests wait"):
            address.request([replace("/a", b"1", 0), replace("/b", b"1", 0)], 0.5)
        assert len(sent) == 2
    finally:
        address._client = client
        address.close()
