"""Paxos hosts for a small test service, with real TCP and files, but on one event loop in one process."""

import asyncio
import json
from collections.abc import Callable, Hashable, Iterator
from pathlib import Path

from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import CorruptionError, QuorateError
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.servers.consensus.paxos.group import Limits
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import PEER, PaxosMember
from quorate.servers.consensus.state_machine import LogReplica, Restorer


class SnapshotRestorer:
    """The restorer for an incoming snapshot."""

    def __init__(self) -> None:
        self.data = b""
        self.values: list[str] = []

    def feed(self, piece: bytes) -> None:
        self.data += piece

    def assemble(self) -> tuple[()]:
        return ()

    def finish(self) -> None:
        try:
            self.values = json.loads(self.data)
        except ValueError as error:
            raise CorruptionError("snapshot", 0, str(error)) from None


class RecordingService:
    """A service that records the applied values in order."""

    def __init__(self, env: Environment, replica: LogReplica) -> None:
        self.replica = replica
        self.values: list[str] = []
        self.reads: dict[Hashable, str] = {}
        self.roles: list[tuple[int, bool]] = []

    def check(self, payload: bytes) -> None:
        """Accept every payload."""

    def apply(self, index: int, payload: bytes) -> None:
        self.values.append(payload.decode())

    def role_changed(self, leader: int, leading: bool) -> None:
        self.roles.append((leader, leading))

    def read_ready(self, key: Hashable) -> None:
        self.reads[key] = "ready"

    def read_failed(self, key: Hashable) -> None:
        self.reads[key] = "failed"

    def flush(self) -> None:
        """Do nothing, because the service has no clients."""

    def snapshot(self) -> Iterator[bytes]:
        data = json.dumps(self.values).encode()
        return iter([data[at : at + 1000] for at in range(0, len(data), 1000)])

    def restorer(self) -> SnapshotRestorer:
        return SnapshotRestorer()

    def adopt(self, restorer: Restorer) -> None:
        assert isinstance(restorer, SnapshotRestorer)
        self.values = list(restorer.values)


def _disable_timeouts(host: Host) -> None:
    """Let the member take no silence for a failure. Peers and links have their own copies of the election timeout."""
    hour = 3_600_000 * MILLISECOND
    host.links._idle_timeout = lambda sid: hour  # type: ignore[method-assign]  # ``_idle`` also delays dialling
    host.group.peer._election_timeout = host.group.peer.settings.election_timeout = hour


class Hosts:
    def __init__(
        self,
        folder: Path,
        size: int,
        *,
        limits: Limits | None = None,
        segment: int = 64 << 10,
    ) -> None:
        self.folder = folder
        self.limits = limits
        self.segment = segment
        self.ports = dict(enumerate(free_ports(size + 2), 1))
        self.members = tuple(self.member(sid) for sid in range(1, size + 1))
        self.hosts: dict[int, Host] = {}
        self.disks: dict[int, tuple[FileDisk, FileDisk]] = {}
        self.failures: list[str] = []
        self._keeps_leader = False
        self.env = AsyncioEnvironment(asyncio.get_running_loop())

    def member(self, sid: int) -> PaxosMember:
        return PaxosMember(sid, {PEER: f"127.0.0.1:{self.ports[sid]}"})

    def start(self, sid: int) -> Host:
        folder = self.folder / str(sid)
        folder.mkdir(exist_ok=True)
        disks = FileDisk(str(folder), self.env.loop), FileDisk(str(folder), self.env.loop)
        settings = HostSettings(
            sid,
            self.members,
            ("127.0.0.1", self.ports[sid]),
            heartbeat=20 * MILLISECOND,
            election_timeout=200 * MILLISECOND,
            limits=self.limits,
            segment=self.segment,
            preallocate=self.segment // 4,
        )
        host = Host(self.env, *disks, settings, RecordingService, self.failures.append)
        self.hosts[sid], self.disks[sid] = host, disks
        if self._keeps_leader:
            _disable_timeouts(host)
        host.start()
        return host

    async def keep_leader(self) -> Host:
        """Return the leader, and make sure that a busy machine cannot depose it, even after more members start."""

        def is_undisputed() -> bool:
            peers = [host.group.peer for host in self.hosts.values()]
            ballot = max(peer.acceptor.promised for peer in peers)
            return self.leading() != 0 and all(
                peer.following == ballot if peer.leader is None else peer.leader.ballot == ballot for peer in peers
            )

        await self.until(is_undisputed)
        self._keeps_leader = True
        for host in self.hosts.values():
            _disable_timeouts(host)
        return self.hosts[self.leading()]

    def stop(self, sid: int) -> None:
        self.hosts.pop(sid).stop()
        for disk in self.disks.pop(sid):
            disk.close()

    def close(self) -> None:
        for sid in list(self.hosts):
            self.stop(sid)
        self.env.close()

    def service(self, sid: int) -> RecordingService:
        service = self.hosts[sid].group.service
        assert isinstance(service, RecordingService)
        return service

    async def until(self, condition: Callable[[], bool], seconds: float = TIMEOUT_S) -> None:
        async with asyncio.timeout(seconds):
            while not condition():
                assert not self.failures, self.failures
                await asyncio.sleep(0.005)

    def leading(self) -> int:
        return next((sid for sid, host in self.hosts.items() if host.group.leading), 0)

    async def leader(self) -> Host:
        await self.until(lambda: self.leading() != 0)
        return self.hosts[self.leading()]

    async def propose(self, *values: str) -> None:
        """Propose the values until a leader has applied them, each exactly once.

        A leader has every value chosen before its term, so after a leader change only the missing values are proposed
        again.
        """
        while True:
            host = await self.leader()
            sid, service = host.settings.sid, self.service(host.settings.sid)
            missing = [value for value in values if value not in service.values]
            if not missing:
                return
            for value in missing:
                host.group.propose(value.encode())
            await self.until(
                # lambda defaults
                lambda sid=sid, service=service: values[-1] in service.values or self.leading() != sid  # type: ignore[misc]
            )

    async def change(self, sid: int, wanted: bool) -> QuorateError | None:
        """Add or remove a member. Retry after a leader change, and return the final result."""
        while True:
            host = await self.leader()
            results: list[QuorateError | None] = []
            if wanted:
                host.add_member(self.member(sid), 10_000 * MILLISECOND, results.append)
            else:
                host.remove_member(sid, 10_000 * MILLISECOND, results.append)
            await self.until(lambda results=results: bool(results))  # type: ignore[misc]  # lambda default
            if results[0] is None or host.group.leading:
                return results[0]
