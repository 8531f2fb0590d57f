"""The fixtures of the tests of this folder."""

import pytest
from tests.libraries.support.bank import TRANSACTION_TIMEOUT
from tests.libraries.support.bank_fixtures import bank, decisions, servers

from quorate.transactions.logs.zookeeper import ZooKeeperLog

__all__ = ["bank", "decisions", "servers"]


@pytest.fixture(autouse=True)
def patient_zookeeper_log(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the log's default timeout. Under load, Apache's server has stalled for longer."""
    if {"ensemble", "place"} & set(request.fixturenames):
        monkeypatch.setitem(ZooKeeperLog.__init__.__kwdefaults__ or {}, "timeout", TRANSACTION_TIMEOUT)
