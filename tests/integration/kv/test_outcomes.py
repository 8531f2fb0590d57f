"""What a client says of a write whose answer never came."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.flaky_proxy import FlakyProxy
from tests.support.kv_cluster import TIMEOUT_S, KvCluster
from tests.support.processes import wait_until

from quorate.kv.client import DeadlineExceededError


@pytest.fixture
def cut(tmp_path: Path) -> Iterator[tuple[FlakyProxy, KvCluster]]:
    """A member that clients reach through a proxy alone."""
    with FlakyProxy(0.0) as cutter, KvCluster(tmp_path, 1, fronts={1: cutter.address}, started=False) as cluster:
        cutter.target = cluster.client_address(1)
        cluster.start(1)
        cluster.wait()
        yield cutter, cluster


def test_a_write_that_was_sent_once_may_be_done_though_nobody_could_be_asked_again(
    cut: tuple[FlakyProxy, KvCluster],
) -> None:
    """It goes out at once over the connection that is there; its answer is lost, and no other connection is to be had."""
    cutter, cluster = cut
    with cluster.client() as kv, cluster.client() as other:
        assert kv.put("k", b"before") == 1
        cutter.chance = 1.0
        with pytest.raises(DeadlineExceededError, match="the write may or may not have been applied") as caught:
            kv.put("k", b"after", timeout=1.0)
        assert caught.value.maybe_done
        cutter.chance = 0.0
        wait_until(lambda: (item := other.get("k")) is not None and item.value == b"after", TIMEOUT_S, "it is done")


def test_a_write_that_could_never_be_sent_is_surely_not_done(cut: tuple[FlakyProxy, KvCluster]) -> None:
    _, cluster = cut
    with cluster.client() as kv:
        assert kv.put("k", b"before") == 1
        cluster.kill(1)
        with pytest.raises(DeadlineExceededError):
            kv.get("k", timeout=1.0)
        with pytest.raises(DeadlineExceededError) as caught:
            kv.put("k", b"after", timeout=1.0)
        assert not caught.value.maybe_done
