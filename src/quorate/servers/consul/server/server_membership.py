"""Forms a new cluster or finds an existing one, and keeps this server's copy of the member list.

A new cluster needs a two-phase commit among all servers that know one another:

1. The coordinator is the server with the lowest ID among those that have ``bootstrap_expect``. It stores a proposal
   when at least ``bootstrap_expect`` servers respond, and none of them has a cluster or another proposal.
2. Each *founder* (a server that the proposal names) stores the proposal. It supports no other proposal until the
   coordinator has aborted this one.
3. When all have stored it, the coordinator commits. The others commit when they see a server that has committed.

A server therefore helps to create at most one cluster, even if servers crash. Servers act only on state that the others
report as stored. A server that sees a cluster joins it instead, and ``autopilot`` makes it a voter.
"""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from quorate.common.disk import Disk
from quorate.common.environment import Environment
from quorate.common.names import Resolve
from quorate.errors import StorageError
from quorate.servers.consensus.paxos.members import MEMBERS_MAX
from quorate.servers.consul.server import state as records
from quorate.servers.consul.server.discovery import Discovery
from quorate.servers.consul.server.multiplexer import Multiplexer
from quorate.servers.consul.server.state import Contact, Proposal, State, Status, Voter, Voters
from quorate.servers.consul.timings import ABORT_AFTER, ORPHANED_AFTER

log = logging.getLogger(__name__)

_JOINER_IDS: Final = (MEMBERS_MAX + 1, 1 << 16)
"""The range of store IDs from which a joining server draws its own."""


