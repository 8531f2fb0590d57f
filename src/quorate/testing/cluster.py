"""A local cluster that lives as long as a test or a test session needs it."""

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType

from quorate.cluster.control_client import ClusterError
from quorate.errors import UsageError
from quorate.testing.kafka import Kafka
from quorate.testing.parts import SERVICE_TYPES, ServiceSet
from quorate.testing.redis import Redis, Sentinel
from quorate.testing.store import Kv, Registry
from quorate.testing.zookeeper import ZooKeeper

_STOP_SECONDS = 20.0


class Cluster:
    """A cluster of real processes on this machine, with its own ports and data directory.

    It runs from ``start`` to ``close``, or inside ``with`` or ``async with``. It also ends when this process exits for
    any reason. Methods block until they have taken effect; call them through ``asyncio.to_thread`` from a coroutine.
    """

    def __init__(
        self,
        *,
        zookeeper: int = 0,
        kv: int = 0,
        registry: int = 0,
        sentinel: int = 0,
        kafka: int = 0,
        data_dir: str | os.PathLike[str] | None = None,
    ) -> None:
        """Choose the services to start. Each count is 1, 3 or 5, and all non-zero counts must be equal.

        Args:
            zookeeper: The number of ZooKeeper servers.
            kv: The number of key-value store members.
            registry: The number of registry members. This also starts the store and ZooKeeper.
            sentinel: The number of sentinels. As many real Redis or Valkey servers are started: a master and its
                replicas.
            kafka: The number of Kafka nodes.
            data_dir: A directory that is kept after ``close``. By default, a temporary one is used.

        Raises:
            UsageError: No service was chosen, or the counts are invalid.
        """
        wanted = {"zookeeper": zookeeper, "kv": kv, "registry": registry, "sentinel": sentinel, "kafka": kafka}
        request = {name: count for name, count in wanted.items() if count}
        sizes = set(request.values())
        if not request:
            raise UsageError(
                f"the cluster has no service; expected one of {', '.join(wanted)}, such as Cluster(zookeeper=3)"
            )
        if len(sizes) > 1 or not sizes <= {1, 3, 5}:
            raise UsageError(f"members of a cluster are 1, 3 or 5, the same for each service, found {request}")
        self._nodes = sizes.pop()
        self._services = list(
            dict.fromkeys(part for name in request for part in (SERVICE_TYPES[name].name, *SERVICE_TYPES[name].needs))
        )
        self._given_data_dir = None if data_dir is None else os.fspath(data_dir)
        self._parts: ServiceSet | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self.data_dir = ""

    def start(self) -> "Cluster":
        """Start the cluster, and return it once all members are serving.

        Raises:
            ClusterError: The cluster could not start.
        """
        self.data_dir = self._given_data_dir or tempfile.mkdtemp(prefix="quorate-testing-")
        command = [sys.executable, "-m", "quorate", "up", "--with-parent", "--faults", "--data-dir", self.data_dir]
        command += ["--nodes", str(self._nodes), "--services", ",".join(self._services)]
        with tempfile.TemporaryFile() as output:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=output)
            try:
                assert self._process.stdout is not None
                if self._process.stdout.readline() != b"ready\n":
                    self._process.wait()
                    output.seek(0)
                    lines = output.read().decode("utf-8", "replace").splitlines()
                    raise ClusterError(f"the cluster does not start: {lines[-1] if lines else 'no output'}")
                self._parts = ServiceSet(self.data_dir)
            except BaseException:
                self.close()
                raise
        return self

    def _running(self) -> ServiceSet:
        if self._parts is None:
            raise ClusterError("the cluster is not running; use it inside `with`, or call start()")
        return self._parts

    @property
    def zookeeper(self) -> ZooKeeper:
        """The ZooKeeper ensemble."""
        return self._running().get(ZooKeeper)

    @property
    def kv(self) -> Kv:
        """The key-value store."""
        return self._running().get(Kv)

    @property
    def registry(self) -> Registry:
        """The service registry, with its Consul and Eureka addresses."""
        return self._running().get(Registry)

    @property
    def sentinel(self) -> Sentinel:
        """The sentinels."""
        return self._running().get(Sentinel)

    @property
    def redis(self) -> Redis:
        """The Redis servers that the sentinels monitor."""
        return self._running().get(Redis)

    @property
    def kafka(self) -> Kafka:
        """The Kafka brokers."""
        return self._running().get(Kafka)

    def reset(self) -> None:
        """Delete the data of every service, without a restart."""
        self._running().reset()

    def heal(self) -> None:
        """Undo all cuts and delays, and restart or resume all members. Return once all of them are serving."""
        control = self._running().control
        control.request("heal")
        for row in control.request("members"):
            control.request("resume" if row["pid"] else "start", member=row["name"])
        control.request("serve")

    @property
    def faults(self) -> Sequence[tuple[float, str]]:
        """The injected faults: the time in seconds since the Unix epoch, and a description."""
        return self._running().control.faults

    def logs(self) -> dict[str, Path]:
        """Return the path of each member's log, by member name."""
        return {row["name"]: Path(row["log"]) for row in self._running().control.request("members")}

    def close(self) -> None:
        """Stop all processes, and remove the temporary directory."""
        if self._parts is not None:
            self._parts.close()
            self._parts = None
        process, self._process = self._process, None
        if process is not None:
            process.terminate()
            try:
                process.wait(_STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
            assert process.stdout is not None
            process.stdout.close()
        if self._given_data_dir is None and self.data_dir:
            shutil.rmtree(self.data_dir, ignore_errors=True)

    def __enter__(self) -> "Cluster":
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    async def __aenter__(self) -> "Cluster":
        return await asyncio.to_thread(self.start)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self.close)
