"""The server of ``quorate consul agent -server``: a member of the store with the registry, and a Eureka server.

It has two ports. The server port carries all traffic between servers. The agent port serves the HTTP API to agents.
The store has no client port here, because its client protocol has no ACL tokens.
"""

import logging
import os
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Final

from quorate import builds
from quorate.common.address import is_loopback, join_host_port, split_host_port
from quorate.common.environment import Listener, Timer
from quorate.common.health import Health
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import CorruptionError, QuorateError, StorageError, UsageError
from quorate.node.consul.recovery import RAFT, Recovery
from quorate.node.consul.registry import RegistryComponent
from quorate.node.consul.telemetry import Gauge
from quorate.node.consul.tls import AgentTls
from quorate.node.ports import open_ports
from quorate.node.ports.http_server import create_http_server
from quorate.node.ports.open_ports import OpenPort
from quorate.node.store.config import KvConfig
from quorate.node.store.process import StoreComponent
from quorate.runtime.disk.file_disk import LOCK_FILE, FileDisk
from quorate.runtime.disk.memory_disk import MemoryVolume, OpenDisk
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.sd_notify import ELECTING
from quorate.servers.consensus.paxos import offline
from quorate.servers.consensus.paxos.health import health_of
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consul.acl.resolver import AclResolver
from quorate.servers.consul.acl.rights import PUBLIC
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.http.limits import EUREKA_BODY_MAX, EUREKA_PATH
from quorate.servers.consul.http.router import Endpoint, Router, after_barrier
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.consul.rpc.authentication import with_key
from quorate.servers.consul.rpc.protocol import PREFIX as AGENTS
from quorate.servers.consul.server import state as records
from quorate.servers.consul.server.autopilot import Autopilot
from quorate.servers.consul.server.discovery import ADDRESS_PATH
from quorate.servers.consul.server.multiplexer import Channel, Multiplexer, Route
from quorate.servers.consul.server.operator import FORCE_LEAVE, STATUS_LEADER, OperatorEndpoints
from quorate.servers.consul.server.server_membership import ServerMembership
from quorate.servers.consul.server.state import Contact, State, Status, Voter
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import EurekaSettings, Peer, peer_of
from quorate.servers.eureka.timings import TEST_CACHE_INTERVAL
from quorate.servers.registry.registry import Done

log = logging.getLogger(__name__)

FOLDER: Final = "server"
"""The server's directory in ``data_dir``."""
_RETIRE_AFTER: Final = 10 * SECOND
"""The time after which a removed server asks to be added again."""
_NO_QUORUM_AFTER: Final = 15 * SECOND
_CONSULS_DATA: Final = ("raft.db", "wal", "snapshots")


class _Phase(Enum):
    """The lifecycle of a server."""

    STARTING = auto()
    """The constructor is opening the disk and the ports."""
    RUNNING = auto()
    """The server is in a cluster, or is looking for one."""
    RETIRING = auto()
    """The server was removed involuntarily, or its cluster was replaced. It rejoins after ``_RETIRE_AFTER``."""
    LEAVING = auto()
    """The server has asked for its removal, and serves until then."""
    LEFT = auto()
    """The server was removed, and does not join again."""
    STOPPED = auto()
    """The server was stopped, or has failed."""


_TRANSITIONS: Final = {
    _Phase.STARTING: (_Phase.RUNNING, _Phase.STOPPED),
    _Phase.RUNNING: (_Phase.RETIRING, _Phase.LEAVING, _Phase.STOPPED),
    _Phase.RETIRING: (_Phase.RUNNING, _Phase.LEFT, _Phase.STOPPED),
    _Phase.LEAVING: (_Phase.LEFT, _Phase.STOPPED),
    _Phase.LEFT: (_Phase.STOPPED,),
    _Phase.STOPPED: (_Phase.STOPPED,),
}
_SERVING: Final = (_Phase.RUNNING, _Phase.LEAVING)
"""The phases in which the store, if there is one, gets requests."""


