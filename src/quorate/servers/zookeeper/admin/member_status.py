"""A member's state, as the four-letter words, the admin server and the metrics read it.

Values are computed on demand, so a method may take time proportional to the size of its result. While a member is not
``serving``, callers may use only the methods in the section "available while not serving". The units are those of
``server.status``.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

from quorate.common import internal_errors
from quorate.common.health import LEADER, MEMBERS, Health, history_view
from quorate.common.process_usage import ProcessUsage
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consensus.zab.configuration import ServerSpec
from quorate.servers.consensus.zab.leader import SyncPhase
from quorate.servers.consensus.zab.learner import LearnerPhase
from quorate.servers.consensus.zab.messages import State, first_zxid
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence import set_aside
from quorate.servers.zookeeper.server import status
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.server.session_tracker import SessionTracker
from quorate.servers.zookeeper.server.stats import ServerStats
from quorate.servers.zookeeper.server.status import ConnectionInfo, LearnerInfo, Phase, Role

_SILENCE_MAX = 2 * SECOND
"""The time after which ``health`` stops counting a silent member as reachable.

If a tick is longer, the tick applies instead. Pings come every half tick.
"""


def _expiries(tracker: SessionTracker) -> dict[int, list[int]]:
    return {expiry // MILLISECOND: sessions for expiry, sessions in tracker.expiries().items()}


class MemberStatus:
    """A view of one member. It is read-only, except for the resets and the trace mask."""

    member: ZooKeeperMember
    """The member to report on. It must be set before any method is called."""

    def __init__(
        self,
        config: MemberConfig,
        initial: str,
        properties: Mapping[str, str],
        usage: Callable[[], ProcessUsage],
        host_environment: Callable[[], list[tuple[str, str]]],
    ) -> None:
        """Create the view. ``initial`` is the text of zoo.cfg, and ``properties`` has its keys as Java properties."""
        self.trace_mask = 306
        """The value for gtmk and stmk, initially that of Apache. It has no effect."""
        self._file = config
        self._initial = initial
        self._properties = properties
        self._usage = usage
        self._host_environment = host_environment

    # ---- available while not serving

    @property
    def serving(self) -> bool:
        """Whether clients are being served. It is False during an election, except in read-only mode."""
        return self.member.server.serving or self.member.server.read_only

    @property
    def role(self) -> Role:
        member = self.member
        if member.peer is None:
            return Role.STANDALONE
        if not member.server.serving:
            return Role.READ_ONLY if member.server.read_only else Role.LOOKING
        return {State.LEADING: Role.LEADER, State.FOLLOWING: Role.FOLLOWER, State.OBSERVING: Role.OBSERVER}[
            member.role.state
        ]

    @property
    def phase(self) -> Phase | None:
        """The phase in Zab, or None for a standalone server."""
        peer = self.member.peer
        if peer is None:
            return None
        if self.member.server.serving:
            return Phase.BROADCAST
        if peer.learner is not None:
            return Phase.DISCOVERY if peer.learner.phase < LearnerPhase.SYNC_START else Phase.SYNCHRONIZATION
        if peer.leader is not None:
            return Phase.DISCOVERY if peer.leader.epoch < 0 else Phase.SYNCHRONIZATION
        return Phase.ELECTION

    def health(self) -> Health:
        """Return the member's health, for ``quorate status``.

        The role alone does not prove health, because a member keeps its role for syncLimit after a network partition.
        So this method checks for recent messages from the leader or, on the leader, from a quorum.
        """
        member, errors = self.member, internal_errors.repeated()
        peer = member.peer
        problems = [
            f"server.{self._file.my_id} has set a history aside that may have acknowledged writes, in dataDir/{name}."
            f" Look at it, and then delete that folder or its file {set_aside.MARKER}"
            for name in member.store.unreviewed()
        ]
        problems += [
            f"server.{self._file.my_id} has skipped the damaged snapshot dataDir/{path}, and recovered from its log."
            " Check the disk, and then delete that file"
            for path in member.store.damaged_snapshots()
        ]
        if peer is None:
            return Health(cluster_problems=problems, internal_errors=errors)
        since = member.env.now() - max(_SILENCE_MAX, self._file.tick_time * MILLISECOND)
        if peer.leader is not None:
            synced = [one for one in peer.leader.learners.values() if one.phase == SyncPhase.SYNCED]
            heard = [self._file.my_id, *(one.sid for one in synced if one.heard >= since)]
            confirmed = member.configuration.is_quorum(heard)
        else:
            confirmed = peer.learner is not None and peer.learner.heard >= since
        if not confirmed or not member.server.serving:
            return Health(
                member.problem or "no quorum confirms it. Start the other members, and check the network between them"
            )
        problems += member.left_out()
        terms = member.history.terms
        view = {
            LEADER: f"server.{member.role.leader}",
            **(history_view(terms[0].id, terms[-1].id) if terms else {}),
            MEMBERS: ", ".join(f"server.{sid}" for sid in sorted(member.configuration.voters)),
        }
        return Health(
            cluster_problems=tuple(filter(None, [member.problem, *problems])), view=view, internal_errors=errors
        )

    @property
    def config(self) -> status.ConfigSummary:
        config, member = self._file, self.member
        return status.ConfigSummary(
            server_id=config.my_id,
            client_port=-1 if member.client_address is None else member.client_address.port,
            secure_client_port=-1 if member.secure_address is None else member.secure_address.port,
            data_dir=f"{config.data_dir}/version-2",
            data_log_dir=f"{config.data_log_dir}/version-2",
            tick_time=config.tick_time,
            max_client_cnxns=config.max_client_connections,
            min_session_timeout=config.min_session_timeout,
            max_session_timeout=config.max_session_timeout,
            client_port_listen_backlog=config.client_port_listen_backlog,
            init_limit=config.init_limit_ticks,
            sync_limit=config.sync_limit_ticks,
            observer=member.configuration.observes(config.my_id),
            initial=self._initial,
        )

    @property
    def stats(self) -> ServerStats:
        return self.member.server.stats

    def elapsed_ms(self) -> int:
        return self.member.env.now() // MILLISECOND

    def wall_ms(self) -> int:
        return self.member.env.wall_ms()

    def uptime_ms(self) -> int:
        """Return the time since the member started."""
        return (self.member.env.now() - self.member.started) // MILLISECOND

    def environment(self) -> Sequence[tuple[str, str]]:
        """Return the names and values for envi, without zookeeper.version."""
        return self._host_environment()

    def system_properties(self) -> Mapping[str, str]:
        """Return the settings of the configuration file as Java properties: zookeeper.<key>."""
        return self._properties

    def process(self) -> ProcessUsage:
        return self._usage()

    # ---- the tree

    def last_zxid(self) -> int:
        """Return the last applied zxid.

        If the current epoch has no transaction yet, return that epoch's zxid with counter 0, as an Apache leader does.
        """
        member = self.member
        applied = member.server.tree.last_zxid
        return (
            max(applied, first_zxid(member.role.epoch)) if member.peer is not None and member.role.serving else applied
        )

    def node_count(self) -> int:
        return self.member.server.tree.node_count

    def ephemerals_count(self) -> int:
        return self.member.server.tree.ephemeral_count

    def data_size(self) -> int:
        """Return the approximate bytes of all paths and data."""
        return self.member.server.tree.data_size

    def ephemerals(self) -> Mapping[int, Collection[str]]:
        """Return the ephemeral nodes of each session that has any."""
        return {
            session: sorted(paths) for session, paths in sorted(self.member.server.tree.ephemerals.items()) if paths
        }

    def digests(self) -> Sequence[tuple[int, int]]:
        """Return the digest log, oldest first: each zxid with the tree's digest after that transaction."""
        return self.member.server.tree.digest_log

    def last_snapshot(self) -> tuple[int, int] | None:
        """Return the last snapshot's zxid and its time in seconds since the epoch, or None."""
        return self.member.last_snapshot

    def data_dir_size(self) -> int:
        """Return the bytes of all snapshots."""
        return self.member.store.data_size()

    def log_dir_size(self) -> int:
        """Return the bytes of all transaction logs."""
        return self.member.store.log_size()

    # ---- watches

    def watch_count(self) -> int:
        """Return the number of watches of all kinds."""
        return self.member.server.tree.watches.count()

    def watch_summary(self) -> tuple[int, int, int]:
        """Return the numbers of watching connections, watched paths and watches.

        As in Apache, only data watches count (getData, exists and persistent watches).
        """
        return self.member.server.tree.watches.summary()

    def watches_by_session(self) -> Mapping[int, Collection[str]]:
        """Return the paths with data watches, by session."""
        return self.member.server.tree.watches.by_session()

    def watches_by_path(self) -> Mapping[str, Collection[int]]:
        """Return the sessions with data watches, by path."""
        return self.member.server.tree.watches.by_path()

    # ---- sessions and connections

    def sessions(self) -> Mapping[int, int]:
        """Return the timeout of every global session in the ensemble, by id."""
        return self.member.server.tree.sessions

    def local_session_expiries(self) -> Mapping[int, Collection[int]] | None:
        """Return this member's local sessions by expiry time, or None if local sessions are disabled.

        The times are on the environment's clock.
        """
        server = self.member.server
        return _expiries(server.local_sessions) if server.settings.local_sessions else None

    def local_session_count(self) -> int:
        return len(self.member.server.local_sessions)

    def session_expiries(self) -> Mapping[int, Collection[int]] | None:
        """Return the global sessions by expiry time, or None on a learner, which does not track expiry.

        The times are on the environment's clock.
        """
        tracker = self.member.server.tracker
        return None if tracker is None else _expiries(tracker)

    def connections(self) -> Sequence[ConnectionInfo]:
        return [
            ConnectionInfo(
                address=connection.address,
                session=connection.session,
                timeout=connection.timeout,
                established=connection.established_ms,
                expires=connection.last_heard // MILLISECOND + connection.timeout,
                queued=len(connection.pending),
                reading=connection.reading,
                stats=connection.stats,
                secure=connection.secure,
            )
            for connection in self.member.server.connections
        ]

    def connection_count(self) -> int:
        return len(self.member.server.connections)

    def outstanding_requests(self) -> int:
        return self.member.server.outstanding

    def reset_connection_stats(self) -> None:
        for connection in self.member.server.connections:
            connection.stats.reset()

    # ---- the ensemble

    def ensemble(self) -> Sequence[ServerSpec]:
        """Return the configured servers, sorted by sid. It is empty for a standalone server."""
        return () if self.member.peer is None else self.member.configuration.servers

    def myself(self) -> ServerSpec | None:
        """Return this server's ``server.N`` line, even if the configuration omits it, or None if it is standalone."""
        return None if self.member.peer is None else self.member.myself

    def membership(self) -> str:
        """Return the member list as servers exchange it: server.N lines and version=<hex>, without a final newline."""
        return self.member.configuration.text.decode()

    def leader(self) -> tuple[int, str] | None:
        """Return the leader's sid and host, or None if there is no leader or the server is standalone."""
        member = self.member
        if member.peer is None or not member.server.serving:
            return None
        server = member.configuration.server(member.role.leader)
        hosts = [] if server is None else [address.host for address in server.quorum_addresses]
        return member.role.leader, "|".join(dict.fromkeys(hosts))

    # ---- leader only

    def learners(self) -> Sequence[LearnerInfo]:
        """Return the connected learners, sorted by sid."""
        member = self.member
        leader = None if member.peer is None else member.peer.leader
        if leader is None:
            return []
        found: list[LearnerInfo] = []
        for learner in leader.learners.values():
            link = member.quorum_links.links.get(learner.link)
            if link is None or learner.sid < 0:
                continue
            found.append(
                LearnerInfo(
                    sid=learner.sid,
                    address=link.address,
                    observer=learner.observer,
                    synced=learner.phase == SyncPhase.SYNCED,
                    established=link.established_ms,
                    queued_packets=link.queued_messages,
                    queued_bytes=link.queued_bytes,
                    packets_received=link.packets_received,
                    packets_sent=link.packets_sent,
                    requests=link.requests,
                    last_zxid=learner.acked,
                )
            )
        return sorted(found, key=lambda info: info.sid)

    def leader_uptime_ms(self) -> int:
        return (self.member.env.now() - self.member.role_since) // MILLISECOND

    def pending_syncs(self) -> int:
        peer = self.member.peer
        return 0 if peer is None or peer.leader is None else peer.leader.pending_syncs

    def reset_observer_stats(self) -> None:
        for link in self.member.quorum_links.links.values():
            link.reset_counts()
