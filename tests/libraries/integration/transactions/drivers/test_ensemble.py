"""The ZooKeeper driver when its connection fails in the middle of a batch."""

from contextlib import closing
from typing import Any

import pytest

from quorate.clients.zookeeper import Client, UnsentError
from quorate.transactions.drivers.ensemble import EnsembleError, replace
from quorate.transactions.drivers.zookeeper import OwnConnection


def test_partially_sent_batch_is_not_resent(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first write may have been applied, in which case a second attempt would be rejected."""
    sent: list[Any] = []

    def send(self: Client, request: Any, done: Any) -> None:
        if len(sent) % 2:
            sent.append(None)
            raise UnsentError("many requests wait for their replies")
        sent.append(request)

    with closing(OwnConnection("zookeeper://127.0.0.1:1")) as connection, monkeypatch.context() as patches:
        patches.setattr(Client, "send", send)
        patches.setattr(Client, "ready", True)
        with pytest.raises(EnsembleError, match="many requests wait"):
            connection.request([replace("/a", b"1", 0), replace("/b", b"1", 0)], 30)
        assert len(sent) == 2
