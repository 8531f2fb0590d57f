"""An ensemble member or a standalone server. It combines the Zab core, its links, the store and the server.

The member is the core's driver. Events (received bytes, timers, completed writes) only update state and schedule a
*drain*, which is one pass that executes the core's pending output. One drain covers all events since the previous
drain: writes go to the store, committed entries to the tree, and messages and replies to their connections. So a whole
batch costs one fsync, and one socket write per connection.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from logging import DEBUG, getLogger
from typing import Final, NamedTuple, cast

from quorate.common.disk import Done
from quorate.common.environment import Environment
from quorate.common.names import Resolve, no_dns
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError, StorageError, UsageError
from quorate.servers.consensus import trace
from quorate.servers.consensus.batching import Batching
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.driver import Driver
from quorate.servers.consensus.terms import TermHistory
from quorate.servers.consensus.zab import validation
from quorate.servers.consensus.zab.configuration import WILDCARD, Address, Configuration, ServerSpec, version_of
from quorate.servers.consensus.zab.election_links import ElectionLinks
from quorate.servers.consensus.zab.leader import Leader
from quorate.servers.consensus.zab.learner import LearnerPhase
from quorate.servers.consensus.zab.listeners import Listeners
from quorate.servers.consensus.zab.message_format import STATES, describe, trace_event
from quorate.servers.consensus.zab.messages import (
    Activate,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Message,
    NewLeader,
    Notification,
    Packet,
    Ping,
    Proposals,
    Snap,
    State,
    Trunc,
    ZabEntry,
)
from quorate.servers.consensus.zab.names import Resolved, resolve_all, same_sockets
from quorate.servers.consensus.zab.peer import Peer, ZabOutput
from quorate.servers.consensus.zab.quorum_links import QuorumLinks
from quorate.servers.consensus.zab.replica import (
    Adopt,
    Append,
    InstallSnapshot,
    LearnerLost,
    Received,
    RoleChange,
    ServiceEvent,
    StoreAcceptedEpoch,
    StoreConfiguration,
    StoreCurrentEpoch,
    Synced,
    Touched,
    Truncate,
    WriteRequest,
    ZabSettings,
)
from quorate.servers.consensus.zab.standalone import Standalone
from quorate.servers.consensus.zab.timings import STARTUP_WAIT
from quorate.servers.zookeeper.config.dynamic_files import DynamicFiles
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.persistence.member_list_file import MemberListFile, ServedList
from quorate.servers.zookeeper.persistence.recovery import Recovery
from quorate.servers.zookeeper.persistence.snapshot import SnapshotParser, snapshot_stream
from quorate.servers.zookeeper.persistence.store import Recovered, Store
from quorate.servers.zookeeper.persistence.superblock import EVERYTHING
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.txns import reconfig_data, unpack_proposed
from quorate.servers.zookeeper.server import lost_history
from quorate.servers.zookeeper.server.history_guard import HistoryGuard
from quorate.servers.zookeeper.server.membership import (
    MembershipError,
    MembershipGuard,
    check_not_smaller,
    published_list,
    replicated_lists,
)
from quorate.servers.zookeeper.server.read_only import ReadOnlyMode
from quorate.servers.zookeeper.server.reconfig import Reconfigurer
from quorate.servers.zookeeper.server.server import Server
from quorate.servers.zookeeper.tree.data_tree import DataTree

log = getLogger(__name__)

_APPLY_BYTES = 256 << 10
"""A learner that is not serving yet applies this many bytes of its transaction backlog in one drain.