def check_config(config: AgentConfig) -> None:
    """Raise UsageError if a server cannot start with these settings. This changes nothing on disk."""
    has_authentication = config.encrypt or config.internal_tls.verify_incoming
    is_exposed = not (has_authentication or is_loopback(config.bind_addr))
    if config.acl.enabled and is_exposed and not config.allow_unauthenticated_peers:
        raise UsageError(
            f"acl.enabled is set, but any host that reaches {config.bind_addr}:{config.server_port} could join as a"
            " server, and read and write all data without a token. Set `encrypt` (`consul keygen`) or `verify_incoming`"
            " on all agents. On a network that you trust, you can set `allow_unauthenticated_peers = true` instead"
        )
    raft = os.path.join(config.data_dir, RAFT)
    if not config.dev and any(os.path.exists(os.path.join(raft, name)) for name in _CONSULS_DATA):
        raise UsageError(
            f"{raft} holds the data of a Consul server, which Quorate cannot read; expected another data_dir. To move"
            " the keys, run `consul kv export` against Consul and `consul kv import` against the new servers. Agents"
            " register their services again; ACL tokens, prepared queries and external nodes must be created again"
        )


def check_formats(env: AsyncioEnvironment, config: AgentConfig) -> None:
    """Raise NewerFormatError for a later store, which opens only after the agent has written its own files."""
    for store in () if config.dev else Path(config.data_dir, FOLDER).glob(f"*/{records.STORE}"):
        # The store reports an unreadable file itself, with its remedy.
        with suppress(StorageError), closing(FileDisk(str(store), env.loop)) as disk:
            offline.check_formats(disk, f"{store}/")


