"""The Paxos host of a controller: what it announces, and where it looks for the others.

The log stores the voters' addresses, and each controller updates its own (``consensus.paxos.admission``). Those in
``controller.quorum.voters`` are dialled instead, as in Kafka. In a dynamic quorum, a controller without a leader asks
the servers in ``controller.quorum.bootstrap.servers`` for the voters.

A controller may be part of a copy of the cluster if its own address has changed, and its file has none of the stored
addresses. Those then belong to the original, which may be running, so it does not dial them.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from quorate.common.address import join_host_port, split_host_port
from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.paxos.group import Limits
from quorate.servers.consensus.paxos.host import Host, HostSettings
from quorate.servers.consensus.paxos.members import DIRECTORY, PEER, PaxosMember
from quorate.servers.consensus.state_machine import ServiceFactory
from quorate.servers.kafka.apis.metadata import CONTROLLER_ENDPOINT
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.config.listeners import BOOTSTRAP_SERVERS, CONTROLLER_ID_MAX
from quorate.servers.kafka.controller.node_ids import node_of, sid_of
from quorate.servers.kafka.controller.versions import VERSIONS
from quorate.servers.kafka.log.meta_properties import id_text
from quorate.servers.kafka.metadata.checkpoint import Voter
from quorate.servers.kafka.protocol import Api, Message
from quorate.servers.kafka.quorum.kraft_import import FOLDER
from quorate.servers.kafka.timings import CONTROLLER_SILENCE_MAX

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

AUTO_JOIN = "controller.quorum.auto.join.enable"
LISTED, JOINS = "voters", "auto-join"
"""The keys under which a controller announces the node ids in ``controller.quorum.voters``, or ``AUTO_JOIN``."""
_SEGMENT_BYTES = 8 << 20
_PREALLOCATE = 1 << 20
_SNAPSHOT_BYTES = 8 << 20
_SNAPSHOT_ENTRIES = 50_000

Address = tuple[str, int]


class ControllerHost(Host):
    """A Paxos host that speaks of node ids. It calls ``disconnected`` with the node id when a link closes."""

    def __init__(
        self,
        env: Environment,
        journal_disk: Disk,
        snapshot_disk: Disk,
        config: ServerConfig,
        cluster_id: str,
        settings: HostSettings,
        factory: ServiceFactory,
        failed: Callable[[str], None],
        *,
        role_changed: Callable[[], None],
        disconnected: Callable[[int], None],
    ) -> None:
        super().__init__(env, journal_disk, snapshot_disk, settings, factory, failed, role_changed)
        self._config = config
        self._cluster_id = cluster_id
        self._disconnected = disconnected
        self.closed_at: dict[int, int] = {}
        """The node ids of the controllers whose link has closed, each with the time in nanoseconds."""
        self._found: dict[int, Address] = {}
        """The addresses that bootstrap servers or the controllers themselves have reported, by sid."""
        self._searches: dict[Address, NodeConnection] = {}
        stored = {node: address_of(member) for node, member in self.voters().items()}
        has_moved = self.has_log and stored.get(config.node_id) != address_of(self.connected()[config.node_id])
        is_copy = has_moved and set(stored.values()).isdisjoint(config.voters.values())
        self._original = frozenset(stored.values() if is_copy else ())
        """The addresses that may belong to the cluster of which this one is a copy."""

    @property
    def has_log(self) -> bool:
        return self.group.peer.acceptor.log.last > 0

    @property
    def problem(self) -> str | None:
        problem = super().problem
        if problem is None or self.group.leader or not self.has_log or not self._config.is_dynamic_controller:
            return problem
        return (
            f"{problem}. If most voters are lost for good, stop all controllers, and run"
            f" `{self._config.command('member force')}` on the one with the newest metadata"
        )

    def voters(self) -> dict[int, PaxosMember]:
        """Return the stored voters by node id. Before the first entry, they are the founders, or none on a joiner."""
        return {node_of(member.sid): member for member in self.group.peer.members}

    def connected(self) -> dict[int, PaxosMember]:
        """Return what this controller and the connected ones have announced, by node id."""
        announced = self.group.peer.announced
        return {node_of(sid): member for sid, member in announced.items() if PEER in member.addresses}

    def addresses(self) -> dict[int, Address]:
        """Return the voters' own addresses by node id, for brokers and tools."""
        connected = self.connected()
        found = {node: address_of(connected.get(node, member)) for node, member in self.voters().items()}
        return {node: address for node, address in found.items() if node in connected or address not in self._original}

    def name_of(self, sid: int) -> str:
        return f"controller {node_of(sid)}"

    def link_up(self, sid: int) -> None:
        super().link_up(sid)
        self.closed_at.pop(node_of(sid), None)

    def link_down(self, sid: int) -> None:
        super().link_down(sid)
        self.closed_at[node_of(sid)] = self.env.now()
        self._disconnected(node_of(sid))

    def stop(self) -> None:
        super().stop()
        for link in list(self._searches.values()):
            link.abort()

    # ---- finding the others

    def dialled(self) -> dict[int, Address]:
        stored = super().dialled()
        addresses = {sid: address for sid, address in stored.items() if address not in self._original}
        # Include the connected controllers, so that a removed voter keeps its link as an observer.
        connected = {sid_of(node): address_of(member) for node, member in self.connected().items()}
        if not self._config.is_dynamic_controller:
            return addresses | connected | {sid_of(node): address for node, address in self._config.voters.items()}
        self._found |= connected
        found = {sid: address for sid, address in self._found.items() if sid in stored or not self.group.leader}
        return addresses | found | connected

    def search(self) -> None:
        """Update the addresses to dial. In a dynamic quorum without a leader, ask a bootstrap server for the voters."""
        self._refresh_addresses()
        if self.group.leader or not self._config.is_dynamic_controller:
            return
        server = self.env.random.choice([*self._config.voters.values()])
        if server in self._searches:
            return

        def closed(_: NodeConnection) -> None:
            del self._searches[server]

        def on_response(response: Message | None) -> None:
            link.abort()
            if response is not None and response["cluster_id"] == self._cluster_id:
                rows = [row for row in response["brokers"] if 0 <= row["broker_id"] <= CONTROLLER_ID_MAX]
                self._found |= {sid_of(row["broker_id"]): (row["host"], row["port"]) for row in rows}
                self._refresh_addresses()

        client = f"node-{self._config.node_id}"
        link = self._searches[server] = NodeConnection(self.env, server, client, closed, CONTROLLER_SILENCE_MAX)
        request = {"endpoint_type": CONTROLLER_ENDPOINT}
        link.send_request(Api.DESCRIBE_CLUSTER, VERSIONS[Api.DESCRIBE_CLUSTER], request, on_response)


