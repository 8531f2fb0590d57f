"""The long-life workload of the key-value store: three members and Quorate's client."""

import subprocess
import sys
import time
import urllib.request
from collections import Counter

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.servers.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.kv_cluster import KvCluster
from tests.support.processes import wait_until

from quorate.clients.kv.errors import CompactedError

SETTINGS = """history = 50
snapshot_mib = 1
journal_segment_mib = 1
election_timeout_ms = 3000
heartbeat_ms = 200
"""
_KEYS = 20
_LARGE = 64 << 10
_LEASE_SECONDS = 3
_CRASHING_CLIENT = f"""
import os, sys
from quorate.clients.kv.sync import Client
client = Client(sys.argv[1], timeout={TIMEOUT})
for key in sys.argv[2:]:
    client.put(key, b"", lease=client.lease({_LEASE_SECONDS}))
os._exit(0)
"""


def servers_of(cluster: KvCluster) -> dict[str, Server]:
    return {
        f"kv {sid}": Server(process.pid, cluster.folder / f"{sid}.log", cluster.folder / "kv" / str(sid))
        for sid, process in cluster.processes.items()
    }


def start_all(cluster: KvCluster) -> None:
    for sid in cluster.ports:
        cluster.start(sid)
    wait_until(lambda: all(map(cluster.status, cluster.ports)), 2 * TIMEOUT, "all members listen")
    cluster.steady()


def restart_all(cluster: KvCluster) -> None:
    for sid in cluster.ports:
        cluster.kill(sid)
    start_all(cluster)


def metrics_of(cluster: KvCluster) -> Counter[str]:
    """Return the metrics of the first member."""
    with urllib.request.urlopen(f"http://{cluster.http(1)}/metrics", timeout=TIMEOUT) as response:
        families = text_string_to_metric_families(response.read().decode())
    found = Counter[str]()
    for family in families:
        found[family.name] = int(sum(sample.value for sample in family.samples))
    return found


class Store(Workload):
    JOBS = (
        *("snapshot", "snapshot removal", "journal roll", "journal trimming", "history compaction"),
        *("lease expiry", "watch"),
    )
    SLOW_JOBS = ("client session expiry",)

    def start(self) -> None:
        self.cluster = self.stack.enter_context(KvCluster(self.folder, settings=SETTINGS, started=False))
        start_all(self.cluster)
        self.client = self.stack.enter_context(self.cluster.client(TIMEOUT))
        self.model: dict[str, bytes] = {}
        self.before = metrics_of(self.cluster)
        self.lease = self.client.lease(30)
        self.client.put("held", b"", lease=self.lease)
        self.client.put("data/watched", b"")
        self.events = self.client.watch("data/watched", after=self.client.list("data/watched")[0].modified)
        self.stack.callback(self.events.close)  # type: ignore[attr-defined]  # a generator

    def servers(self) -> dict[str, Server]:
        return servers_of(self.cluster)

    def round(self, number: int) -> None:
        self._write(number)
        self._abandon(number)
        present = {item.key for item in self.client.list("brief/")}
        self.observe_expiry("lease expiry", present)
        assert self.client.get("held") is not None, "a lease with heartbeats has expired"
        data = self.folder / "kv" / "1" / "data"
        self.observe_files("snapshot", "snapshot removal", data, "snapshots/snapshot-*")
        self.observe_files("journal roll", "journal trimming", data, "journal/*")
        if number % 4 == 0:
            self._observe_metrics()
        if number % 20 == 0:
            self.verify()

    def _write(self, number: int) -> None:
        value = b"%d " % number
        for prefix in ("data", "more"):
            large = f"{prefix}/large-{number % 4}"
            self.model[large] = value.ljust(_LARGE, b".")
            self.client.put(large, self.model[large])
            self.model[f"{prefix}/{number}"] = value
            self.client.put(f"{prefix}/{number}", value)
            if self.model.pop(old := f"{prefix}/{number - _KEYS}", None):
                assert self.client.delete(old, version=1)
        self.model["data/watched"] = value
        self.client.transact(lambda transaction: transaction.put("data/watched", value))
        event = next(self.events)
        assert event.item is not None
        assert event.item.value == value
        self.jobs["watch"] += 1

    def _abandon(self, number: int) -> None:
        began = time.monotonic()
        if number % 20 == 0:
            keys = [f"brief/lease-{number}-{index}" for index in range(3)]
            subprocess.run(
                [sys.executable, "-c", _CRASHING_CLIENT, ",".join(self.cluster.addresses), *keys], check=True
            )
            for key in keys:
                self.expect_expiry("lease expiry", key, began + _LEASE_SECONDS)

    def _observe_metrics(self) -> None:
        before, now = self.before, metrics_of(self.cluster)
        self.before = now
        self.jobs["history compaction"] += (
            now["quorate_kv_compacted_revision"] > before["quorate_kv_compacted_revision"]
        )
        self.jobs["client session expiry"] += now["quorate_kv_sessions"] < before["quorate_kv_sessions"]

    def verify(self) -> None:
        assert {
            item.key: item.value for prefix in ("data/", "more/") for item in self.client.list(prefix)
        } == self.model
        if self.jobs["history compaction"] > 2:
            with pytest.raises(CompactedError):
                self.client.get("held", revision=1)

    def restart(self) -> None:
        restart_all(self.cluster)