class ServerComponent:
    """The resources of a server. The constructor starts it, and raises UsageError or StorageError.

    ``config`` must have a ``node_id``. Until the server has a cluster, its API responds "No cluster leader".
    ``sync_agent`` makes the local agent try to register its node now, and calls back after the attempt. The server
    reports its role only after ``agent_registered``. ``open_disk`` opens the server's directories if they are not on
    the real file system.
    """

    def __init__(
        self,
        env: AsyncioEnvironment,
        config: AgentConfig,
        tls: AgentTls,
        backlog: Backlog,
        sync_agent: Callable[[Callable[[], None]], None],
        open_disk: OpenDisk | None = None,
    ) -> None:
        self._env = env
        self._config = config
        self._backlog = backlog
        self._sync_agent = sync_agent
        self._agent_registered = False
        self._reported_role = ""
        acl = config.acl
        self.access = AclResolver(acl.enabled, acl.initial_management_token, acl.default_policy == "allow")
        self._agents_env = with_key(tls.internal, config.encrypt)
        self._servers_env = with_key(tls.servers, config.encrypt)
        self._multiplexer = Multiplexer(self._servers_env)
        self._members_env = self._multiplexer.environment(self._route_to_member)
        self._eureka_env = self._multiplexer.environment(
            lambda host, port: Route(join_host_port(host, port), Channel.EUREKA)
        )
        self._listeners: list[Listener] = []
        eureka = EurekaSettings(
            0 if config.eureka.safeguards else TEST_CACHE_INTERVAL,
            max(int(config.eureka.eviction_interval * SECOND), MILLISECOND),
            config.eureka.self_preservation,
        )
        self._eureka = EurekaServer(env, eureka, backlog, self.access)
        self._registry: RegistryComponent | None = None
        self._store: StoreComponent | None = None
        self._autopilot: Autopilot | None = None
        self._store_owner = ""
        """The server ID with which the store was started."""
        self._join_timer: Timer | None = None
        self._phase = _Phase.STARTING
        self._was_healthy = False
        self._folder = os.path.join(config.data_dir, FOLDER)
        self._open_disk = MemoryVolume(env.loop).open if config.dev else open_disk
        self._disk = FileDisk(self._folder, env.loop) if self._open_disk is None else self._open_disk(self._folder)
        try:
            self._start()
        except BaseException:
            self.stop(lambda: None)
            raise

    def _start(self) -> None:
        env, config, agents = self._env, self._config, self._agents_env
        self._disk.lock()
        stored = records.load(self._disk, self._folder)
        if self._open_disk is None:
            os.chmod(self._folder, 0o700)
            _check_files(self._folder, stored)
        open_disk = self._open_disk or partial(FileDisk, loop=env.loop)
        self._recovery = Recovery(env, config, open_disk, self._disk, self._folder, stored, self._fail)
        self._membership = ServerMembership(
            agents,
            self._multiplexer,
            self._disk,
            self._folder,
            stored,
            self._describe,
            self._update,
            self._fail,
            env.resolve,
        )
        self._operator = OperatorEndpoints(env, self._membership, self.leader, self.remove)
        others = Endpoint("GET,PUT,POST,DELETE", _no_leader, PUBLIC)
        self._leaderless = Router({**self._operator.endpoints(), "/": others}, self.access, config.datacenter)
        self.max_body = min(self._leaderless.max_body, config.limits.kv_max_value_size)
        http = create_http_server(env, self.route, self, [config.node_name], self._backlog)
        self._listeners.append(agents.listen(config.bind_addr, config.serf_lan_port, http.accept))
        accept = self._multiplexer.accept
        self._listeners.append(self._servers_env.listen(config.bind_addr, config.server_port, accept, members=True))
        open_ports.warn(unprotected_ports(config))
        self._start_eureka()
        self._start_components()
        self._enter(_Phase.RUNNING)
        self._membership.start([*config.start_join, *config.retry_join])
        self._expect_join()

    def _enter(self, phase: _Phase) -> None:
        assert phase in _TRANSITIONS[self._phase], f"a server cannot go from {self._phase} to {phase}"
        self._phase = phase

    def route(self, request: Request) -> Response | Pending:
        """Handle a request of the HTTP API. This serves the local agent and the agent port."""
        if request.path == ADDRESS_PATH:
            return Response(200, self._membership.status().contact.address.encode())
        if request.path == STATUS_LEADER and not self._agent_registered and self.leader() is not None:
            # Register this server's node first, because clients that wait for a leader expect to find the node next.
            return after_barrier(lambda done: self._sync_agent(partial(done, True)), partial(self._serve, request))
        return self._serve(request)

    def _serve(self, request: Request) -> Response | Pending:
        if request.path.startswith(EUREKA_PATH) and (self._is_loaded() or not self.access.enabled):
            return self._eureka.route(request)
        if self._registry is None or not self._serving:
            return self._leaderless(request)
        if request.path.startswith(AGENTS):
            return self._registry.api.agents.route(request)
        if self.access.enabled and not self._registry.registry.loaded:
            # The anonymous token's rules are not known yet.
            return self._leaderless(request)
        return self._registry.route(request)

    def _is_loaded(self) -> bool:
        return self._registry is not None and self._registry.registry.loaded

    @property
    def _serving(self) -> bool:
        """Whether the store gets requests. A former voter's store is outdated until the server is added again."""
        return self._phase in _SERVING and not self._membership.state.former_voter

    def larger(self, request: Request, size: int) -> Response | None:
        """Return the 413 response if a body above ``max_body`` is too large for its endpoint, or None."""
        return (self._leaderless if self._registry is None else self._registry.api.router).larger(request, size)

    def leader(self) -> Contact | None:
        """Return the server to which the store sends its writes, or None."""
        return None if self._autopilot is None or not self._serving else self._autopilot.leader()

    @property
    def healthy(self) -> bool:
        """Whether this server has a leader, is a voter, and is in the catalog."""
        state, component = self._membership.state, self._registry
        if component is None or self.leader() is None or state.voter(state.id) is None or not self._is_ready():
            return False
        return component.registry.loaded and component.registry.member in component.registry.members.alive

    def stats(self) -> dict[str, str]:
        """Return the leader as ``consul info`` shows it."""
        leader = self.leader()
        is_leader = leader is not None and leader.id == self._membership.state.id
        return {"leader": str(is_leader).lower(), "leader_addr": "" if leader is None else leader.address}

    def _is_ready(self) -> bool:
        return self._store is not None and self._store.host is not None and self._store.host.ready

    def _health(self) -> Health:
        """Return the store's health for ``quorate status``.

        This covers only the store. The reported role shows whether the rest of the server has started.
        """
        host = None if self._store is None else self._store.host
        if host is None:
            return Health("it has not joined a cluster. Start the other servers, and check retry_join and its log")
        return health_of(host)

    def _role(self) -> str:
        """Return "leader" or "follower", or an empty string until there is a leader and the agent has joined."""
        leader = self.leader()
        if leader is None or not self._is_ready() or not self._agent_registered:
            return ""
        return "leader" if leader.id == self._membership.state.id else "follower"

    def report(self) -> dict[str, object]:
        """Return the role and the progress, for ``quorate status`` and the console."""
        status = self._membership.status()
        found = {"node": status.contact.name, "role": self._role(), "applied": status.applied, "ballot": status.term}
        return {**found, "health": self._health()._asdict(), "build": builds.running()}

    def _report_role(self) -> None:
        if (role := self._role() or ELECTING) != self._reported_role:
            self._reported_role = role
            self._env.report_role(role)

    def gauges(self) -> list[Gauge]:
        """Return the server's metrics."""
        status, health = self._membership.status(), self._operator.health()
        host = None if self._store is None else self._store.host
        last = 0 if host is None else host.group.peer.acceptor.log.last
        return [
            ("server.isLeader", "1 on the leader, and otherwise 0.", int(self.stats()["leader"] == "true")),
            ("autopilot.healthy", "1 if all servers are healthy, and otherwise 0.", int(health["Healthy"])),
            ("autopilot.failure_tolerance", "Voters that may fail without an outage.", health["FailureTolerance"]),
            ("raft.peers", "Voters, including this server.", len(status.state.voters)),
            ("raft.applied_index", "The index of the last applied log entry.", status.applied),
            ("raft.last_index", "The index of the last log entry.", last),
        ]

    def agent_registered(self) -> None:
        """Report that the catalog has the local agent's node, with its services and checks."""
        self._agent_registered = True
        self._report_role()

    def join(self, address: str, done: Done) -> None:
        """Contact the server whose agent port is "host:port". ``done`` receives an error text, or None."""
        self._membership.discovery.join(split_host_port(address), done)

    def remove(self, id_: str, done: Done) -> None:
        """Remove the server with this ID from the cluster. ``done`` receives an error text, or None."""
        if self._autopilot is None:
            done(NO_LEADER)
        else:
            self._autopilot.remove(id_, done)

    def leave(self, done: Callable[[], None]) -> None:
        """Remove this server from the cluster, unless it is the only one or the others would have no quorum."""
        state = self._membership.state
        if self._phase is _Phase.RUNNING:
            self._enter(_Phase.LEAVING)
        elif self._phase is _Phase.RETIRING:
            self._enter(_Phase.LEFT)

        def removed(error: str | None) -> None:
            if error:
                log.warning("this server stays in the list of servers: %s", error)
            done()

        if state.voter(state.id) is None or len(state.voters) == 1 or self._autopilot is None:
            done()
        else:
            self._autopilot.leave(removed)

    def stop(self, stopped: Callable[[], None]) -> None:
        started = self._phase is not _Phase.STARTING
        self._enter(_Phase.STOPPED)
        for listener in self._listeners:
            listener.close()
        self._eureka.stop()
        if started:
            self._membership.stop()
            self._recovery.stop()
        if self._join_timer is not None:
            self._join_timer.cancel()

        def finish() -> None:
            self._disk.close()
            stopped()

        if self._store is not None:
            self._store.stop()
        if self._registry is None:
            finish()
        else:
            self._registry.stop(lambda: self._env.call_soon(finish))

    # ---- joining

    def _expect_join(self) -> None:
        """Exit if no address of ``start_join`` responds, or none of ``retry_join`` within ``retry_max`` retries."""
        config, errors = self._config, list[str]()

        def responded(error: str | None) -> None:
            errors.extend([error] if error else [])
            if len(errors) == len(config.start_join):
                self._fail(f"no address of start_join responds: {'; '.join(errors)}")

        def expired() -> None:
            if not self._membership.discovery.joined:
                self._fail(f"no address of retry_join has responded within retry_max = {config.retry_max} retries")

        for address in config.start_join:
            self._membership.discovery.join(address, responded)
        if config.retry_join and config.retry_max:
            duration = int(config.retry_max * config.retry_interval * 1000) * MILLISECOND
            self._join_timer = self._env.call_at(self._env.now() + duration, expired)

    def _describe(self, state: State) -> Status:
        config = self._config
        address, agent_address = (
            join_host_port(config.advertise_addr, port) for port in (config.server_port, config.serf_lan_port)
        )
        contact = Contact(state.id, config.node_name, config.node_id, address, agent_address)
        status = Status(contact, config.datacenter, config.bootstrap_expect, state)
        if self._store is None or self._store.host is None or state.id != self._store_owner:
            return status._replace(recovering=self._recovery.rank(state))
        group = self._store.host.group
        return status._replace(
            healthy=self.healthy,
            journaled=self._store.host.journal.is_on_disk,
            applied=group.applied,
            term=group.peer.acceptor.promised,
        )

    def _update(self) -> None:
        """Bring the components in line with the membership's state."""
        if self._phase is _Phase.STOPPED:
            return
        state = self._membership.state
        removed = self._store is not None and (self._membership.stays_out or state.id != self._store_owner)
        if removed and self._phase is _Phase.LEAVING:
            self._enter(_Phase.LEFT)
        elif removed and self._phase is _Phase.RUNNING:
            log.warning("this server is no member of the cluster any more, and will join it again")
            self._enter(_Phase.RETIRING)
            self._env.call_at(self._env.now() + _RETIRE_AFTER, self._retire)
        self._update_eureka_peers()
        try:
            self._recovery.step(self._membership)
            self._start_components()
        except QuorateError as error:
            self._fail(str(error))
            return
        if self._autopilot is not None and self._registry is not None and self._serving:
            self._autopilot.step()
            if len(self._registry.registry.members.alive) < len(state.voters):
                self._registry.registry.members.poll()
            if self._registry.registry.service.leaderless_ms >= _NO_QUORUM_AFTER // MILLISECOND:
                self._warn_of_lost_quorum()
        self._report_role()
        healthy = self.healthy
        if healthy and self._registry is not None and self._registry.api.tokens is not None:
            self._registry.api.tokens.close_bootstrap()
        if healthy != self._was_healthy:
            self._was_healthy = healthy
            self._membership.discovery.announce()
            if healthy:
                self._sync_agent(lambda: None)

    def _warn_of_lost_quorum(self) -> None:
        voters, statuses = self._membership.state.voters, self._membership.statuses()
        if (running := sum(voter.id in statuses for voter in voters)) <= len(voters) // 2:
            self._membership.discovery.warn(
                f"no quorum: {running} of {len(voters)} servers respond with their data; start the others, or if they"
                f" are lost, follow {os.path.join(self._config.data_dir, RAFT)}/peers.info"
            )

    def _retire(self) -> None:
        """Join again. The store keeps running with its log, unless it belongs to a cluster that was replaced."""
        if self._phase is not _Phase.RETIRING or self._store is None or self._registry is None:
            return
        if self._membership.state.id != self._store_owner:
            self._registry.registry.barrier.close()
            self._listeners.pop().close()
            self._store.stop()
            self._registry.stop(lambda: None)
            self._env.advanced.remove(self._registry.registry.health.age)
            self._store = self._registry = self._autopilot = None
        self._enter(_Phase.RUNNING)
        self._membership.rejoin()
        self._update()

    def _update_soon(self, *_: object) -> None:
        self._env.call_soon(self._update)

    def _fail(self, reason: str) -> None:
        if self._phase is not _Phase.STOPPED:
            self._enter(_Phase.STOPPED)
            log.error("%s", reason)
            self._env.end(1)

    # ---- Eureka

    def _start_eureka(self) -> None:
        """Serve the other servers' Eureka replication on the server port, which has authenticated them."""
        env, eureka = self._env, self._eureka
        http = HttpServer(env, eureka.route_trusted, max_body=EUREKA_BODY_MAX, backlog=self._backlog)
        self._listeners.append(self._eureka_env.listen("", Channel.EUREKA, http.accept))
        env.advanced.append(eureka.age)
        env.cache_resets.append(eureka.cache.clear)
        self._update_eureka_peers()
        eureka.start(self._is_loaded)

    def _update_eureka_peers(self) -> None:
        """Replicate to the cluster's other servers, and to the Eureka servers in ``eureka.peers``."""
        state, contacts = self._membership.state, self._membership.contacts()
        others = [contacts[voter.id] for voter in state.voters if voter.id != state.id and voter.id in contacts]
        members = {Peer(*split_host_port(other.address), EUREKA_PATH): self._eureka_env for other in others}
        self._eureka.peers.update({peer_of(url): self._env for url in self._config.eureka.peers} | members)

    # ---- the store

    def _start_components(self) -> None:
        state, env, config = self._membership.state, self._env, self._config
        if not state.cluster or self._store is not None or self._recovery.pending or self._membership.former_address:
            return
        settings = self._store_config(state)
        store = StoreComponent(env, self._members_env, settings, self._backlog, self._update_soon, self._open_disk)
        try:
            component = RegistryComponent(
                env, store, config, self._describe_member, self.access, self._backlog, self._eureka
            )
        except BaseException:
            store.stop()
            raise
        endpoints = component.api.endpoints
        assert store.host is not None
        self._autopilot = Autopilot(
            config, self._membership, store.host, component.registry, component.api.agents.membership
        )
        endpoints.update(
            self._operator.endpoints() | self._operator.store_endpoints(self._autopilot, component.catalog)
        )
        endpoints[FORCE_LEAVE] = self._operator.also_removing(endpoints[FORCE_LEAVE])
        component.api.agents.membership.reconnect_timeout = config.reconnect_timeout
        component.registry.catalog.member_listeners.append(self._update_soon)
        component.registry.service.role_listeners.append(partial(self._load, component))
        store.host.link_listeners.append(self._update_soon)
        component.catalog.server_port = self._server_port
        self._registry, self._store, self._store_owner = component, store, state.id
        self._listeners.append(self._members_env.listen(state.id, Channel.FORWARDING, store.kv_server.accept))

    def _load(self, component: RegistryComponent) -> None:
        """Make the catalog current as soon as there is a leader, without waiting for the barrier's next attempt."""
        if component.registry.service.leader and not component.registry.barrier.passed:
            self._env.call_soon(partial(component.registry.barrier.wait, self._update_soon))

    def _describe_member(self, member: PaxosMember) -> tuple[str, str] | None:
        contact = self._membership.contacts().get(Voter.of(member).id)
        return None if contact is None else (contact.name, contact.agent_address)

    def _server_port(self, name: str) -> int:
        contacts = self._membership.contacts().values()
        return next((split_host_port(contact.address)[1] for contact in contacts if contact.name == name), 0)

    def _route_to_member(self, name: str, channel: int) -> Route | None:
        """Return the route to a store member, or None. A member uses its server's ID as its host name."""
        contact = self._membership.contacts().get(name)
        return None if contact is None else Route(contact.address, channel, name)

    def _store_config(self, state: State) -> KvConfig:
        config = self._config
        founder = any(voter.id == state.id for voter in state.founders)
        others = [voter for voter in state.voters if voter.id != state.id]
        voters = state.founders if founder else (*others, Voter(state.id, state.store_id))
        store = KvConfig(
            os.path.join(self._folder, records.FILE),
            state.store_id,
            os.path.join(self._folder, state.id, records.STORE),
            tuple([voter.store_member() for voter in voters]),
            cluster=state.cluster,
            joining=not founder,
            rejoin=records.set_aside_command(self._folder),
            add="Wait until the leader adds it",
            recover=f"If most servers have lost their data, follow {os.path.join(config.data_dir, RAFT)}/peers.info",
        )
        store = store._replace(election_timeout_ms=store.election_timeout_ms * config.raft_multiplier)
        return store._replace(journal_segment_mib=1, snapshot_mib=4) if config.dev else store


