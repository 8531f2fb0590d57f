"""Adds and removes servers, one at a time.

The store's Paxos log decides the member list. Each server keeps a copy, with which it finds the others after a restart.

The leader removes a dead voter, but keeps at least three. It waits less long if the number of voters is even, because
the dead voter then only enlarges the quorum.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.errors import QuorateError
from quorate.servers.consensus.paxos.host import Host
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.protocol.errors import NO_LEADER
from quorate.servers.consul.rpc.agent_membership import AgentMembership, is_alive
from quorate.servers.consul.server.server_membership import ServerMembership
from quorate.servers.consul.server.state import Contact, Status, Voter, Voters
from quorate.servers.consul.timings import DEAD_AFTER
from quorate.servers.kv.server.barrier import HOLD_TIMEOUT
from quorate.servers.registry.registry import Done, Registry
from quorate.servers.registry.state.rows import Document, Table

log = logging.getLogger(__name__)

SETTINGS: Final = Table("autopilot")
"""This table has the document "settings" once an operator has changed the autopilot settings."""
_VOTERS_MIN: Final = 3
_CATCH_UP_TIMEOUT: Final = 1 * MINUTE
_SHORT_CATCH_UP_TIMEOUT: Final = 1 * SECOND
_REMOVE_PATH: Final = "/remove"
_RETRY_DELAY: Final = 100 * MILLISECOND
_REFUSED, _RETRY = 409, 503
_CANNOT_REMOVE: Final = "the server cannot be removed"


class Autopilot:
    """Changes the member list while this server leads the store, and forwards removals otherwise.

    Args:
        config: The agent's settings.
        membership: This server's view of the others.
        host: The store's member.
        registry: Its catalog.
        agents: The agents in that catalog.
    """

    def __init__(
        self, config: AgentConfig, membership: ServerMembership, host: Host, registry: Registry, agents: AgentMembership
    ) -> None:
        self._env = registry.env
        self._config = config
        self._registry = registry
        self._agents = agents
        self._missing_since: dict[str, int] = {}
        """The unreachable voters, each with the time since which it has been unreachable. Only the leader has any."""
        self._reaping = False
        self._membership = membership
        self._host = host
        self._group = host.group
        self._changing = False
        self._joiner: Voter | None = None
        """The server that is being added. It is reset to None when that server's catch-up timeout is shortened."""
        membership.discovery.routes[_REMOVE_PATH] = self._forwarded

    def leader(self) -> Contact | None:
        """Return the server that leads the store, or None."""
        state = self._membership.state
        return next((state.contact(one.id) for one in state.voters if one.store_id == self._group.leader), None)

    def settings(self) -> Document:
        """Return the settings as ``/v1/operator/autopilot/configuration`` shows them."""
        return self._registry.catalog.documents(SETTINGS).get("settings") or {
            "CleanupDeadServers": self._config.cleanup_dead_servers,
            "LastContactThreshold": "200ms",
            "MaxTrailingLogs": 250,
            "MinQuorum": self._config.min_quorum,
            "ServerStabilizationTime": "10s",
            "RedundancyZoneTag": "",
            "DisableUpgradeMigration": False,
            "UpgradeVersionTag": "",
            "CreateIndex": 1,
            "ModifyIndex": 1,
        }

    def step(self) -> None:
        """Report the store's member list to ``membership``, and start a change that is due. Call this regularly."""
        if voters := self._chosen():
            self._membership.chosen(voters, self._group.peer.acceptor.log.members_at)
        membership, now = self._membership, self._env.now()
        statuses = membership.statuses()
        self._missing_since = {
            one.id: self._missing_since.get(one.id, now)
            for one in membership.state.voters
            if self._group.leading and one.id not in statuses and not self._host.linked(one.store_id)
        }
        self._interrupt_admission()
        if not self._may_change():
            return
        if self.settings()["CleanupDeadServers"] and self._clean_up():
            return
        known = {*statuses, *[contact.id for status in statuses.values() for contact in status.state.contacts]}
        for voter in membership.state.voters:
            # Remove a voter whose address no server knows, because no operator can see or name it. This happens if a
            # new server and the leader that knew it both fail before its admission completes.
            if voter.id not in known and not self._removal_error(voter.id):
                self._start_removal(voter.id, lambda error: None)
                return
        for id_, status in statuses.items():
            if membership.state.voter(id_) is None and status.state.voter(id_) is None and not status.state.removed:
                self._admit(status, statuses)
                if self._changing:
                    return

    def _clean_up(self) -> bool:
        """Remove dead former voters from the catalog. Return whether the removal of a dead voter has started."""
        names, nodes = [one.name for one in self._membership.contacts().values()], self._registry.catalog.nodes()
        for server in self._agents.servers():
            if not self._reaping and server.name not in names and not is_alive(nodes.get(server.name)):
                self._reaping = True
                self._agents.remove(server.name, lambda node: node.agent and not is_alive(node), "", self._reaped)
        if dead := self._dead_voter():
            self._start_removal(dead, lambda error: None)
        return bool(dead)

    def _dead_voter(self) -> str | None:
        """Return the ID of a voter whose removal is due, or None."""
        count, settings = len(self._membership.state.voters), self.settings()
        if settings["CleanupDeadServers"] and count > max(_VOTERS_MIN, settings["MinQuorum"]):
            for id_, since in self._missing_since.items():
                if self._env.now() - since >= DEAD_AFTER[count % 2] and not self._removal_error(id_):
                    return id_
        return None

    def _reaped(self, error: str | None) -> None:
        self._reaping = False

    def hand_over(self, voter: Voter, done: Done) -> None:
        """Make a voter the leader. ``done`` receives an error text, or None on success."""
        self._host.hand_over(voter.store_id, lambda error: done(None if error is None else str(error)))

    def _chosen(self) -> Voters:
        """Return the store's member list, or nothing while a change is not committed yet."""
        entries = self._group.peer.acceptor.log
        return tuple(map(Voter.of, entries.members)) if entries.members_at <= entries.decided else ()

    def _may_change(self) -> bool:
        return self._group.leading and not self._changing and self._chosen() == self._membership.state.voters

    def _admit(self, joiner: Status, statuses: dict[str, Status]) -> None:
        """Add a server, after removing the one that it replaces."""
        state, new = self._membership.state, joiner.contact
        old = next((one for one in state.contacts if one.name == new.name or one.address == new.address), None)
        if old is not None:
            error = (
                "it is still running; expected unique node names" if old.id in statuses else self._removal_error(old.id)
            )
            if error:
                self._membership.discovery.warn(f"{new.name} at {new.address} cannot replace {old.name}: {error}")
            else:
                self._start_removal(old.id, lambda error: None)
            return

        def ended(error: QuorateError | None) -> None:
            if error is not None and self._joiner is None:
                error = QuorateError(f"adding {new.name} was interrupted by its failure or by a removal")
            self._ended(error)

        log.info("adding server %s at %s", new.name, new.address)
        self._changing, self._joiner = True, Voter(new.id, joiner.state.store_id)
        self._host.add_member(self._joiner.store_member(), _CATCH_UP_TIMEOUT, ended)

    def _interrupt_admission(self) -> None:
        """Shorten the wait for a new server to catch up, if that server or a voter has failed.

        No other membership change can start until the wait ends.
        """
        joiner = self._joiner
        if joiner is None or not self._group.leading:
            return
        failed = not self._host.linked(joiner.store_id) and joiner.id not in self._membership.statuses()
        if failed or self._dead_voter():
            self._shorten_admission(joiner, lambda error: None)

    def _shorten_admission(self, joiner: Voter, ended: Callable[[QuorateError | None], None]) -> None:
        self._joiner = None
        # Repeating the request replaces its timeout.
        self._host.add_member(joiner.store_member(), _SHORT_CATCH_UP_TIMEOUT, ended)

    def _ended(self, error: QuorateError | None) -> None:
        self._changing, self._joiner = False, None
        if error is not None:
            self._membership.discovery.warn(f"the list of servers was not changed: {error}")
        else:
            self._env.call_soon(self.step)

    def _is_running(self, voter: Voter) -> bool:
        # Check the Paxos connection too, because it shows a crash sooner than the next status poll does.
        is_self = voter.id == self._membership.state.id
        return is_self or (voter.id in self._membership.statuses() and self._host.linked(voter.store_id))

    def _removal_error(self, id_: str) -> str | None:
        """Return why the removal of a voter would stop the cluster, or None."""
        rest = [voter for voter in self._membership.state.voters if voter.id != id_]
        running = sum(map(self._is_running, rest))
        if not rest:
            return "it is the only server"
        return None if running > len(rest) // 2 else f"only {running} of the other {len(rest)} servers respond"

    def _start_removal(self, id_: str, done: Callable[[QuorateError | None], None]) -> None:
        state = self._membership.state
        voter, contact = state.voter(id_), state.contact(id_)
        assert voter is not None
        log.info("removing server %s", id_ if contact is None else f"{contact.name} at {contact.address}")

        def ended(error: QuorateError | None) -> None:
            self._ended(error)
            done(error)

        self._changing = True
        self._host.remove_member(voter.store_id, 0, ended)

    def remove(self, id_: str, done: Done) -> None:
        """Remove a server. ``done`` receives an error text, or None once the local member list shows the removal."""
        deadline = self._env.now() + HOLD_TIMEOUT
        self._attempt(id_, deadline, done)

    def leave(self, done: Done) -> None:
        """Like ``remove``, for this server. If the others would have no quorum, remove a dead voter first."""

        def ended(error: str | None) -> None:
            state, settings = self._membership.state, self.settings()
            dead = [one.id for one in state.voters if not self._is_running(one)]
            may_clean_up = settings["CleanupDeadServers"] and len(state.voters) > settings["MinQuorum"]
            if error and error.startswith(_CANNOT_REMOVE) and dead and may_clean_up:
                self.remove(dead[0], lambda error: done(error) if error else self.remove(state.id, done))
            else:
                done(error)

        self.remove(self._membership.state.id, ended)

    def _attempt(self, id_: str, deadline: int, done: Done) -> None:
        def responded(status: int, body: bytes) -> None:
            if self._membership.state.voter(id_) is None:
                done(None)
            elif status == _REFUSED or self._env.now() >= deadline:
                done(body.decode(errors="replace"))
            else:
                self._env.call_at(self._env.now() + _RETRY_DELAY, partial(self._attempt, id_, deadline, done))

        leader = self.leader()
        if leader is None or self._group.leading:
            self._remove_here(id_, responded)
        else:
            request = self._membership.discovery.request
            request(leader.address, _REMOVE_PATH, id_.encode(), HOLD_TIMEOUT, responded)

    def _forwarded(self, request: Request) -> Pending:
        pending = Pending()
        self._remove_here(request.body.decode("latin-1"), lambda status, body: pending.respond(Response(status, body)))
        return pending

    def _remove_here(self, id_: str, respond: Callable[[int, bytes], None]) -> None:
        if self._joiner is not None and self._group.leading and self._membership.state.voter(id_) is not None:
            # Cut the current admission short; it resumes later. A leaving server stops even if it is still a voter, so
            # its removal cannot wait for a new server to copy the data.
            self._shorten_admission(self._joiner, lambda error: self._remove_here(id_, respond))
        elif not self._may_change():
            respond(
                _RETRY, b"another change of the servers is in progress" if self._group.leading else NO_LEADER.encode()
            )
        elif self._membership.state.voter(id_) is None:
            respond(200, b"")
        elif error := self._removal_error(id_):
            respond(_REFUSED, f"{_CANNOT_REMOVE}: {error}".encode())
        else:
            self._start_removal(id_, lambda error: respond(_RETRY, str(error).encode()) if error else respond(200, b""))
