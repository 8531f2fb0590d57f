"""The long-life workload of ZooKeeper: three members and kazoo."""

import time
from typing import Any

from kazoo.client import KazooClient
from tests.servers.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.ensembles import OURS, Ensemble
from tests.support.zookeeper_wire import RawClient, create_body

from quorate.clients.zookeeper import requests
from quorate.servers.zookeeper.protocol.constants import Op

SETTINGS = {
    "tickTime": "250",
    "initLimit": "240",
    "syncLimit": "120",
    "maxSessionTimeout": "60000",
    "snapCount": "100",
    "preAllocSize": "64",
    "autopurge.purgeInterval": "1s",
    "extendedTypesEnabled": "true",
    "znode.container.checkIntervalMs": "250",
}
OPEN_PORT = "open to the network without authentication"
_KEYS = 40
_TTL_MS = 1000
_SESSION_MS = 3000
_EPHEMERAL = 1


def servers_of(ensemble: Ensemble) -> dict[str, Server]:
    return {
        f"zookeeper {member.sid}": Server(member.process.pid, member.process.log, member.folder)
        for member in ensemble.members
    }


def restart_all(ensemble: Ensemble) -> None:
    for member in ensemble.members:
        member.kill()
    ensemble.start()


class ZooKeeper(Workload):
    JOBS = (
        *("snapshot", "snapshot purge", "log roll", "log purge"),
        *("session expiry", "TTL node expiry", "container removal", "watch"),
    )
    # A crash may leave one member with a proposal that was never committed.
    EXPECTED_AT_START = (OPEN_PORT, r"truncating the log after \w+, as the leader requests")

    def start(self) -> None:
        self.ensemble = self.stack.enter_context(Ensemble([OURS] * 3, self.folder, SETTINGS))
        self.model: dict[str, tuple[bytes, int]] = {}
        """Data and version of the children of /data."""
        self.client = self._connect(self.ensemble.addresses)
        self.stack.callback(lambda: self._close(self.client))
        for path in ("/data", "/short"):
            self.client.create(path)
        self.client.create("/long-session", ephemeral=True)

    def servers(self) -> dict[str, Server]:
        return servers_of(self.ensemble)

    @staticmethod
    def _connect(addresses: str) -> Any:
        client = KazooClient(addresses, timeout=TIMEOUT)
        client.start(TIMEOUT)
        return client

    @staticmethod
    def _close(client: Any) -> None:
        client.stop()
        client.close()

    def round(self, number: int) -> None:
        member = self.ensemble.members[number % 3]
        self._write(number)
        # This short session leaves behind a watch that never fires.
        visitor = self._connect(member.address)
        visitor.exists(f"/never-{number}", watch=lambda event: None)
        visitor.create(f"/short/visitor-{number}", ephemeral=True)
        self._close(visitor)
        self._abandon(number, member.host, member.client_port)
        self.client.sync("/short")
        present = self.client.get_children("/short")
        assert f"visitor-{number}" not in present
        for job in ("session expiry", "TTL node expiry", "container removal"):
            self.observe_expiry(job, present)
        folder = self.ensemble.members[0].folder / "version-2"
        self.observe_files("snapshot", "snapshot purge", folder, "snapshot.*")
        self.observe_files("log roll", "log purge", folder, "log.*")
        assert self.client.exists("/long-session"), "a session with heartbeats has expired"
        if number % 20 == 0:
            self.verify()

    def _write(self, number: int) -> None:
        self.client.get_children("/data", watch=lambda event: self.jobs.update(["watch"]))
        transaction = self.client.transaction()
        name, data = f"new-{number}", b"%d " % number * 50
        transaction.create(f"/data/{name}", data)
        self.model[name] = (data, 0)
        if number >= _KEYS:
            old = f"new-{number - _KEYS}"
            transaction.delete(f"/data/{old}", self.model.pop(old)[1])
        assert not [result for result in transaction.commit() if isinstance(result, Exception)]
        for name in list(self.model)[number % 4 :: 4]:
            self.model[name] = (data, self.client.set(f"/data/{name}", data, self.model[name][1]).version)

    def _abandon(self, number: int, host: str, port: int) -> None:
        """Leave a session, a TTL node and an empty container behind. kazoo can create neither of the last two."""
        began = time.monotonic()
        with RawClient(host, port, timeout_ms=_SESSION_MS, timeout=TIMEOUT) as raw:
            for request in (
                requests.create(f"/short/ttl-{number}", ttl_ms=_TTL_MS),
                requests.create(f"/short/container-{number}", container=True),
            ):
                assert not raw.call(request.op, request.body)[-1].err
            for path in (f"/short/container-{number}/child", f"/short/session-{number}"):
                assert not raw.call(Op.CREATE, create_body(path, flags=_EPHEMERAL))[-1].err
        self.expect_expiry("TTL node expiry", f"ttl-{number}", began + _TTL_MS / 1000)
        self.expect_expiry("session expiry", f"session-{number}", began + _SESSION_MS / 1000)
        self.expect_expiry("container removal", f"container-{number}", began + _SESSION_MS / 1000)

    def verify(self) -> None:
        for member in self.ensemble.members:
            client = self._connect(member.address)
            try:
                client.sync("/data")
                found = {name: client.get(f"/data/{name}") for name in client.get_children("/data")}
            finally:
                self._close(client)
            assert {name: (data, stat.version) for name, (data, stat) in found.items()} == self.model

    def before_crash(self) -> None:
        self._close(self.client)

    def restart(self) -> None:
        restart_all(self.ensemble)