def _check_files(folder: str, state: State | None) -> None:
    """Raise CorruptionError if the log has lost its state file, or a voter has lost all files of its log.

    The server would otherwise form a new, empty cluster, or vote without the writes that it has acknowledged.
    """
    advice = records.advice_for(folder)
    if state is None:
        if any(_has_data(os.path.join(folder, name, records.STORE)) for name in os.listdir(folder)):
            raise CorruptionError(os.path.join(folder, records.FILE), 0, f"the file is missing; {advice}")
    elif state.served and not _has_data(path := os.path.join(folder, state.id, records.STORE)):
        raise CorruptionError(path, 0, f"the directory is empty; {advice}")


def _has_data(folder: str) -> bool:
    return any(name != LOCK_FILE for _, _, names in os.walk(folder) for name in names)


def _no_leader(request: Request, rest: str) -> Response:
    raise HttpError(500, NO_LEADER)


def unprotected_ports(config: AgentConfig) -> Iterator[OpenPort]:
    """Yield the server's ports that do not require authentication."""
    tls = config.internal_tls
    if not config.encrypt and not tls.verify_incoming:
        may = "join as a server, and read and write all data without a token,"
        yield OpenPort(
            config.bind_addr, config.server_port, may, "encrypt, or verify_incoming and verify_server_hostname"
        )
        if not config.acl.enabled:
            yield OpenPort(
                config.bind_addr, config.serf_lan_port, "use the HTTP API", "encrypt, verify_incoming or acl"
            )
    elif config.acl.enabled and not (tls.verify_incoming and tls.verify_server_hostname):
        may = "use a client agent's key or certificate to bypass the ACLs"
        yield OpenPort(config.bind_addr, config.server_port, may, "verify_incoming and verify_server_hostname")
