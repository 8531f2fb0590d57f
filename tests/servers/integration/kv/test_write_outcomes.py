"""The outcome that the client reports for a write that got no response."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.support.flaky_proxy import FlakyProxy
from tests.support.kv_cluster import KvCluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.clients.kv import DeadlineExceededError, sessions
from quorate.common.time_units import SECOND


@pytest.fixture
def proxied(tmp_path: Path) -> Iterator[tuple[FlakyProxy, KvCluster]]:
    """Yield a proxy, and a single member that clients can reach only through it."""
    with FlakyProxy(0.0) as proxy, KvCluster(tmp_path, 1, fronts={1: proxy.address}, started=False) as cluster:
        proxy.target = cluster.client_address(1)
        cluster.start(1)
        cluster.wait()
        yield proxy, cluster


def test_sent_write_with_lost_response_has_unknown_outcome(
    proxied: tuple[FlakyProxy, KvCluster],
) -> None:
    """The write is sent on the open connection, its response is lost, and reconnecting fails."""
    proxy, cluster = proxied
    with cluster.client() as kv, cluster.client() as other:
        assert kv.put("k", b"before") == 1
        proxy.chance = 1.0
        with pytest.raises(DeadlineExceededError, match="the write may or may not have been applied") as caught:
            kv.put("k", b"after", timeout=1.0)
        assert caught.value.maybe_done
        proxy.chance = 0.0
        wait_until(
            lambda: (item := other.get("k")) is not None and item.value == b"after", TIMEOUT_S, "the write is applied"
        )


def test_unsent_write_is_reported_as_not_applied(proxied: tuple[FlakyProxy, KvCluster]) -> None:
    _, cluster = proxied
    with cluster.client() as kv:
        assert kv.put("k", b"before") == 1
        cluster.kill(1)
        with pytest.raises(DeadlineExceededError):
            kv.get("k", timeout=1.0)
        with pytest.raises(DeadlineExceededError) as caught:
            kv.put("k", b"after", timeout=1.0)
        assert not caught.value.maybe_done


@pytest.mark.slow
def test_first_write_outlasts_an_attempt_to_open_its_session(
    proxied: tuple[FlakyProxy, KvCluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy, cluster = proxied
    with cluster.client() as kv, ThreadPoolExecutor(1) as pool:
        assert kv.get("k") is None
        proxy.chance = 1.0
        with monkeypatch.context() as patch:
            patch.setattr(sessions, "_OPEN_TIMEOUT", SECOND // 10)
            patient = pool.submit(kv.put, "k", b"value")
            with pytest.raises(DeadlineExceededError) as caught:
                kv.put("other", b"value", timeout=1.0)
        proxy.chance = 0.0
        assert patient.result() == 1
        assert not caught.value.maybe_done
