"""A ZooKeeper member as a process: its disks, and its client, quorum, admin and metrics ports."""

import asyncio
import contextlib
import logging
import os
import re
import shlex
import stat
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from quorate import formats
from quorate.common import properties
from quorate.common.disk import Disk
from quorate.common.histogram import Histogram
from quorate.common.net.http.message import OversizeHandler, Router
from quorate.common.net.http.origin_check import OriginCheck
from quorate.common.net.http.server import HttpServer
from quorate.common.security.tls_settings import (
    NONE,
    REQUIRED,
    TlsSettings,
)
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError, UnavailableError, UsageError
from quorate.node.ports import open_ports as exposure
from quorate.node.ports.open_ports import OpenPort
from quorate.runtime import loop
from quorate.runtime.disk.file_disk import FileDisk, SyncStatistics
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.net.client_hosts import check_client_host
from quorate.runtime.process.sd_notify import ELECTING
from quorate.runtime.process.usage import host_environment, usage
from quorate.runtime.tls.builder import ContextBuilder
from quorate.servers.consensus.superblock import Superblock
from quorate.servers.consensus.zab.configuration import WILDCARD, Address
from quorate.servers.consensus.zab.listeners import Listeners
from quorate.servers.zookeeper.admin.commands import AdminCommands
from quorate.servers.zookeeper.admin.four_letter_words import execute
from quorate.servers.zookeeper.admin.member_status import MemberStatus
from quorate.servers.zookeeper.admin.metrics import MetricsEndpoint
from quorate.servers.zookeeper.admin.privileged_commands import PrivilegedCommands
from quorate.servers.zookeeper.config.dynamic_files import FALLBACK_ACTIVE, DynamicFiles
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence import member_list_file, term_file, volumes
from quorate.servers.zookeeper.persistence.member_list_file import MemberListFile
from quorate.servers.zookeeper.persistence.purge import Purger
from quorate.servers.zookeeper.persistence.store import Store, StoreSettings
from quorate.servers.zookeeper.persistence.superblock import HistorySuperblock
from quorate.servers.zookeeper.persistence.term_file import TermFile
from quorate.servers.zookeeper.persistence.txn_log import FOLDER
from quorate.servers.zookeeper.server.history_guard import HistoryGuard
from quorate.servers.zookeeper.server.member import Ports, ZooKeeperMember
from quorate.servers.zookeeper.server.stats import ServerStats

log = logging.getLogger(__name__)

_PAUSE_SLEEP = 500 * MILLISECOND
_FOR_EVER = (1 << 40) * MILLISECOND
_PASSWORD = re.compile(r"^([ \t\f]*[^\s=:#!]*password[ \t\f]*[ \t\f=:])(?:.*\\\r?\n)*.*$", re.IGNORECASE | re.MULTILINE)
"""Matches a key that ends in "password" and its value, including continuation lines."""


