"""What a coordinator makes of answers that a real ensemble gives rarely."""

import threading
from collections.abc import Sequence
from typing import Any

import pytest

from quorate.transactions.drivers.ensemble import Ensemble, EnsembleError, Rejection, check, describe_rejection, replace
from quorate.transactions.drivers.zookeeper import OwnConnection
from quorate.zookeeper.client import Reply, UnsentError

NEWER = -999
"""An error of a server that is newer than we are."""


class Answers:
    name, chroot = "there", ""

    def request(self, requests: Sequence[object], seconds: float) -> Sequence[Reply]:
        return [Reply(NEWER) for _ in requests]

    def close(self) -> None:
        return


def test_an_error_that_we_do_not_know_is_told_by_its_number() -> None:
    with pytest.raises(EnsembleError, match=r"^ZooKeeper at there: error -999$"):
        Ensemble(Answers(), 1.0).request(check("/a"))
    assert describe_rejection(check("/a"), Rejection(NEWER)) == "znode /a: error -999"


class Flaps(threading.Event):
    """There is a connection, and just now there was none."""

    def is_set(self) -> bool:
        return False


def test_a_batch_of_which_some_was_sent_is_not_sent_again() -> None:
    """The first write may be done, and done twice it would be refused."""
    sent: list[Any] = []

    class Full:
        def send(self, request: Any, done: Any) -> None:
            if len(sent) % 2:
                sent.append(None)
                raise UnsentError("many requests wait for their replies")
            sent.append(request)

    address = OwnConnection("zookeeper://127.0.0.1:1")
    client, address._client = address._client, Full()  # type: ignore[assignment]  # as much of one as is used
    address._connected = Flaps()
    threading.Event.set(address._connected)
    try:
        with pytest.raises(EnsembleError, match="many requests wait"):
            address.request([replace("/a", b"1", 0), replace("/b", b"1", 0)], 0.5)
        assert len(sent) == 2
    finally:
        address._client = client
        address.close()