class ServerMembership:
    """One server's place in the cluster.

    Args:
        env: The environment for connections to agent ports.
        multiplexer: The server port.
        disk: The directory of the state file.
        folder: The path of ``disk``, for messages.
        stored: The state in that file, or None.
        describe: Returns this server's status for a state.
        changed: Called when a new ``state`` is durable, and after each poll.
        failed: Called with the reason if the server must stop.
        resolve: Looks up the names in join addresses.
    """

    def __init__(
        self,
        env: Environment,
        multiplexer: Multiplexer,
        disk: Disk,
        folder: str,
        stored: State | None,
        describe: Callable[[State], Status],
        changed: Callable[[], None],
        failed: Callable[[str], None],
        resolve: Resolve,
    ) -> None:
        self.state = stored or State(env.secret(8).hex())
        """The durable state."""
        self.stays_out = False
        """True from this server's removal until ``rejoin`` or a restart."""
        self.discovery = Discovery(env, resolve, multiplexer, self.status, self._step)
        self._env = env
        self._disk = disk
        self._set_aside = records.set_aside_command(folder)
        self._describe = describe
        self._changed = changed
        self._failed = failed
        self._saving = False
        self._stopped = False
        self._saved_at = env.now()

    def start(self, joins: Iterable[tuple[str, int]]) -> None:
        """Start looking for other servers at the agent ports ``joins``."""
        self.discovery.start(joins)

    def rejoin(self) -> None:
        """If this server was removed, ask to be added again. It keeps its ID and its log."""
        self.stays_out = False
        self._step()

    @property
    def former_address(self) -> str:
        """This server's stored address if it differs from the current one, or else an empty string.

        The stored address is kept until it is clear that the server has moved, and is not a copy of a running server.
        """
        stored = self.state.contact(self.state.id)
        return "" if stored is None or stored.address == self.status().contact.address else stored.address

    def found_successor(self, founder: Voter) -> None:
        """Become the only founder of a cluster that replaces this one, unless another server has done so first."""
        if not self._saving and not self._stopped and self.status().recovering:
            old, cluster = self.state, self._env.secret(8).hex()
            new = State("", cluster=cluster, founders=(founder,), ancestors=(*old.ancestors, old.cluster))
            self._save(self._enter(State(founder.id), new))

    def stop(self) -> None:
        self._stopped = True
        self.discovery.stop()

    def status(self) -> Status:
        """Return this server's status."""
        return self._describe(self.state)

    def statuses(self) -> dict[str, Status]:
        """Return the status of this server and of the responding servers of its cluster, by ID."""
        # If a copy of a server responds too, the one at the stored address is sorted last, and wins.
        stored = {(contact.id, contact.address) for contact in self.state.contacts}
        others = sorted(self.discovery.statuses(), key=lambda one: (one.contact.id, one.contact.address) in stored)
        everybody = [*others, self.status()]
        return {status.contact.id: status for status in everybody if status.state.cluster == self.state.cluster}

    def contacts(self) -> dict[str, Contact]:
        """Return the voters and the servers that want to join, by ID."""
        stored = {contact.id: contact for contact in self.state.contacts}
        return stored | {id_: status.contact for id_, status in self.statuses().items()}

    def chosen(self, voters: Voters, index: int) -> None:
        """Report that ``voters`` is the chosen member list at ``index`` of the store's log. Repeat this regularly."""
        if not self._saving and not self._stopped and index > self.state.log_index:
            self._save(self._with_voters(voters, index))

    def _step(self) -> None:
        if self._stopped:
            return
        if not self._saving:
            others = self.discovery.statuses()
            after = self._follow(others) if self.state.cluster else self._bootstrap(others)
            if after != self.state:
                self._save(after)
        self._changed()

    def _save(self, state: State) -> None:
        state = state._replace(version=self.state.version + 1)

        def saved(error: StorageError | None) -> None:
            if error is not None:
                self._failed(str(error))
            elif not self._stopped:
                self.stays_out |= state.removed and not self.state.removed
                self.state, self._saving, self._saved_at = state, False, self._env.now()
                self._step()
                self.discovery.announce()

        self._saving = True
        try:
            records.save(self._disk, state, saved)
        except StorageError as error:
            saved(error)

    # ---- in a cluster

    def _follow(self, others: list[Status]) -> State:
        own = self.status()
        for other in others:
            if self.state.cluster in other.state.ancestors and not other.recovering:
                return self._succeed(own, other)
        if own.recovering or self.stays_out or self._may_be_copy(others):
            return self.state
        if self.state.removed:
            return self.state._replace(removed=False)
        for other in others:
            if other.state.cluster not in ("", self.state.cluster, *self.state.ancestors):
                self.discovery.warn(
                    f"server {other.contact.name} at {other.contact.address} belongs to another cluster; to make it"
                    " join this one, move the folder 'server' out of its data_dir, and start it without -bootstrap"
                    " or -bootstrap-expect=1"
                )
        newest = max([status.state for status in self.statuses().values()], key=lambda state: state.log_index)
        newest = newest if newest.log_index > self.state.log_index else self.state
        served = self.state.served or (own.healthy and own.journaled)
        return self._with_voters(newest.voters, newest.log_index)._replace(served=served)

    def _may_be_copy(self, others: list[Status]) -> bool:
        """Return whether this server's data directory may be a copy of a running server's.

        After a change of address, the server must first look for a *twin*, a server with the same ID, at its former
        address. It stops if it ever finds one there.
        """
        address = self.former_address or self.state.moved_from
        twins = [other for other in others if other.contact.id == self.state.id and other.contact.address == address]
        if not self.former_address:
            # Ignore a twin that has not stored its address yet. In that case the twin is the copy, and stops by itself.
            twins = [twin for twin in twins if address in [contact.address for contact in twin.state.contacts]]
        if not twins:
            return bool(self.former_address) and not self.discovery.tried
        self._failed(
            f"this data_dir is a copy, and its original runs at {address}; if you are moving the server, stop the"
            f" original. To start this one as an additional server, run `{self._set_aside}`. To copy a cluster, use"
            " `consul snapshot save` and `restore`"
        )
        return True

    def _succeed(self, own: Status, successor: Status) -> State:
        """Join the cluster that was recovered from this server's cluster.

        Stop instead if this server may have writes that the recovered cluster lacks.
        """
        if own.recovering or not self.state.served or self.state.former_voter:
            return self._enter(State(self._env.secret(8).hex()), successor.state)
        self._failed(
            f"{successor.contact.name} has recovered the cluster without this server; to give up this server's data"
            f" and join, start it with the same raft/peers.json, or run `{self._set_aside}`"
        )
        return self.state

    def _with_voters(self, voters: Voters, index: int) -> State:
        before = self.state
        hearsay = {one.id: one for status in self.statuses().values() for one in status.state.contacts}
        known = hearsay | self.contacts()
        contacts = tuple([known[voter.id] for voter in voters if voter.id in known])
        after = before._replace(voters=voters, log_index=index, contacts=contacts)
        removed = before.voter(before.id) is not None and after.voter(before.id) is None
        return after._replace(removed=before.removed or removed, moved_from=self.former_address or before.moved_from)

    def _draw_store_id(self, cluster: State) -> int:
        taken = [cluster.store_id, *[voter.store_id for voter in cluster.voters]]
        while (store_id := self._env.random.randrange(*_JOINER_IDS)) in taken:
            """Draw again."""
        return store_id

    # ---- before there is a cluster

    def _bootstrap(self, others: list[Status]) -> State:
        own, proposal = self.state, self.state.proposal
        coordinating = proposal is not None and proposal.founders[0].id == own.id
        clusters = [other.state for other in others if other.state.cluster]
        if proposal is not None and not coordinating:
            clusters = [state for state in clusters if state.cluster == proposal.cluster]
        if clusters:
            return self._enter(own, max(clusters, key=lambda state: state.log_index))
        if proposal is None:
            return self._offered(others) or self._propose(others) or own
        states = {other.state.id: other.state for other in others}
        if not coordinating:
            return own._replace(proposal=None, contacts=()) if self._is_aborted(proposal, states) else own
        supported = [states[voter.id].proposal if voter.id in states else None for voter in proposal.founders[1:]]
        if all(other == proposal for other in supported):
            founders = proposal.founders
            return self._enter(own, own._replace(cluster=proposal.cluster, founders=founders, voters=founders))
        if set(supported) - {None, proposal} or self._env.now() - self._saved_at > ABORT_AFTER:
            return own._replace(proposal=None, contacts=())
        return own

    def _enter(self, own: State, cluster: State) -> State:
        """Return the state with which a server enters ``cluster``. ``own`` is its current state."""
        founder = next((voter for voter in cluster.founders if voter.id == own.id), None)
        if founder is None:
            log.info("joining an existing cluster")
        else:
            log.info("forming a new cluster; number of servers: %d", len(cluster.founders))
        known = {contact.id: contact for contact in (*own.contacts, *cluster.contacts)}
        known[own.id] = self._describe(own).contact
        voters = cluster.voters if founder is None else cluster.founders
        return own._replace(
            proposal=None,
            cluster=cluster.cluster,
            ancestors=cluster.ancestors,
            store_id=self._draw_store_id(cluster) if founder is None else founder.store_id,
            founders=cluster.founders,
            voters=voters,
            log_index=cluster.log_index if founder is None else 0,
            contacts=tuple([known[voter.id] for voter in voters if voter.id in known]),
        )

    def _offered(self, others: list[Status]) -> State | None:
        """Return the state in which this server supports a coordinator's proposal that names it."""
        for other in others:
            proposal = other.state.proposal
            ids = [] if proposal is None else [voter.id for voter in proposal.founders]
            if self.state.id in ids and ids[0] == other.state.id:
                return self.state._replace(proposal=proposal, contacts=other.state.contacts)
        return None

    def _propose(self, others: list[Status]) -> State | None:
        """Return the state with a new proposal, if this server is the coordinator and enough servers are ready."""
        own = self.status()
        servers = sorted([own, *others], key=lambda status: (not status.expect, status.contact.id))
        names = [status.contact.name for status in servers]
        if len({status.expect for status in servers if status.expect}) > 1:
            values = ", ".join(sorted(f"{status.contact.name} has {status.expect}" for status in servers))
            self.discovery.warn(f"not forming a cluster: {values}; expected the same bootstrap_expect on all servers")
        elif len(set(names)) < len(names):
            self.discovery.warn(f"not forming a cluster: found {', '.join(names)}; expected unique node names")
        elif (
            servers[0] is own
            and 0 < own.expect <= len(servers)
            and self.discovery.complete
            and all(status.state.proposal is None for status in servers)
        ):
            contacts = tuple([status.contact for status in servers[:MEMBERS_MAX]])
            founders = tuple([Voter(contact.id, number) for number, contact in enumerate(contacts, 1)])
            proposal = Proposal(self._env.secret(8).hex(), self.state.version + 1, founders)
            return self.state._replace(proposal=proposal, contacts=contacts)
        return None

    def _is_aborted(self, proposal: Proposal, states: dict[str, State]) -> bool:
        """Return whether the coordinator will never commit ``proposal``, and no founder has done so."""
        coordinator = states.get(proposal.founders[0].id)
        if coordinator is not None:
            return coordinator.version >= proposal.version and coordinator.proposal != proposal
        # The coordinator has lost its data if a server with another ID responds at its address.
        settled = self._env.now() - ORPHANED_AFTER
        peers = [self.discovery.peers.get(one.address) for one in self.state.contacts if one.id != self.state.id]
        return all(peer is not None and peer.status is not None and peer.since < settled for peer in peers)