def run(config: MemberConfig) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit status. Raises UsageError or StorageError."""
    return loop.run(lambda env: MemberProcess(env, config).stop)


class MemberProcess:
    """The resources of a ZooKeeper member. The constructor starts it."""

    def __init__(self, env: AsyncioEnvironment, config: MemberConfig) -> None:
        self._env = env
        self._config = config
        self._listeners: list[Listeners] = []
        self._tls: list[ContextBuilder] = []
        self._admin = env
        exposure.warn(open_ports(config))
        _warn_of_passwords(config)
        if not config.force_sync:
            log.warning("forceSync is off: acknowledged writes may be lost when the machine stops")
        ports = self._secure()
        if env.interception is not None:
            from quorate.faults.injector import Injector
            from quorate.faults.protocols.zookeeper import ZooKeeperAdapter

            addresses = filter(None, (config.client_address, config.secure_address))
            Injector(env.interception).intercept((address.port for address in addresses), ZooKeeperAdapter)
        _check_formats(config)
        self._disks = self._open_disks()
        log_disk, data_disk = self._disks[-1], self._disks[0]
        settings = StoreSettings(
            preallocate=config.preallocate,
            snap_count=config.snap_count,
            snap_size=config.snap_size_limit,
            trust_empty_snapshot=config.trust_empty_snapshot,
            autocreate=config.create_database,
            separate=not os.path.samefile(config.data_dir, config.data_log_dir),
            compression=config.snapshot_compression,
            log_folder=config.data_log_dir,
            data_folder=config.data_dir,
        )
        file = Superblock(env, data_disk, 0 if config.standalone else config.my_id, settings.data_folder)
        store = Store(log_disk, data_disk, env, settings, HistorySuperblock(file, config.voter))
        initial = _initial(config.file)
        report = MemberStatus(config, initial, _properties(initial, config.file), usage, host_environment)

        def report_role() -> None:
            env.report_role(report.role.value if self.member.role.serving else ELECTING)

        self.member = ZooKeeperMember(
            env,
            config,
            store,
            lambda word, argument, secure: execute(word, report, config.four_letter_words, argument, secure),
            self._fail,
            report_role,
            ports,
            self._dynamic_files() if config.reconfig_enabled and not config.standalone else None,
            HistoryGuard(env, TermFile(env, data_disk, settings.data_folder), config.my_id, config.file),
            member_list=MemberListFile(data_disk, settings.data_folder),
            resolve=env.resolve,
        )
        report.member = self.member
        env.advancing.append(self.member.age)
        env.advanced.append(self._advanced)
        self._purger = Purger(log_disk, data_disk, env, config.purge_snapshots_kept, config.purge_interval)
        log_disk.syncs = _SyncTimes(self.member.server.stats)
        self._pauses = _Pauses(env, self.member.server.stats.jvm_pause_time_ms)
        commands = AdminCommands(report, config.admin_command_url)
        self._commands = PrivilegedCommands(self.member, commands)
        try:
            self.member.start()
            self._purger.start()
            named = [address.host for address in (config.admin_address, config.metrics_address) if address is not None]
            origin_check = OriginCheck(named, current_names=self._member_hosts, only_browsers=True)
            if config.admin_enabled:
                host, port = config.admin_address.bind_host, config.admin_address.port
                router = origin_check.protect(self._commands, commands.changes)
                listeners = self._http_port(self._admin, router, self._commands.check_oversize)
                if config.standalone:
                    listeners.start([Address(host, port)])
                else:
                    # As in Apache ZooKeeper, a member keeps running if the admin port is unavailable. So several
                    # members on one host can be configured with the default port.
                    listeners.move([Address(host, port)], env.resolve)
            if config.metrics_address is not None:
                host, port = config.metrics_address.bind_host, config.metrics_address.port
                router = origin_check.protect(MetricsEndpoint(report))
                self._http_port(env, router).start([Address(host, port)])
        except BaseException:
            self.stop(lambda: None)
            raise
        report_role()

    def _advanced(self, duration: int) -> None:
        # Touch the sessions again after a test has advanced time. The leader discards earlier touches when its own
        # clock advances, and that may have happened after all the other members advanced theirs.
        self.member.server.touch_connected()

    def _member_hosts(self) -> set[str]:
        """Return all hosts in the current ``server.N`` lines, which a reconfig changes."""
        return {address.host for server in self.member.servers for address in server.quorum_addresses}

    def _secure(self) -> Ports:
        """Return the environment of each port, with TLS where it is configured."""
        env, config = self._env, self._config
        clients = members = env
        secured = None
        tls_settings = config.secure
        if tls_settings is not None:
            context = self._watch(ContextBuilder(tls_settings, self._refused)).server()
            secured = env.secured(context, None)
            clients = env.secured(context, None, allow_plaintext=True) if config.port_unification else env
        tls_settings = config.members_tls
        if tls_settings is not None:
            tls = self._watch(ContextBuilder(tls_settings))
            if config.ssl_quorum or config.quorum_port_unification:
                hosts: frozenset[str] = frozenset()
                check_client = None
                if tls_settings.client_names and config.reconfig_enabled:
                    # A fixed list of hosts is not enough, because a new server connects before a reconfig lists it.
                    check_client = partial(check_client_host, tls, self._member_hosts)
                elif tls_settings.client_names:
                    hosts = frozenset([server.quorum.host for server in config.ensemble.servers])
                calling = tls.client() if config.ssl_quorum else None
                members = env.secured(tls.server(hosts=hosts), calling, config.quorum_port_unification, check_client)
            if config.admin_https or config.admin_port_unification:
                context = tls.server(REQUIRED if config.admin_client_auth else NONE)
                self._admin = env.secured(context, None, allow_plaintext=not config.admin_https)
        return Ports(clients, secured, members)

    def _watch(self, tls: ContextBuilder) -> ContextBuilder:
        self._tls.append(tls)
        tls.watch(self._env)
        return tls

    def _refused(self) -> None:
        stats = self.member.server.stats
        stats.unsuccessful_handshake += 1
        stats.auth_failed_count += 1

    def _open_disks(self) -> list[FileDisk]:
        """Open the disks of dataDir and dataLogDir.

        They are separate even for the same directory, so that snapshots do not delay the log.
        """
        config = self._config
        for folder in (config.data_dir, config.data_log_dir):
            if not config.create_folders and not os.path.isdir(path := os.path.join(folder, FOLDER)):
                raise UsageError(
                    f"{path} does not exist, and datadir.autocreate is false. If the volume is not mounted, mount it."
                    f" For a new member or a replaced disk, run `mkdir -p {shlex.quote(path)}`"
                )
        disks: list[FileDisk] = []
        locked: set[str] = set()
        try:
            for folder in (config.data_dir, config.data_log_dir):
                disk = FileDisk(
                    folder, self._env.loop, sync=config.force_sync, slow_sync_ms=config.fsync_warning_threshold
                )
                disks.append(disk)
                real_path = os.path.realpath(folder)
                if real_path not in locked:
                    disk.lock()
                    locked.add(real_path)
        except UsageError:
            for disk in disks:
                disk.close()
            raise
        return disks

    def _dynamic_files(self) -> DynamicFiles:
        files, disk = open_dynamic_files(self._config, self._disks[0], self._env.loop)
        if disk is not None:
            self._disks.append(disk)
        # After an error the disk fails every write, which stops the member.
        files.record_given(self._config.overridden or self._config.ensemble, lambda error: None)
        return files

    def _http_port(
        self, env: AsyncioEnvironment, router: Router, on_oversize: OversizeHandler | None = None
    ) -> Listeners:
        idle = self._config.admin_idle_timeout
        server = HttpServer(env, router, on_oversize=on_oversize, idle=idle * MILLISECOND if idle > 0 else _FOR_EVER)
        self._listeners.append(Listeners(env, server.accept))
        return self._listeners[-1]

    def _fail(self, reason: str) -> None:
        log.error("%s", reason)
        self._env.end(os.EX_TEMPFAIL if isinstance(self.member.unavailable, UnavailableError) else 1)

    def stop(self, stopped: Callable[[], None]) -> None:
        for listener in self._listeners:
            listener.close()
        self._commands.stop()
        self._purger.stop()
        self._pauses.stop()
        self.member.stop()
        if self._env.stop_signal:
            self.member.cover_log(self._env.now() + loop.STOP_TIMEOUT // 2, partial(self._close, stopped))
        else:
            self._close(stopped, None)

    def _close(self, stopped: Callable[[], None], error: StorageError | None) -> None:
        if error is not None:
            log.warning("the next start needs dataLogDir, because the last snapshot failed: %s", error)
        for disk in self._disks:
            disk.close()
        for tls in self._tls:
            tls.close()
        stopped()


def open_dynamic_files(
    config: MemberConfig, data_disk: Disk, loop_: asyncio.AbstractEventLoop
) -> tuple[DynamicFiles, FileDisk | None]:
    """Open the directory of zoo.cfg, or use dataDir if that file cannot be replaced. The caller closes the new disk."""
    folder, name = os.path.split(os.path.abspath(config.file))
    folder = os.path.realpath(folder)
    path = os.path.join(folder, name)
    # In a container, zoo.cfg is often in a read-only volume, or mounted as a single file.
    if not (os.path.isfile(path) and all(os.access(at, os.W_OK) for at in (path, folder))) or os.path.ismount(path):
        log.warning(
            "%s cannot be rewritten, so a reconfig is stored in %s, which Apache ZooKeeper does not read",
            config.file,
            os.path.join(config.data_dir, FALLBACK_ACTIVE),
        )
        return DynamicFiles(data_disk, config, None), None
    # The file may hold passwords, and other users may need to read it. So new files get its owner and permissions.
    disk = FileDisk(folder, loop_, sync=config.force_sync, like=os.stat(path))
    return DynamicFiles(disk, config, path), disk


def _check_formats(config: MemberConfig) -> None:
    """Raise NewerFormatError before the recovery changes a file. Their readers would take these files for damaged."""
    names = (term_file.PATH, member_list_file.PATH, volumes.PATH)
    formats.check_files(Path(folder, name) for folder in (config.data_dir, config.data_log_dir) for name in names)


def open_ports(config: MemberConfig) -> Iterator[OpenPort]:
    """Yield the ports that do not require authentication."""
    logins, myself = config.logins, config.myself
    for address in (config.client_address, None if _needs_certificate(config.secure) else config.secure_address):
        if address is not None and not logins.required.difference({"ip"}):
            yield OpenPort(*address, "access znodes, restricted only by ACLs,", "enforce.auth.enabled")
    certified = config.ssl_quorum and not config.quorum_port_unification and _needs_certificate(config.members_tls)
    by_tls = "ssl.quorum.clientAuth=need without portUnification" if config.ssl_quorum else "sslQuorum"
    logged_in = logins.members is not None and logins.members.required
    if not config.standalone and myself is not None and not certified and not logged_in:
        for host, port in (*myself.quorum_addresses, *myself.election_addresses):
            host = WILDCARD if config.quorum_listen_on_all_ips else host
            yield OpenPort(host, port, "impersonate a member", f"quorum.auth.serverRequireSasl or {by_tls}")
    if config.admin_enabled and not (config.admin_https and config.admin_client_auth):
        host, port = config.admin_address
        has_backups = config.admin_snapshot or config.admin_restore
        privileges = ", and copy or replace all data if the ACL of / allows it," if has_backups else ""
        yield OpenPort(host, port, f"see settings and sessions{privileges}", "admin.serverAddress=127.0.0.1")
    if config.metrics_address is not None:
        host, port = config.metrics_address
        yield OpenPort(host, port, "read metrics", "metricsProvider.httpHost=127.0.0.1")


def _needs_certificate(tls_settings: TlsSettings | None) -> bool:
    return tls_settings is not None and tls_settings.client_certificates == REQUIRED


def _warn_of_passwords(config: MemberConfig) -> None:
    """Log a warning for each world-readable file that contains passwords."""
    logins = config.logins
    secret = [logins.file] if logins.file else []
    if _PASSWORD.search(_text(config.file)):
        secret.append(config.file)
    for path in secret:
        with contextlib.suppress(OSError):
            if os.stat(path).st_mode & stat.S_IROTH:
                log.warning("%s holds passwords and can be read by everybody on this machine; expected chmod 600", path)


class _SyncTimes(SyncStatistics):
    """Sync statistics that also feed Apache's metrics fsynctime and fsync_threshold_exceed_count."""

    def __init__(self, stats: ServerStats) -> None:
        super().__init__()
        self._stats = stats

    def add(self, ms: float, slow: bool) -> None:
        super().add(ms, slow)
        self._stats.fsynctime.record(int(ms * MILLISECOND))
        self._stats.fsync_threshold_exceed_count += slow


class _Pauses:
    """Measures event loop pauses as Apache's JvmPauseMonitor does: by how late a half-second timer fires."""

    def __init__(self, env: AsyncioEnvironment, pauses: Histogram) -> None:
        self._env = env
        self._pauses = pauses
        self._sleep()

    def _sleep(self) -> None:
        self._due = self._env.next_period(_PAUSE_SLEEP)
        self._timer = self._env.call_at(self._due, self._awake)

    def _awake(self) -> None:
        self._pauses.record(max(self._env.now() - self._due, 0))
        self._sleep()

    def stop(self) -> None:
        self._timer.cancel()


def _initial(file: str) -> str:
    """Return the configuration file's text with passwords masked, because the admin server shows it to any client."""
    return _PASSWORD.sub(r"\1***", _text(file))


def _text(file: str) -> str:
    try:
        with open(file, "rb") as source:
            return properties.decode(source.read(), file)
    except OSError:
        return ""


def _properties(text: str, file: str) -> dict[str, str]:
    """Return the file's settings under the names of the corresponding Java system properties."""
    return {
        key if key.startswith("zookeeper.") else f"zookeeper.{key}": value
        for key, value, _ in properties.parse(text, file)
    }