Working in slices lets the learner keep answering pings. See ``_next_slice``.
"""

PACKET_MAX = 64 << 20
"""The maximum data bytes in a quorum packet. A closeSession that lists many ephemerals can exceed any request."""


_RECONFIG: Final = int(Op.RECONFIG)


class Ports(NamedTuple):
    """The environment of each kind of port, with or without TLS. ``secured`` is for secureClientPort, or None."""

    clients: Environment
    secured: Environment | None
    members: Environment


class ZooKeeperMember(Driver):
    """The driver of one ZooKeeper server process (QuorumPeer.java, or ZooKeeperServerMain.java if standalone)."""

    def __init__(
        self,
        env: Environment,
        config: MemberConfig,
        store: Store,
        run_command: Callable[[bytes, bytes, bool], bytes | None],
        failed: Callable[[str], None],
        role_changed: Callable[[], None] = lambda: None,
        ports: Ports | None = None,
        dynamic_files: DynamicFiles | None = None,
        histories: HistoryGuard | None = None,
        *,
        member_list: MemberListFile | None = None,
        resolve: Resolve = no_dns,
    ) -> None:
        """Recover the member's state from ``store``.

        Args:
            env: The clock, timers and network.
            config: The member's configuration.
            store: The member's durable state.
            run_command: Runs a four-letter word. It takes the word, its argument, and whether it came on the TLS port.
            failed: Called with the reason when the member must stop, because its disk failed, the ensemble has a
                different member list or history, or its election port stays unavailable.
            role_changed: Called when the member starts or stops serving.
            ports: The environments of the ports, or None if no port has TLS.
            dynamic_files: The files for changes of the configuration. An ensemble with reconfigEnabled requires them.
            histories: The guard against diverged logs. Without one, the member trusts zxids as Apache does.
            member_list: The record of the last member list. Without one, the member trusts its configuration.
            resolve: Looks up the names in this member's own ``server.N`` line.
        """
        super().__init__(env, failed)
        self._ports = ports or Ports(env, None, env)
        self.config = config
        self.store = store
        self.started = env.now()
        self.role = RoleChange(State.LOOKING, -1, 0, False)
        self.role_since = self._unavailable_since = self.started
        self._role_changed = role_changed
        self.server = Server(
            env,
            0 if config.standalone else config.my_id,
            replace(config, local_sessions=False) if config.standalone else config,
            config.tick_time,
            (config.min_session_timeout, config.max_session_timeout),
            max(config.max_client_connections, 0),
            config.global_outstanding_limit,
            run_command,
            self.schedule,
        )
        self.server.stages.standalone = config.standalone
        started_at = env.now()
        self._member_list = member_list
        try:
            recovered = store.recover(self._check_recovered)
        except StorageError as error:
            error.args = (f"{error}. {lost_history.advice(config)}",)
            raise
        self.server.stats.dbinittime.record(env.now() - started_at)
        self.server.stats.startup_txns_loaded.record(len(recovered.tail))
        self.server.tree = recovered.tree
        base, tail = recovered.snapshot_zxid, recovered.tail
        self._guard = None if config.reconfig_enabled else MembershipGuard(config)
        self._resolve = resolve
        self._withdrawn_until = 0
        """Until this time, the member is not a candidate in elections unless it has a quorum port."""
        self.unavailable: UsageError | None = None
        """The error of the election port, if the member has stopped because of it."""
        self._dynamic_files = dynamic_files
        self._histories = None if config.standalone else histories
        self._identity = histories if config.standalone else None
        """The history of a standalone server, which has no peers to compare it with."""
        self._linked: frozenset[int] = frozenset()
        """The members that are connected on the election port."""
        self.myself = config.myself
        """This member's ``server.N`` line in the newest active configuration that has one."""
        self.client_address, self.secure_address = config.client_address, config.secure_address
        self.peer: Peer | None = None
        self.core: Peer | Standalone
        if config.standalone:
            self.core = Standalone(base, tail, config.commit_log_count)
        else:
            self.core = self.peer = Peer(
                self._zab_settings(),
                base,
                tail,
                recovered.accepted_epoch,
                recovered.current_epoch,
                config.commit_log_count,
            )
            if recovered.incomplete:
                self.peer.replica.mark_incomplete(lost_history.awaited(config, recovered))
                log.warning("%s", self.problem)
        if histories is not None:
            last = max(store.last_zxid, 0 if self.peer is None else self.peer.replica.lost % EVERYTHING)
            histories.recover(base, last, recovered.current_epoch, self._written(lambda: None))
        self.election_links = ElectionLinks(
            self._ports.members,
            config.my_id,
            self._notified,
            self._reachable,
            config.logins.members,
            config.reconfig_enabled,
        )
        self.quorum_links = QuorumLinks(self._ports.members, self, SnapshotParser, PACKET_MAX, config.logins.members)
        backlog = max(config.client_port_listen_backlog, 0)
        self._plain_port = Listeners(self._ports.clients, self.server.accept, backlog)
        self._secure_port = Listeners(self._ports.secured or env, self.server.accept_secure, backlog)
        self._writing: deque[tuple[int, list[bool]]] = deque()
        """The (token, [done]) of each write that was submitted to the store, in order."""
        settled = self._done(self.core.recovering())
        if dynamic_files is None:
            store.settle(settled)
        else:
            store.in_order(dynamic_files.settle, settled)
        self._batching = Batching()
        self._deferred: deque[ServiceEvent] = deque()
        """The events that wait for a later drain, while a learner applies its history before it serves."""
        self._read_only: ReadOnlyMode | None = None
        if config.read_only_mode_enabled and not config.standalone:
            self._read_only = ReadOnlyMode(config.tick_time, recovered)
        self._containers_at = NEVER
        self.last_snapshot: tuple[int, int] | None = None
        """The zxid and wall-clock time (in seconds) of the newest snapshot that this process took."""

    @property
    def problem(self) -> str | None:
        """The reason why this member abstains or is kept apart from another, with the remedy, or None."""
        if self.peer is not None and self.peer.replica.incomplete:
            return lost_history.describe(self.config, self.peer.replica.lost)
        return None if self._histories is None else next(iter(self._histories.undecided.values()), None)

    def _check_recovered(self, found: Recovery, recovered: Recovered) -> None:
        """Raise MembershipError if the member list does not fit the data, or UsageError for an unrepairable loss."""
        config = self.config
        lost_history.check_repairable(config, recovered)
        if not config.standalone:
            MembershipGuard(config).check_data_folder(config.data_dir, published_list(found.tree), found.tail)
        file = self._member_list
        if file is not None:
            served = file.read()
            check_not_smaller(config, served, found)
            if served is None and not found.had_epochs and replicated_lists(found):
                # The snapshot and log were copied here. Record an empty member list, so that later starts also ignore
                # the lists in those files, although the epoch files will exist by then.
                found.steps.insert(0, file.step(ServedList(Configuration(), found.current_epoch)))

    def _zab_settings(self) -> ZabSettings:
        config = self.config
        return ZabSettings(
            config.my_id,
            config.ensemble,
            config.tick_time * MILLISECOND,
            config.init_limit_ticks,
            config.sync_limit_ticks,
            config.connect_to_leader_limit_ticks,
            config.reconfig_enabled,
            config.pending,
        )

    @property
    def configuration(self) -> Configuration:
        """The active configuration of the ensemble."""
        return self.config.ensemble if self.peer is None else self.peer.replica.active

    @property
    def servers(self) -> tuple[ServerSpec, ...]:
        """The servers of the pending configuration, then those of the active one, then this member's own."""
        if self.peer is None:
            return self.config.ensemble.servers
        assert self.myself is not None
        replica = self.peer.replica
        return *(replica.pending or replica.active).servers, *replica.active.servers, self.myself

    # ---- start and stop

    def start(self) -> None:
        """Listen and start the core. Raises UsageError if a client port is unavailable.

        As in Apache, the member starts even if it cannot bind its quorum and election ports, because their host name
        may not resolve yet.
        """
        for listeners, addresses in self._client_ports():
            listeners.start(addresses)
        if self.config.election_port_bind_retries:
            self.election_links.listeners.limit_retries(self.config.election_port_bind_retries, self._give_up)
        self._listen()
        if self.peer is not None and self._histories is not None:
            # Wait a while for all members. Two members that have lost their disks must not overrule a third one just
            # because they connected first.
            self.peer.election.awaits_all_until = self.env.now() + STARTUP_WAIT
        self.core.start(self.env.now())
        self._connect_members()
        self.schedule()

    def stop(self) -> None:
        """Close all connections and stop. All acknowledged writes are already on disk."""
        super().stop()
        self.store.stop()
        if self._histories is not None:
            self._histories.stop()
        self._plain_port.close()
        self._secure_port.close()
        self.server.stop_serving()
        self.election_links.close()
        self.quorum_links.close()

    def cover_log(self, deadline: int, done: Done) -> None:
        """Call ``Store.cover_log`` after ``stop``.

        Do not call this after the member has failed, because a failure may damage the tree.
        """
        if self._deferred:  # The tree may belong to a history that the store has replaced.
            done(None)
        else:
            self.store.cover_log(self.server.tree, self.peer is None and self.role.serving, deadline, done)

    # ---- the drain

    def _carry_out(self) -> None:
        server = self.server
        server.begin_batch()
        waiting, in_flight = self.core.open_writes()
        drained = self.core.drain(self._batching.holds(waiting, in_flight, server.batch_time))
        for write in drained.writes:
            self._write(write)
        if self._read_only is not None and self.peer is not None:
            self._read_only.update(server, self.peer.awaits_quorum)
        events = drained.events if server.serving and not self._deferred else self._next_slice(drained.events)
        if events:
            self._handle_events(events)
            histories, role = self._histories, self.role
            if self._read_only is not None or (histories is not None and role.serving and not histories.known):
                self.store.record_committed(server.tree.last_zxid)
            if histories is not None and role.serving and histories.serving(role.epoch, server.tree.last_zxid):
                self._compare_histories(histories)
        # Skip the check if this drain only has writes, because another drain follows when the writes complete.
        if (events or not drained.writes) and server.serving and self.store.should_snapshot(server.tree.last_zxid):
            self._snapshot()
        if drained.messages:
            self._send(drained)
        for link in drained.disconnects:
            self.quorum_links.disconnect(link)
        if drained.dial is not None:
            self._dial(drained.dial)
        server.flush()

    def _next_slice(self, new: list[ServiceEvent]) -> list[ServiceEvent]:
        """Return the events to handle now, and defer the others.

        Only a learner that does not serve yet may defer events: a leader sends its tree to others, so its tree must be
        current. As soon as the result includes an event other than a log entry, all remaining events are included too,
        so that the member's role is up to date after each drain.
        """
        deferred = self._deferred
        # Handle at least as many events as have just arrived, because the backlog must shrink no matter how fast new
        # entries are committed.
        minimum = len(new) if deferred else 0
        deferred += new
        following = self.peer is not None and self.peer.learner is not None
        events: list[ServiceEvent] = []
        size = 0
        while deferred and (size < _APPLY_BYTES or not following):
            event = deferred.popleft()
            events.append(event)
            if type(event) is not ZabEntry:
                following = False
            elif len(events) > minimum:
                size += len(event.payload)
        if deferred:
            self.schedule()
        return events

    def _handle_events(self, events: list[ServiceEvent]) -> None:
        server = self.server
        serving, proposed, started_at = server.serving, server.stats.proposal_count, server.batch_time
        commits = 0
        for event in events:
            if type(event) is ZabEntry:
                server.apply(event)
                commits += 1
            else:
                self._handle(event)
        if commits < len(events):
            self.schedule()  # an event may have made the core produce output
        if commits and serving:
            server.stages.committed(started_at, len(events), commits, server.applied_ms, self.core.leading)
        proposed = server.stats.proposal_count - proposed
        if proposed:
            server.stages.prepared(started_at, len(events), proposed)

    def _send(self, drained: ZabOutput) -> None:
        following = self.peer is not None and self.peer.learner is not None
        for channel, messages in drained.messages.items():
            if log.isEnabledFor(DEBUG):
                self._log_sent(channel, messages)
            if channel >= 0:
                self._send_votes(channel, messages)
                continue
            if following:
                self._fill_pings(messages)
            elif type(messages[0]) is LeaderInfo:  # LEADERINFO is the first packet of a link
                self._fill_leader_info(channel, messages[0])
            elif len(messages) > 1:  # DIFF and TRUNC are never the only message
                self.server.stats.diff_count += sum([isinstance(message, Diff | Trunc) for message in messages])
            self.quorum_links.send(channel, messages)

    def _send_votes(self, sid: int, messages: list[Message]) -> None:
        if self.env.now() < self._withdrawn_until and not self.quorum_links.listeners.listening:
            own = self.config.my_id
            messages = [vote for vote in messages if isinstance(vote, Notification) and vote.vote.leader != own]
            if not messages:
                return
        if self._histories is not None:
            trailer = self._histories.vote_trailer()
            for message in messages:
                if isinstance(message, Notification):
                    message.trailer = trailer
        self.election_links.send(sid, messages)

    def _fill_leader_info(self, link: int, info: LeaderInfo) -> None:
        leader = None if self.peer is None else self.peer.leader
        if self._histories is not None and leader is not None and link in leader.learners:
            info.trailer = self._histories.leader_trailer(leader.learners[link].sid)

    def _log_sent(self, channel: int, messages: list[Message]) -> None:
        """Log the messages other than pings. A channel is a member's id, or a quorum link if it is negative."""
        peer, sid = self.peer, channel
        assert peer is not None
        if channel < 0 and peer.learner is not None:
            sid = peer.learner.leader
        elif peer.leader is not None and channel in peer.leader.learners:
            sid = peer.leader.learners[channel].sid
        state = {"epoch": peer.epoch, "committed": peer.replica.history.committed}
        for message in cast(list[Notification | Packet], messages):
            if not isinstance(message, Ping):
                log.debug("to member %s: %s", sid if sid >= 0 else "?", describe(message))
                trace.emit(trace_event(self.config.my_id, sid, message, state))

    def _fill_pings(self, messages: list[Message]) -> None:
        for message in messages:
            if isinstance(message, Ping):
                message.data = self.server.take_touched()

    def _dial(self, sid: int) -> None:
        server = self.configuration.server(sid)
        assert server is not None, "only a participant leads"
        self.quorum_links.dial(server.quorum_addresses)

    # ---- addresses

    def _client_ports(self) -> list[tuple[Listeners, list[Address]]]:
        """Return each kind of client port with the addresses to bind."""
        ports = [(self._plain_port, self.client_address)]
        if self._ports.secured is not None:
            ports.append((self._secure_port, self.secure_address))
        return [(listeners, [] if at is None else [Address(at.bind_host, at.port)]) for listeners, at in ports]

    def _listen(self) -> None:
        """Move all ports to their current addresses."""
        found = self._client_ports()
        if self.peer is not None:
            assert self.myself is not None
            everywhere = self.config.quorum_listen_on_all_ips
            for listeners, addresses in (
                (self.quorum_links.listeners, self.myself.quorum_addresses),
                (self.election_links.listeners, self.myself.election_addresses),
            ):
                found.append((listeners, [Address(WILDCARD, at.port) if everywhere else at for at in addresses]))
        for listeners, bound in found:
            listeners.move(bound, self._resolve)

    def _give_up(self, error: UsageError) -> None:
        self.unavailable = error
        retries = self.config.election_port_bind_retries
        self.failed(f"{error}; stopping after {retries} retries (electionPortBindRetry=0 removes that limit)")

    def _compare_own_addresses(self, active: Configuration, pending: Configuration) -> None:
        """Find out whether a reconfig moves this leader's quorum port, or only spells its hosts differently."""
        leader = None if self.peer is None else self.peer.leader
        before, after = active.server(self.config.my_id), pending.server(self.config.my_id)
        if leader is None or before is None or after is None or before.quorum_addresses == after.quorum_addresses:
            return
        compare = partial(self._own_addresses_resolved, leader, before, after, pending.version)
        resolve_all(self._resolve, before.quorum_addresses + after.quorum_addresses, compare)

    def _own_addresses_resolved(
        self, leader: Leader, before: ServerSpec, after: ServerSpec, version: int, found: Resolved
    ) -> None:
        peer = self.peer
        assert peer is not None
        if peer.leader is leader and not same_sockets(before.quorum_addresses, after.quorum_addresses, found):
            peer.moved(self.env.now(), version)
            self.schedule()

    def _connect_members(self) -> None:
        """Keep election links to the members of the active and the pending configuration."""
        if self.peer is not None:
            self.election_links.connect({server.id: server.election_addresses for server in self.servers})

    def _configure(self, write: StoreConfiguration, done: Done) -> None:
        """Store a change of the configurations, and move the ports and links."""
        files, before = self._dynamic_files, self.myself
        assert files is not None, "a member with reconfigEnabled needs its dynamic files"
        assert before is not None
        if write.pending is None:
            log.info("the active configuration has %s", write.active)
        listed = write.active.server(before.id) or before
        # If the server.N line has no client address, keep the current one. Apache 3.10 would close the port.
        self.client_address = listed.client or self.client_address
        if listed.secure is not None and self._ports.secured is None:
            log.error(
                "the TLS port %s stays closed until a restart with ssl.keyStore.location in %s",
                listed.secure,
                self.config.file,
            )
        else:
            self.secure_address = listed.secure or self.secure_address
        self.myself = listed
        self.store.in_order(lambda finished: files.store(write.active, write.pending, listed, finished), done)
        if write.pending is None:
            self._record_members(write.active)
        else:
            self._compare_own_addresses(write.active, write.pending)
        self._listen()
        self._connect_members()
        if self._histories is not None:
            self._compare_histories(self._histories)  # a new voter joins the term

    def _record_members(self, active: Configuration) -> None:
        """Record the member list in the background, once the configuration files and the epoch are durable."""
        file = self._member_list
        if file is not None and self.peer is not None:
            served = ServedList(active, self.peer.epoch)
            self.store.settle(self._written(partial(file.store, served, self._written(lambda: None))))

    # ---- other histories

    @property
    def history(self) -> TermHistory:
        """The established terms. There are none on a standalone server, and under an Apache leader."""
        return TermHistory() if self._histories is None else self._histories.history

    def left_out(self) -> list[str]:
        """Describe each voter that had another history when it was last connected."""
        found = {} if self._histories is None else self._histories.left_out
        return [description for sid, description in found.items() if sid in self.configuration.voters]

    def _compare_histories(self, histories: HistoryGuard, only: int = -1) -> None:
        """Compare our history with those of the peers, or ``only`` one.

        Send our history to each peer that is newly found to conflict with it.
        """
        known = set(histories.conflicts)
        reason = histories.compare(self.configuration, self.role.serving, only)
        self._show_history(sorted(histories.conflicts.keys() - known))
        if reason:
            self.failed(reason)

    def _show_history(self, sids: Iterable[int]) -> None:
        """Send our vote, which carries our history, to these members.

        It is sent at once, because there is no further drain if this member stops.
        """
        assert self.peer is not None
        election, config = self.peer.election, self.configuration.text
        for sid in sids:
            self._send_votes(sid, [Notification(election.state, election.vote, election.round, config=config)])

    def _accepts_history(self, histories: HistoryGuard, leader: int, packet: Packet) -> bool:
        """Handle a leader's packet before the core does. Return False if the member stops instead."""
        if isinstance(packet, LeaderInfo):
            histories.offer(packet.trailer)
            # This leader sends no terms, so ours will be forgotten. Record the committed zxid in the store, which needs
            # it to decide whether to set the history aside.
            if not packet.trailer:
                self.store.record_committed(histories.history.end)
        elif isinstance(packet, NewLeader):
            histories.adopt()
        elif isinstance(packet, Diff | Trunc | Snap) and (reason := histories.check_leader(leader)):
            self._show_history(sorted(self._linked))
            self.failed(reason)
            return False
        return True

    # ---- time

    def _deadlines(self) -> Iterable[int]:
        read_only = NEVER if self._read_only is None else self._read_only.deadline
        return self.core.deadline(), self.server.next_expiry(), self._containers_at, self._batching.deadline, read_only

    def _tick(self, now: int) -> None:
        self.core.tick(now)
        self.server.expire(now)
        if self._read_only is not None and self.peer is not None:
            self._read_only.tick(self.server, self.peer, now)
        if self._containers_at != NEVER and now >= self._containers_at:
            self._containers_at = now + self.config.container_check_interval * MILLISECOND
            if self.core.leading and self.server.reap_containers(self.env.wall_ms()):
                self._containers_at = now + MILLISECOND

    def age(self, duration: int) -> None:
        """Advance the time for sessions, TTL nodes and containers. The wall clock must already have been advanced."""
        now = self.env.now()
        # A learner that is silent for this long is dropped, together with its clients.
        grace = 0 if self.peer is None else self.config.sync_limit_ticks * self.config.tick_time * MILLISECOND
        self.server.age(duration, now + grace)
        if self._containers_at != NEVER:
            self._containers_at = now
        self._tick(now)
        self.schedule()

    # ---- events of the core

    def _handle(self, event: ServiceEvent) -> None:
        server = self.server
        if isinstance(event, Received):
            try:
                server.received(event.link, event.message)
            except RemoteProtocolError as error:
                log.warning("closing the link: %s", error)
                self.quorum_links.disconnect(event.link)
        elif isinstance(event, Touched):
            try:
                server.touched(event.data)
            except RemoteProtocolError as error:
                log.warning("closing the link: %s", error)
                self.quorum_links.disconnect(event.link)
        elif isinstance(event, Synced):
            key = event.key
            assert isinstance(key, tuple)
            server.sync_done(*key)
        elif isinstance(event, RoleChange):
            self._change_role(event)
        elif isinstance(event, Adopt):
            parser = event.snapshot
            assert isinstance(parser, SnapshotParser)
            parser.tree.last_zxid = event.zxid
            if self._read_only is not None:
                self._read_only.tree_replaced(server)
            server.adopt(parser.tree)
        elif isinstance(event, LearnerLost):
            log.info("lost a learner")

    def _change_role(self, role: RoleChange) -> None:
        server = self.server
        now = self.env.now()
        if role.state == State.LOOKING:
            server.stats.looking_count += 1
            self._unavailable_since = now
            if self.role.state == State.LEADING and not self.quorum_links.listeners.listening:
                # Withdraw from elections for a while. Otherwise this member would win each one, and the ensemble would
                # stay without a working leader.
                log.warning("this member cannot lead without its quorum port, so it lets the others elect a leader")
                self._withdrawn_until = now + self.config.init_limit_ticks * self.config.tick_time * MILLISECOND
        elif self.peer is not None:
            self._measure_role(role, now)
        self.role = role
        self.role_since = now
        if self._read_only is not None and role.serving:
            self._read_only.synchronized()
        if not role.serving:
            if server.serving:
                server.stop_serving()
            self._containers_at = NEVER
            reason = f": {self.core.reason}" if role.state == State.LOOKING else ""
            log.info("%s%s", STATES[role.state], reason)
            self._role_changed()
            return
        if self.peer is not None:
            server.tree.publish_config(self.configuration.text, self.configuration.version, self.env.wall_ms())
            log.info("%s, epoch %#x, leader %d: serving", STATES[role.state], role.epoch, role.leader)
            self._record_members(self.configuration)
        elif self._identity is not None:
            self._identity.serving_alone(server.tree.last_zxid)
        if role.state == State.LEADING:
            # Take a snapshot, as Apache does. Backups and migrations use the newest snapshot after a start, without the
            # log.
            self.store.make_snapshot_due()
            server.lead(self.core, self.peer is None or self.config.leader_serves, Reconfigurer(self.config, self.peer))
            self._containers_at = self.env.now() + self.config.container_check_interval * MILLISECOND
        else:
            server.follow(self.core)
        self._role_changed()

    def _measure_role(self, role: RoleChange, now: int) -> None:
        """Record the duration of the election, the synchronisation, or both."""
        stats = self.server.stats
        if self.role.state == State.LOOKING:
            stats.election_time.record(now - self.role_since)
        if not role.serving:
            return
        stats.unavailable_time.record(now - self._unavailable_since)
        if role.state == State.LEADING:
            stats.leader_unavailable_time.record(now - self._unavailable_since)
        elif role.state == State.FOLLOWING:
            stats.follower_sync_time.record(now - self.role_since)
        else:
            stats.observer_sync_time.record(now - self.role_since)

    # ---- the disk

    def _write(self, write: WriteRequest) -> None:
        done = self._done(write.token)
        if isinstance(write, Append):
            server = self.server
            server.stats.sync_processor_batch_size.record(len(write.entries))
            if server.serving:
                done = server.stages.logging(server.batch_time, write.entries, self.core.leading, done)
            self.store.append(write.entries, done)
        elif isinstance(write, Truncate):
            log.warning("truncating the log after %#x, as the leader requests", write.zxid)
            self.store.truncate(write.zxid, done)
        elif isinstance(write, StoreAcceptedEpoch):
            peer = self.peer
            if self._histories is not None and peer is not None and peer.leader and peer.leader.epoch == write.epoch:
                self._histories.propose(write.epoch, peer.replica.history.last, self.config.my_id)
            self.store.store_accepted_epoch(write.epoch, done)
        elif isinstance(write, StoreCurrentEpoch):
            if self._histories is not None:
                self._histories.adopt()
            self.store.store_current_epoch(write.epoch, done)
        elif isinstance(write, StoreConfiguration):
            self._configure(write, done)
        elif isinstance(write, InstallSnapshot):
            parser = write.snapshot
            assert isinstance(parser, SnapshotParser)
            parser.tree.last_zxid = write.zxid
            self.store.install(parser.tree, write.zxid, write.entries, done, restores=self.peer is None)

    def _done(self, token: int) -> Done:
        """Return the callback of a write. Writes go to several files, but are reported to the core in order."""
        writing = self._writing
        flag = [False]
        writing.append((token, flag))

        def written() -> None:
            flag[0] = True
            durable = -1
            while writing and writing[0][1][0]:
                durable = writing.popleft()[0]
            if durable >= 0:
                self.core.persisted(durable)
                self.schedule()

        return self._written(written)

    def _snapshot(self) -> None:
        def done(error: StorageError | None) -> None:
            if self._stopped:
                return
            if error is not None:
                self.server.stats.snapshot_error_count += 1
                log.error("snapshot failed: %s", error)
                return
            self.server.stats.snapshottime.record(int(self.store.snapshot_ms * MILLISECOND))
            self.last_snapshot = (self.store.snapshot_zxid, self.env.wall_ms() // 1000)
            self.schedule()  # the next snapshot may already be due

        self.store.take_snapshot(self.server.tree, done)

    # ---- events of the links (consensus.zab.quorum_links.QuorumEvents)

    def _notified(self, sid: int, notification: Notification) -> None:
        assert self.peer is not None
        validation.check(notification, self.env.wall_ms())
        try:
            if self._guard is not None:
                self._guard.check_vote(sid, notification.config)
        except MembershipError as error:
            self.failed(str(error))
            return
        histories = self._histories
        if histories is not None and not self._stopped:
            histories.voted(sid, notification.trailer)
            self._compare_histories(histories, sid)
            if sid in histories.conflicts:
                return
        self.peer.tick(self.env.now())
        self.peer.receive(sid, notification)
        self.schedule()

    def _reachable(self, sids: frozenset[int]) -> None:
        assert self.peer is not None
        if self._guard is not None:
            self._guard.connected(sids)
        appeared, self._linked = sids - self._linked, sids
        if self._histories is not None:
            self._histories.connected(sids)
            if self.peer.election.state != State.LOOKING:  # Apache also repeats its last vote on a new link
                self._show_history([sid for sid in self.configuration.voters if sid in appeared])
        self.peer.reachable(self.env.now(), sids)
        self.schedule()

    def link_accepted(self, link: int, address: tuple[str, int]) -> None:
        assert self.peer is not None
        self.peer.accepted(self.env.now(), link)
        self.schedule()

    def link_connected(self, link: int) -> None:
        assert self.peer is not None
        self.peer.connected(self.env.now(), link)
        self.schedule()

    def dial_failed(self, reason: str) -> None:
        assert self.peer is not None
        self.peer.dial_failed(self.env.now())
        self.schedule()

    def link_received(self, link: int, packets: list[Packet]) -> None:
        peer = self.peer
        assert peer is not None
        if self._stopped:
            return
        self.schedule()
        peer.tick(self.env.now())
        wall_ms = self.env.wall_ms()
        try:
            for packet in packets:
                validation.check(packet, wall_ms)
                learner = peer.learner
                if learner is not None and learner.link == link:
                    self._inspect(learner.leader, packet)
                    histories = None if learner.phase == LearnerPhase.SERVING else self._histories
                    if histories is not None and not self._accepts_history(histories, learner.leader, packet):
                        return
                elif type(packet) is FollowerInfo and self._guard is not None:
                    self._guard.admit_learner(packet.sid, packet.config_version)
                peer.receive(link, packet)
        except MembershipError as error:
            self.failed(str(error))

    def _inspect(self, leader: int, packet: Packet) -> None:
        """Check a leader's packet before the core logs or acknowledges it.

        Raises RemoteProtocolError, MembershipError.
        """
        guard = self._guard
        if type(packet) is Proposals:
            self._decode(leader, packet.entries)
        elif type(packet) is Activate and packet.entry is not None:
            self._decode(leader, [packet.entry])
        elif guard is not None and type(packet) is LeaderInfo:
            guard.check_leader(leader)  # before this leader can truncate our log
        elif guard is not None and type(packet) is NewLeader:
            guard.check_leader(leader, packet.config)

    def _decode(self, leader: int, entries: list[ZabEntry]) -> None:
        """Decode transactions before they are logged, because a malformed one would stop every later start."""
        for entry in entries:
            try:
                entry.decoded = txn = unpack_proposed(entry.payload)
            except RemoteProtocolError as error:
                raise RemoteProtocolError(f"proposal {entry.zxid:#x}: {error}") from None
            if txn.record.op == _RECONFIG:
                if self._guard is not None:
                    self._guard.check_transaction(f"leader {leader}", entry)
                entry.config = reconfig_data(entry.payload)
                if version_of(entry.config or b"") != entry.zxid:
                    raise RemoteProtocolError(f"the reconfig {entry.zxid:#x} does not have its zxid as its version")

    def link_closed(self, link: int, reason: str) -> None:
        assert self.peer is not None
        self.peer.disconnected(self.env.now(), link)
        self.schedule()

    def snapshot_stream(self) -> tuple[int, Iterator[bytes]]:
        self.server.stats.snap_count += 1
        tree: DataTree = self.server.tree
        return tree.last_zxid, snapshot_stream(tree)
