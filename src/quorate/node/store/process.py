"""A member of the key-value store as a process: its disks, its Paxos group, and its peer, client and HTTP ports."""

import logging
import os
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from quorate.common.address import is_loopback, split_host_port
from quorate.common.disk import Remove, Rename, Sync, Write
from quorate.common.environment import Environment, Listener
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response, not_found
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.common.security.tls_settings import REQUIRED
from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.errors import ConfigError, StorageError, UsageError
from quorate.node.ports import open_ports as exposure
from quorate.node.ports.open_ports import OpenPort
from quorate.node.store import directory
from quorate.node.store.config import KvConfig
from quorate.node.store.tls import NodeTls
from quorate.runtime import loop
from quorate.runtime.disk import atomic_write
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.memory_disk import MemoryDisk, OpenDisk
from quorate.runtime.disk.secret_files import KeyFile
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.sd_notify import ELECTING
from quorate.runtime.process.usage import usage
from quorate.servers.consensus.paxos.group import Limits
from quorate.servers.consensus.paxos.handshake import Keys, no_key
from quorate.servers.consensus.paxos.health import health_of
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consensus.state_machine import LogReplica
from quorate.servers.kv.protocol.admin_paths import HEALTH, SOCKET, STATUS
from quorate.servers.kv.server.admin import AdminApi
from quorate.servers.kv.server.metrics import PATH, Metrics
from quorate.servers.kv.server.server import KvServer
from quorate.servers.kv.server.service import KvService

log = logging.getLogger(__name__)

_ADVICE_LIFETIME: Final = 5 * MINUTE
"""A third of the age up to which ``quorate restore`` accepts the time in the advice."""


