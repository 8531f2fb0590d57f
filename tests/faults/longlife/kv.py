"""The long-life workload of the key-value store: three members, Quorate's client and py-consul."""

import subprocess
import sys
import time
import urllib.request
from collections import Counter

import consul
import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.kv_cluster import KvCluster
from tests.support.processes import wait_until

from quorate.kv.client.errors import CompactedError

SETTINGS = """history = 50
snapshot_mib = 1
journal_segment_mib = 1
election_timeout_ms = 3000
heartbeat_ms = 200
consul.session_ttl_min = "1s"
"""
_KEYS = 20
_LARGE = 64 << 10
_LEASE_SECONDS = 3
_SESSION_SECONDS = 2
"""The session TTL. Consul expires a session after twice its TTL."""
_LOCK_DELAY_SECONDS = 1
_CRASHING_CLIENT = f"""
import os, sys
from quorate.kv.client.sync import Client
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
        *("lease expiry", "Consul session expiry", "lock delay expiry", "watch"),
    )
    SLOW_JOBS = ("client session expiry",)

    def start(self) -> None:
        self.cluster = self.stack.enter_context(KvCluster(self.folder, settings=SETTINGS, started=False))
        start_all(self.cluster)
        self.client = self.stack.enter_context(self.cluster.client(TIMEOUT))
        self.agents = [consul.Consul("127.0.0.1", ports[2]) for ports in self.cluster.ports.values()]
        self.model: dict[str, bytes] = {}
        self.before = metrics_of(self.cluster)
        self.lease = self.client.lease(30)
        self.client.put("held", b"", lease=self.lease)
        self.session = self.agents[0].session.create(ttl=30, lock_delay=0)
        self.client.put("data/watched", b"")
        self.events = self.client.watch("data/watched", after=self.client.list("data/watched")[0].modified)
        self.stack.callback(self.events.close)  # type: ignore[attr-defined]  # a generator

    def servers(self) -> dict[str, Server]:
        return servers_of(self.cluster)

    def round(self, number: int) -> None:
        agent = self.agents[number % 3]
        self._write(number, agent)
        self._abandon(number, agent)
        present = {item.key for item in self.client.list("brief/")}
        self.observe_expiry("lease expiry", present)
        self.observe_expiry("Consul session expiry", present)
        assert agent.session.renew(self.session)
        delayed = [key for key in self.pending("lock delay expiry") if key in present or not self._lock(agent, key)]
        self.observe_expiry("lock delay expiry", delayed)
        assert self.client.get("held") is not None, "a lease with heartbeats has expired"
        data = self.folder / "kv" / "1" / "data"
        self.observe_files("snapshot", "snapshot removal", data, "snapshots/snapshot-*")
        self.observe_files("journal roll", "journal trimming", data, "journal/*")
        if number % 4 == 0:
            self._observe_metrics()
        if number % 20 == 0:
            self.verify()

    def _write(self, number: int, agent: consul.Consul) -> None:
        value = b"%d " % number
        for prefix in ("data", "more"):
            large = f"{prefix}/large-{number % 4}"
            self.model[large] = value.ljust(_LARGE, b".")
            self.client.put(large, self.model[large])
            self.model[f"{prefix}/{number}"] = value
            assert agent.kv.put(f"{prefix}/{number}", value, cas=0)
            if self.model.pop(old := f"{prefix}/{number - _KEYS}", None):
                assert self.client.delete(old, version=1)
        self.model["data/watched"] = value
        self.client.transact(lambda transaction: transaction.put("data/watched", value))
        event = next(self.events)
        assert event.item is not None
        assert event.item.value == value
        self.jobs["watch"] += 1
        # Run a blocking query that times out.
        key = f"never/{number}"
        assert agent.kv.get(key, index=agent.kv.get(key)[0], wait="10ms")[1] is None

    def _abandon(self, number: int, agent: consul.Consul) -> None:
        began = time.monotonic()
        key = f"brief/lock-{number}"
        body = {"TTL": f"{_SESSION_SECONDS}s", "LockDelay": f"{_LOCK_DELAY_SECONDS}s", "Behavior": "delete"}
        # py-consul rejects a TTL below 10 s.
        session = agent.http.session.put(f"{agent.http.base_uri}/v1/session/create", json=body).json()["ID"]
        assert agent.kv.put(key, b"", acquire=session)
        self.expect_expiry("Consul session expiry", key, began + 2 * _SESSION_SECONDS)
        self.expect_expiry("lock delay expiry", key, began + 2 * _SESSION_SECONDS + _LOCK_DELAY_SECONDS)
        if number % 20 == 0:
            keys = [f"brief/lease-{number}-{index}" for index in range(3)]
            subprocess.run(
                [sys.executable, "-c", _CRASHING_CLIENT, ",".join(self.cluster.addresses), *keys], check=True
            )
            for key in keys:
                self.expect_expiry("lease expiry", key, began + _LEASE_SECONDS)

    def _lock(self, agent: consul.Consul, key: object) -> bool:
        """Return whether the key can be locked, and delete it again."""
        return bool(agent.kv.put(key, b"", acquire=self.session) and agent.kv.delete(key))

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
        for agent in self.agents:
            items = [item for prefix in ("data/", "more/") for item in agent.kv.get(prefix, recurse=True)[1]]
            assert {item["Key"]: item["Value"] for item in items} == self.model
        if self.jobs["history compaction"] > 2:
            with pytest.raises(CompactedError):
                self.client.get("held", revision=1)

    def restart(self) -> None:
        restart_all(self.cluster)