def address_of(member: PaxosMember) -> Address:
    return split_host_port(member.addresses[PEER])


def restore_advice(config: ServerConfig) -> str:
    """Return the clause that tells how to give this controller the metadata of other nodes."""
    return f"run `{config.command('restore kafka-controller')} --from FOLDER...` with each broker's {FOLDER}"


def host_settings(
    config: ServerConfig, cluster_id: str, folder: str, directory: bytes, initial: Mapping[int, Voter] | None = None
) -> HostSettings:
    """Return the settings for the log in ``folder``.

    ``initial`` is None unless the directory is marked as a founder's. It then has the voters of a dynamic quorum.
    """
    listener, node, is_static = config.controller_listeners[0], config.node_id, not config.is_dynamic_controller
    is_marked, initial = initial is not None, initial or {}
    if is_static:
        entries = {other: {PEER: join_host_port(*address)} for other, address in config.voters.items()}
        entries[node][LISTED] = ",".join(map(str, sorted(entries)))
        recover = "If a controller is lost for good, format a new directory for it, and start all controllers"
    else:
        entries = {
            other: {PEER: join_host_port(voter.host, voter.port), DIRECTORY: id_text(voter.directory_id)}
            for other, voter in initial.items()
        }
        entries[node] = {PEER: join_host_port(*listener.advertised or (listener.host, listener.port))}
        if config.get(AUTO_JOIN):
            entries[node][JOINS] = "true"
        recover = f"{BOOTSTRAP_SERVERS} must name a running controller"
    get = config.values.get
    segment = get("internal.metadata.log.segment.bytes") or get("metadata.log.segment.bytes", _SEGMENT_BYTES)
    snapshot_bytes = get("metadata.log.max.record.bytes.between.snapshots", _SNAPSHOT_BYTES)
    return HostSettings(
        sid_of(node),
        [PaxosMember(sid_of(other), entry) for other, entry in entries.items()],
        (listener.host, listener.port),
        cluster=cluster_id,
        election_timeout=config.election_timeout_ms * MILLISECOND,
        eager=True,
        limits=Limits(snapshot_bytes=snapshot_bytes, snapshot_entries=_SNAPSHOT_ENTRIES),
        segment=segment,
        preallocate=min(segment, _PREALLOCATE),
        folder=folder,
        directory=id_text(directory),
        # As in Kafka, an initial voter is a node id with a directory id.
        joining=not (is_marked if is_static else node in initial and initial[node].directory_id == directory),
        adopts_best_log=is_static,
        rejoin=config.command("rejoin kafka-controller"),
        recover=f"{recover}. If no controller has the metadata, stop them, and {restore_advice(config)}",
        add="",
    )