def run(config: KvConfig) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status. Raises UsageError or StorageError."""
    return loop.run(lambda env: KvProcess(env, config).stop)


class StoreComponent:
    """A member of the store, without ports for clients. The constructor starts it.

    Args:
        env: The process's environment.
        members_env: The environment for connections between members.
        config: The member's settings.
        backlog: The queue in which large responses are built.
        report_role: Called with the member's role whenever the leader, the readiness or the members change.
        open_disk: Opens the data directory, if it is not on the real file system.
    """

    def __init__(
        self,
        env: AsyncioEnvironment,
        members_env: Environment,
        config: KvConfig,
        backlog: Backlog,
        report_role: Callable[[str], None],
        open_disk: OpenDisk | None = None,
    ) -> None:
        self._env = env
        self.members_env = members_env
        self._config = config
        self.disks: list[FileDisk | MemoryDisk] = []
        self._open_disk = open_disk or partial(FileDisk, loop=env.loop)
        self._report_role = report_role
        self._keys: Keys = KeyFile(config.cluster_key) if config.cluster_key else no_key
        self.kv_server = KvServer(env, self._describe, backlog, self._keys, config.cluster_key)
        self.host: Host | None = None
        try:
            self._start()
        except BaseException:
            self.stop()
            raise

    def _start(self) -> None:
        env, config = self._env, self._config
        # Two disks share the directory, so that snapshots do not delay the journal.
        self.disks = [self._open_disk(config.data_dir), self._open_disk(config.data_dir)]
        self.disks[0].lock()
        journal, snapshots = self.disks
        self.host = Host(
            self.members_env,
            journal,
            snapshots,
            host_settings(config, self._keys),
            self._service,
            self.fail,
            self._role_changed,
        )
        self.kv_server.health = partial(health_of, self.host)
        if config.moved:
            directory.check_moved(config, self.host.group.peer.members)
        self.host.start()
        env.advanced.append(self.kv_server.service.age)

    def _service(self, env: Environment, replica: LogReplica) -> KvService:
        service = self.kv_server.service = KvService(
            env, replica, self._config.history, self.kv_server.flush, self._config.history_mib << 20
        )
        return service

    def _role_changed(self) -> None:
        """Report the role. The member is serving while it is ready."""
        assert self.host is not None
        group = self.host.group
        if self.host.ready:
            self._report_role("leader" if group.leading else "follower")
        else:
            self._report_role(ELECTING)

    def members(self) -> list[PaxosMember]:
        """Return the current members."""
        assert self.host is not None
        return [*map(self.host.settings.resolve, self.host.group.peer.members)]

    def _describe(self) -> dict[str, Any]:
        assert self.host is not None
        members = self.members()
        return {
            "id": self._config.sid,
            "members": [{"id": member.sid, **member.addresses} for member in members],
            "ballot": self.host.group.peer.acceptor.promised,
        }

    def fail(self, reason: str) -> None:
        log.error("%s", reason)
        self._env.end(1)

    def stop(self) -> None:
        if self.host is not None:
            self.host.stop()
            self.kv_server.close()
            self.kv_server.service.stop()
        for disk in self.disks:
            disk.close()


class KvProcess:
    """The resources of a key-value store process. The constructor starts it."""

    def __init__(self, env: AsyncioEnvironment, config: KvConfig) -> None:
        self._env = env
        self._config = config
        self._listeners: list[Listener] = []
        _require_peer_authentication(config)
        tls = self._tls = NodeTls(env, config.tls)
        identity = self._identity = directory.check(config)
        self._warning = ""
        member = config._replace(
            directory=identity.directory,
            joining=not identity.founder,
            moved=identity.moved,
            rejoin=directory.command(config, "rejoin kv").strip("`"),
            add=f"Stop it, or run {directory.add_command(config, str(config.sid))}",
            recover=self._recovery_advice(),
        )
        store = self._store = StoreComponent(env, tls.members, member, Backlog(env), self._role_changed)
        assert store.host is not None
        self._advice_timer = env.call_at(env.now() + _ADVICE_LIFETIME, self._renew_advice)
        self._administration = AdminApi(store.host)
        self._metrics = Metrics(store.host, store.kv_server, store.disks[0].syncs, usage)
        hosts = [*config.hosts, *[split_host_port(member.addresses["http"])[0] for member in config.members]]
        try:
            self._administer()
            self._listeners.append(tls.clients.listen(*config.address("client"), store.kv_server.accept))
            if env.interception is not None:
                from quorate.faults.injector import Injector
                from quorate.faults.protocols.kv import KvAdapter

                Injector(env.interception).intercept([config.address("client")[1]], KvAdapter)
            route = OriginCheck(hosts, "node.hosts in the node's file", short_names=True).protect(self._route)
            self._listeners.append(tls.clients.listen(*config.address("http"), HttpServer(env, route).accept))
        except BaseException:
            self.stop(lambda: None)
            raise
        exposure.warn(open_ports(config))
        env.report_role(ELECTING)

    def _recovery_advice(self) -> str:
        if not self._identity.has_log:
            return "If they run, see their status"
        advice = directory.restore_advice(self._config)
        return f"If most members have lost their data for good, and this one has the longest log, {advice}"

    def _renew_advice(self) -> None:
        assert self._store.host is not None
        self._store.host.settings.recover = self._recovery_advice()
        self._advice_timer = self._env.call_at(self._env.now() + _ADVICE_LIFETIME, self._renew_advice)

    def _role_changed(self, role: str) -> None:
        """Report the role, and compare the file with the members in the log."""
        self._env.report_role(role)
        host = self._store.host
        assert host is not None
        entries = host.group.peer.acceptor.log
        if not entries.decided or not (chosen := entries.members_of(entries.decided)):
            return
        current = directory.member_list(map(host.settings.resolve, chosen))
        moved = self._identity.moved and current != directory.member_list(chosen)
        identity = self._identity._replace(has_log=True, moved=moved, founder=False)
        if host.ready:
            listed = directory.member_list(self._config.members)
            if listed == current:
                identity = identity._replace(listed=listed)
            edited = listed != identity.listed
            before, self._warning = self._warning, directory.difference(self._config, current, edited)
            host.unapplied_edit = self._warning if edited else ""
            if self._warning not in ("", before):
                log.warning("%s", self._warning)
        if identity != self._identity:
            self._identity, new = identity, directory.FILE + atomic_write.NEW
            host.settings.recover = self._recovery_advice()
            self._store.disks[1].submit(
                [Remove(new), Write(new, 0, [identity.pack()]), Sync(new), Rename(new, directory.FILE), Sync("")],
                self._written,
            )

    def _written(self, error: StorageError | None) -> None:
        if error is not None:
            self._store.fail(str(error))

    def _route(self, request: Request) -> Response | Pending:
        if request.path == STATUS:
            return self._administration.status(request)
        if request.path == HEALTH:
            return self._administration.health(request)
        return self._metrics(request) if request.path == PATH else not_found()

    def _administer(self) -> None:
        path = os.path.join(self._config.data_dir, SOCKET)
        try:
            self._listeners.append(self._env.listen_locally(path, HttpServer(self._env, self._administration).accept))
        except UsageError as error:
            # Only warn, because reads and writes work without this socket. For example, the file system may not support
            # sockets.
            log.warning("members cannot be changed here with `quorate member`: %s", error)

    def stop(self, stopped: Callable[[], None]) -> None:
        for listener in self._listeners:
            listener.close()
        self._advice_timer.cancel()
        self._tls.close()
        self._store.stop()
        stopped()


def _require_peer_authentication(config: KvConfig) -> None:
    """Raise ConfigError if any host could pose as a member, unless the file allows that."""
    host, port = config.address("peer")
    if not (config.cluster_key or config.tls or is_loopback(host) or config.allow_unauthenticated_peers):
        raise ConfigError(
            f"kv.cluster_key is missing, so any host that reaches {host}:{port} could change all data as a member."
            " Create a key with `quorate member key cluster.key`, and set it on all members. On a network that you"
            " trust, you can set kv.allow_unauthenticated_peers = true instead",
            config.file,
        )


def open_ports(config: KvConfig) -> Iterator[OpenPort]:
    """Yield the store's own ports that do not require authentication."""
    if not config.cluster_key and config.tls is None:
        yield OpenPort(*config.address("peer"), "impersonate a member", "kv.cluster_key")
    if config.tls is None or config.tls.client_certificates != REQUIRED:
        closed_by = 'client_certificates = "required" in [tls]'
        yield OpenPort(*config.address("client"), "read and write all keys", closed_by)


def host_settings(config: KvConfig, keys: Keys) -> HostSettings:
    return HostSettings(
        config.sid,
        config.members,
        config.address("peer"),
        cluster=config.cluster,
        accept_quorum=config.accept_quorum,
        heartbeat=config.heartbeat_ms * MILLISECOND,
        election_timeout=config.election_timeout_ms * MILLISECOND,
        lease=config.lease_ms * MILLISECOND,
        clock_error=config.clock_error_ppm,
        eager_first=True,
        limits=Limits(snapshot_bytes=config.snapshot_mib << 20),
        segment=config.journal_segment_mib << 20,
        preallocate=config.journal_segment_mib << 18,
        folder=config.data_dir,
        keys=keys,
        directory=config.directory,
        joining=config.joining,
        override_addresses=config.moved,
        rejoin=config.rejoin,
        recover=config.recover,
        add=config.add,
    )
