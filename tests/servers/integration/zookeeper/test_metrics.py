"""The metrics that ZooKeeper dashboards read change with the events that they measure, on real members."""

import json
import re
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.limits import TIMEOUT_S
from tests.support.processes import four_letter_word, wait_until
from tests.support.zookeeper_wire import RawClient, create_body, path_watch_body, set_body

from quorate.cluster.services.zookeeper import fields
from quorate.common.address import split_host_port
from quorate.servers.zookeeper.protocol.constants import EPHEMERAL, Op
from quorate.testing import Member, ZooKeeperService

pytestmark = pytest.mark.slow

WRITES = 50

EVERYWHERE = (
    "cnt_commit_process_time",
    "cnt_dbinittime",
    "cnt_election_time",
    "cnt_fsynctime",
    "cnt_jvm_pause_time_ms",
    "cnt_proposal_ack_creation_latency",
    "cnt_propagation_latency",
    "cnt_read_commitproc_time_ms",
    "cnt_read_final_proc_time_ms",
    "cnt_readlatency",
    "cnt_sync_process_time",
    "cnt_unavailable_time",
    "cnt_updatelatency",
    "fsync_threshold_exceed_count",
    "looking_count",
    "max_client_response_size",
    "request_commit_queued",
    "response_bytes",
    "sync_processor_request_queued",
)
LEADER = (
    "cnt_close_session_prep_time",
    "cnt_leader_unavailable_time",
    "cnt_prep_process_time",
    "cnt_quorum_ack_latency",
    "commit_count",
    "diff_count",
    "proposal_count",
    "stale_sessions_expired",
)
FOLLOWER = (
    "cnt_commit_propagation_latency",
    "cnt_follower_sync_time",
    "cnt_node_changed_watch_count",
    "cnt_proposal_latency",
    "learner_commit_received_count",
    "learner_proposal_received_count",
    "watch_bytes",
)


class Served:
    """An ensemble that has served a mixed workload. ``seconds`` is the total duration, including startup."""

    def __init__(self, ensemble: ZooKeeperService, seconds: float) -> None:
        self.ensemble = ensemble
        self.leader = ensemble.leader
        self.followers = ensemble.followers
        self.seconds = seconds

    def fetch(self, member: Member, path: str) -> bytes:
        with urllib.request.urlopen(f"http://127.0.0.1:{member.ports['admin']}{path}") as response:
            return bytes(response.read())


def report(member: Member, word: str) -> dict[str, str]:
    return fields(four_letter_word(*split_host_port(member.address), word))


def metrics(member: Member) -> dict[str, str]:
    return {name.removeprefix("zk_"): value for name, value in report(member, "mntr").items()}


@pytest.fixture(scope="module")
def served() -> Iterator[Served]:
    settings = {"admin.idleTimeout": "0", "fsync.warningthresholdms": "0"}  # An idle timeout of 0 is no limit.
    began = time.monotonic()
    with running_cluster(zookeeper=zookeeper_spec(3, settings)) as cluster:
        ensemble = cluster.zookeeper
        for member in ensemble.members:
            work(member)
        leader = ensemble.leader
        # The sessions may expire in different ticks. Each expiry is a write, which changes the metrics.
        wait_until(lambda: metrics(leader)["ephemerals_count"] == "0", TIMEOUT_S, "all abandoned sessions expire")
        wait_until(lambda: len({report(member, "srvr")["Zxid"] for member in ensemble}) == 1, TIMEOUT_S, "equal zxids")
        wait_until(
            lambda: all(metrics(member)["cnt_jvm_pause_time_ms"] != "0" for member in ensemble.members),
            TIMEOUT_S,
            "each member measured its event loop lag",
        )
        yield Served(ensemble, time.monotonic() - began)


def work(member: Member) -> None:
    """Send writes each followed by a read, trigger a watch, close one session and leave another to expire."""
    path = f"/{member.name.rpartition('/')[2]}"
    with RawClient(*split_host_port(member.address)) as client:
        assert client.call(Op.CREATE, create_body(path))[-1].err == 0
        client.call(Op.GET_DATA, path_watch_body(path, True))
        for _ in range(WRITES):
            client.send(Op.SET_DATA, set_body(path, b"x" * 100))
            client.send(Op.GET_DATA, path_watch_body(path))
        client.read_until(client.xid)
        client.call(Op.CLOSE_SESSION)
    left = RawClient(*split_host_port(member.address), timeout_ms=4000)
    left.call(Op.CREATE, create_body(f"{path}-left", flags=EPHEMERAL))
    left.close()


def test_workload_updates_metrics(served: Served) -> None:
    for member in served.ensemble.members:
        shown = metrics(member)
        expected = EVERYWHERE + (LEADER if member == served.leader else FOLLOWER)
        assert [name for name in expected if float(shown[name]) <= 0] == [], member.name
        assert int(shown["cnt_propagation_latency"]) >= 3 * WRITES, "counts the transactions of all members"
        assert int(shown["request_commit_queued"]) >= 3 * WRITES
        assert int(shown["max_client_response_size"]) >= 16 + 4 + 100 + 68, "header, data and stat"
        assert int(shown["max_client_response_size"]) < 1000


def test_times_are_milliseconds(served: Served) -> None:
    """No step can take longer than the whole run, and disk operations take more than zero time."""
    for member in served.ensemble.members:
        shown = metrics(member)
        for name in ("commit_process_time", "dbinittime", "fsynctime", "sync_process_time", "unavailable_time"):
            assert float(shown[f"max_{name}"]) <= served.seconds * 1000, name
        assert 0 < float(shown["avg_fsynctime"]) <= served.seconds * 1000


def test_slow_syncs_are_counted_as_they_are_logged(served: Served) -> None:
    member = served.followers[0]
    logged = Path(member.log).read_text().count("/version-2/log.")
    assert logged > 0
    assert int(metrics(member)["fsync_threshold_exceed_count"]) >= logged


def test_mntr_admin_server_and_prometheus_agree(served: Served) -> None:
    for member in (served.leader, served.followers[0]):
        mntr = metrics(member)
        admin = json.loads(served.fetch(member, "/commands/monitor"))
        assert set(mntr) == set(admin) - {"command", "error"}
        families = text_string_to_metric_families(served.fetch(member, "/metrics").decode())
        scraped = {sample.name: sample.value for family in families for sample in family.samples if not sample.labels}
        summaries = {name.removeprefix("cnt_") for name in mntr if name.startswith("cnt_")}
        assert {name for name in summaries if f"{name}_count" not in scraped or f"{name}_sum" not in scraped} == set()
        parts = {f"{part}_{name}" for name in summaries for part in ("avg", "min", "max", "cnt", "sum")}
        plain = {name for name in mntr if name not in parts and not re.match(r"p\d+_", name)}
        assert plain - set(scraped) == {"version", "server_state", "peer_state"}
        for name in ("proposal_count", "commit_count", "diff_count", "znode_count", "cnt_updatelatency"):
            other = f"{name.removeprefix('cnt_')}_count" if name.startswith("cnt_") else name
            assert float(mntr[name]) == admin[name] == scraped[other], name
