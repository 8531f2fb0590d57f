"""The long-life workload of Sentinel: three Quorate sentinels, three Redis servers, and redis-py."""

import contextlib
import socket
import time

import pytest
import redis
from tests.servers.faults.longlife.harness import TIMEOUT, Server, Workload
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, DataServer, Fleet, SentinelNode, why_no

_KEYS = 50
_FORGET_SECONDS = 20
_IDLE_SECONDS = 3
_EVENTS = (
    *("monitor", "sdown", "odown", "new-epoch", "try-failover", "vote-for-leader", "elected-leader", "selected-slave"),
    *("promoted-slave", "failover-state-[a-z-]+", "failover-end", "switch-master", "config-update-from"),
    *("tilt", "failover-abort-not-elected"),  # these two on a busy machine
)


class Sentinel(Workload):
    JOBS = ("planned failover", "failover after a crash", "state saved", "notification script", "idle client timeout")
    SLOW_JOBS = ("replica forgotten", "sentinel forgotten")
    EXPECTED = (rf"# [+-]({'|'.join(_EVENTS)}) ", "it has not responded for too long")

    def start(self) -> None:
        if reason := why_no(REDIS):
            pytest.skip(reason)
        script = self.folder / "notify"
        self.notifications = self.folder / "notifications"
        self.notifications.touch()
        script.write_text(f'#!/bin/sh\necho "$1" >> {self.notifications}\n')
        script.chmod(0o700)
        lines = [
            f"timeout {_IDLE_SECONDS}",
            f"sentinel notification-script {MASTER_NAME} {script}",
            f"sentinel forget-replicas-after-milliseconds {MASTER_NAME} {_FORGET_SECONDS * 1000}",
            f"sentinel forget-sentinels-after-milliseconds {MASTER_NAME} {_FORGET_SECONDS * 1000}",
        ]
        self.fleet = self.stack.enter_context(Fleet(self.folder, [OURS] * 3, lines=lambda kind: lines))
        self.fleet.ready()
        sentinels = redis.Sentinel(self.fleet.addresses, socket_timeout=TIMEOUT)
        self.master = sentinels.master_for(MASTER_NAME, decode_responses=True)
        self.model: dict[str, str] = {}
        self.epoch = 0
        self.next_failover = 3
        """The round in which the next failover is due."""
        self.idle: dict[int, socket.socket] = {}
        self.stack.callback(self._close_idle)
        # An extra replica and an extra sentinel join and leave repeatedly.
        self.extra_replica = DataServer(self.folder / "extra-replica", settings={"replica-priority": "0"})
        self.extra_sentinel = SentinelNode(self.folder / "extra-sentinel", REDIS)
        self.extra_config = self.extra_sentinel.config.read_text()
        for node in (self.extra_replica, self.extra_sentinel):
            self.stack.callback(node.kill)

    def servers(self) -> dict[str, Server]:
        nodes = enumerate(self.fleet.sentinels, 1)
        return {f"sentinel {number}": Server(node.process.pid, node.process.log) for number, node in nodes}

    def _close_idle(self) -> None:
        for connection in self.idle.values():
            connection.close()

    def round(self, number: int) -> None:
        key, value = f"key-{number % _KEYS}", str(number)
        wait_until(lambda: self._write(key, value), TIMEOUT, "a write reaches all replicas")
        self.model[key] = value
        node = self.fleet.sentinels[number % 3]
        with node.client() as client, client.pubsub() as subscription:
            subscription.psubscribe(f"never-{number}-*")
            assert subscription.get_message(timeout=TIMEOUT)
        self.expect_expiry("idle client timeout", number, time.monotonic() + _IDLE_SECONDS - 1)
        self.idle[number] = socket.create_connection(node.address)
        self.idle[number].setblocking(False)
        for closed in self.observe_expiry("idle client timeout", [at for at, one in self.idle.items() if _open(one)]):
            self.idle.pop(closed).close()  # type: ignore[call-overload]  # an int
        # A failover restarts the timeout after which a replica is forgotten.
        if number >= self.next_failover and not self.pending("replica forgotten"):
            self.next_failover = number + 7
            self._fail_over(node, crash=self.jobs["planned failover"] > self.jobs["failover after a crash"])
        if self.slow:
            self._cycle_extra_nodes()
        self.jobs["notification script"] = self.notifications.read_text().count("+switch-master")

    def _write(self, key: str, value: str) -> bool:
        with contextlib.suppress(redis.RedisError):
            replicas = 3 if self.extra_replica.process.alive else 2
            return bool(self.master.pipeline(transaction=False).set(key, value).wait(replicas, 1000).execute()[1] >= 2)
        return False

    def _fail_over(self, node: SentinelNode, crash: bool) -> None:
        old = self.fleet.ready()
        if crash:
            old.kill()
        elif not node.try_execute("SENTINEL", "FAILOVER", MASTER_NAME):
            return  # the last failover has not ended yet
        self.fleet.switched(old)
        if crash:
            old.start()
        self.fleet.ready()
        self.jobs["failover after a crash" if crash else "planned failover"] += 1
        self.epoch = int(node.master()["config-epoch"])
        saved = f"sentinel config-epoch {MASTER_NAME} {self.epoch}\n"
        self.jobs["state saved"] += saved in node.config.read_text()
        self.verify()

    def _cycle_extra_nodes(self) -> None:
        """Start the extra replica and sentinel, kill each once it is known, and start it again once it is forgotten."""
        observer = self.fleet.sentinels[0]
        for job, node, known in (
            ("replica forgotten", self.extra_replica, observer.replicas()),
            ("sentinel forgotten", self.extra_sentinel, observer.sentinels()),
        ):
            ports = [int(entry["port"]) for entry in known]
            self.observe_expiry(job, ports)
            if node.process.alive and node.port in ports:
                node.kill()
                # The timeout runs from the node's last response.
                self.expect_expiry(job, node.port, time.monotonic() + _FORGET_SECONDS / 2)
            elif not node.process.alive and not self.pending(job):
                host, port = self.fleet.master().address
                if node is self.extra_sentinel:
                    node.config.write_text(f"{self.extra_config}sentinel monitor {MASTER_NAME} {host} {port} 4\n")
                node.start()
                if node is self.extra_replica:
                    node.execute("REPLICAOF", host, port)

    def verify(self) -> None:
        with self.fleet.master().client() as client:
            assert dict(zip(self.model, client.mget(list(self.model)), strict=True)) == self.model
        assert max(int(node.master()["config-epoch"]) for node in self.fleet.sentinels) >= self.epoch

    def restart(self) -> None:
        for node in self.fleet.sentinels:
            node.kill()
        for node in self.fleet.sentinels:
            node.start()


def _open(connection: socket.socket) -> bool:
    try:
        return bool(connection.recv(1))
    except BlockingIOError:
        return True
