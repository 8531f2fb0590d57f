"""Connects an agent to the servers, and serves the membership endpoints.

``AgentLink`` combines the server pool, failover, anti-entropy and the token cache.
"""

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from quorate.common.address import is_address, is_host_port, join_host_port
from quorate.common.environment import Environment
from quorate.common.names import Resolve
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.acl.resolver import token_of
from quorate.servers.consul.acl.rights import PER_RESOURCE, PUBLIC, Right
from quorate.servers.consul.agent.failover import Failover
from quorate.servers.consul.agent.journal import Done
from quorate.servers.consul.agent.server_pool import LOCAL, ServerPool
from quorate.servers.consul.agent.state import LocalState
from quorate.servers.consul.agent.syncer import Syncer
from quorate.servers.consul.agent.token_cache import TokenCache
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.http.limits import FORWARDED_PATHS
from quorate.servers.consul.http.parameters import BOOLEANS, NODE_HEADER
from quorate.servers.consul.http.responses import json_response, mark_filtered
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.consul.rpc import protocol
from quorate.servers.consul.rpc.authentication import with_key
from quorate.servers.consul.rpc.member import ALIVE, AgentMember
from quorate.servers.consul.rpc.protocol import TOKEN_HEADER
from quorate.servers.consul.rpc.transport import LocalTransport

log = logging.getLogger(__name__)

_AGENT_PORT: Final = 8301
_CREATE_SESSION: Final = "/v1/session/create"
_START_POLL: Final = 50 * MILLISECOND
_LEAVE_TIMEOUT: Final = 10 * SECOND
_DRAIN_TIME: Final = 1 * SECOND
"""How long an agent still serves blocking queries after leaving, so that clients see that their sessions ended."""


class AgentLink:
    """An agent's connection to its cluster.

    Args:
        env: The clock, and the connections to the servers, with TLS if it is configured. This class adds authentication
            with the gossip key (``encrypt``).
        config: The agent's settings. The node's ID is taken from ``state``.
        state: The local services and checks.
        secret: Proves to the servers that this agent is the one that joined. It must outlast a restart.
        save: Receives a JSON object to keep for ``start`` after a restart, whenever that changes.
        end: Ends the process with an exit status: 0 after ``/v1/agent/leave``, and 1 if joining has failed for good.
        resolve: Looks up the names in join addresses.

    Attributes:
        access: The resolver for the agent's router.
        syncer: Anti-entropy.
        join_as_server: Handles ``/v1/agent/join`` on a server, given "host:port" and a callback for an error text.
        leave_as_server: Runs in ``leave`` after the node is removed, and calls its argument when it has finished.
    """

    def __init__(
        self,
        env: Environment,
        config: AgentConfig,
        state: LocalState,
        secret: str,
        save: Callable[[dict[str, Any]], None],
        end: Callable[[int], None],
        resolve: Resolve,
    ) -> None:
        config = self._config = config._replace(node_id=state.node().id)
        self.member = AgentMember(
            config.node_name, config.node_id, config.advertise_addr, config.serf_lan_port, config.server
        )
        self._env = env
        self._save = save
        self._secret = secret
        self._end = end
        self.pool = ServerPool(with_key(env, config.encrypt), resolve, self._heartbeat, save)
        self._hold = int(config.rpc_hold_timeout * 1000) * MILLISECOND
        self._failover = Failover(env, self.pool, self._hold)
        self._upstream: Router = self._failover
        self.syncer = Syncer(env, config, state, self.pool, self._failover, secret)
        self.access = TokenCache(env, config, self.pool, self._failover)
        self.join_as_server: Callable[[str, Done], None] | None = None
        self.leave_as_server: Callable[[Callable[[], None]], None] = lambda finished: finished()
        self._process = env.secret(8).hex()
        self._members: list[dict[str, Any]] = []
        """The last member list, which is served while no server responds."""
        self._leaving: list[Callable[[], None]] = []
        self._had_blocking_query = False
        self._stopped = False

    def start(self, saved: Mapping[str, Any] | None = None) -> None:
        """Start a client agent, with the object that ``save`` received last."""
        config = self._config
        start_join = [join_host_port(*address) for address in config.start_join]
        self.pool.start([*start_join, *[join_host_port(*address) for address in config.retry_join]], saved or {})
        errors: list[str] = []

        def joined(address: str, error: str | None) -> None:
            errors.extend([f"{address}: {error}"] if error else [])
            if len(errors) == len(start_join):
                self._give_up(f"cannot join any address of start_join: {'; '.join(errors)}")

        for address in start_join:
            self.pool.join(address, partial(joined, address))
        if config.retry_join and config.retry_max:
            timeout = int(config.retry_max * config.retry_interval * 1000) * MILLISECOND

            def expired() -> None:
                if not self.pool.confirmed_at:
                    self._give_up(
                        f"cannot join any address of retry_join within retry_max ({config.retry_max}) retries"
                    )

            self._env.call_at(self._env.now() + timeout, expired)

    def start_local(self, router: Router) -> None:
        """Start a server's own agent. ``router`` is that of the server's agent port."""
        self._upstream = router
        self.pool.start_local(LocalTransport(self._env, router))

    def reload(self, config: AgentConfig) -> None:
        """Use the tokens and intervals of ``config`` from now on, and start a full sync."""
        self._config = self.syncer.config = self.access.config = config._replace(node_id=self.member.id)
        self.syncer.sync_fully()

    def flush(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once the local changes so far are in the catalog, or if no server can take them."""
        if self.pool.starting:
            # Try the local server first, because the client may already have seen that this server has a leader.
            self.pool.try_now(LOCAL, lambda error: self.syncer.flush(callback))
        else:
            self.syncer.flush(callback)

    def watch_registration(self, registered: Callable[[], None]) -> None:
        """Call ``registered`` after each accepted heartbeat, once the local changes so far are in the catalog."""

        def flushed() -> None:
            if self.syncer.usable:
                registered()

        self.pool.listeners.append(partial(self.syncer.flush, flushed))

    def forward(self, request: Request) -> Response | Pending:
        """Send a client's request to a server, with this node's name, and the default token if it has no token."""
        if not request.path.startswith(FORWARDED_PATHS):
            # Do not forward other paths, because the servers trust an agent more than they trust its clients.
            return Response(404)
        self._had_blocking_query = self._had_blocking_query or bool(request.argument("index"))
        headers = {**request.headers, NODE_HEADER: self.member.name}
        if self._config.acl.default_token and not token_of(request):
            headers[TOKEN_HEADER] = self._config.acl.default_token
        forwarded = Request(request.method, request.path, request.query, headers, request.body, request.peer)
        if not self.pool.starting:
            return self._upstream(forwarded)
        pending = Pending()
        self._send_when_started(forwarded, pending, self._env.now() + self._hold)
        return pending

    def _send_when_started(self, request: Request, pending: Pending, deadline: int) -> None:
        """Send a request.

        If the local server is starting and cannot serve the request yet, retry until ``deadline``, as Consul does.
        """
        may_wait = self.pool.starting and self._env.now() < deadline
        # Creating a session waits for the agent to join, because a session needs its node's ``serfHealth``.
        if not (may_wait and request.path == _CREATE_SESSION):
            found = self._upstream(request)
            if isinstance(found, Pending):
                pending.cancelled = found.cancel
                found.attach(pending.respond)
                return
            if not may_wait or (found.status, found.body) != (500, NO_LEADER.encode()):
                pending.respond(found)
                return
        again = partial(self._send_when_started, request, pending, deadline)
        pending.cancelled = self._env.call_at(self._env.now() + _START_POLL, again).cancel

    def refer(self, request: Request) -> Response:
        """Serve the agent port of a client agent. The port only tells a joining client agent where the servers are."""
        if request.path != protocol.HEARTBEAT:
            return Response(404, b"this agent is a client, expected a server")
        try:
            datacenter = json.loads(request.body)["datacenter"]
        except ValueError, TypeError, KeyError, RecursionError:
            return Response(400)
        if datacenter != self._config.datacenter:
            return Response(protocol.CONFLICT, f"it is part of the datacenter {self._config.datacenter!r}".encode())
        if not self.pool.known:
            return Response(500, b"it is a client that knows no server")
        return json_response(self.pool.referral())

    def leave(self, done: Callable[[], None]) -> None:
        """Remove the node from the catalog if a server can be reached, then ``stop`` and call ``done``."""
        if self._leaving:
            self._leaving.append(done)
            return
        if self._stopped:
            done()
            return
        self._leaving.append(done)

        def finished() -> None:
            while self._leaving:
                self._leaving.pop(0)()

        def left(error: str | None) -> None:
            if not self._stopped:
                if error and self.pool.confirmed_at:
                    log.warning("cannot leave the cluster, so this node will be shown as failed: %s", error)
                self.stop()
                if self._config.start_join or self._config.retry_join:
                    # Forget the known servers. As in Consul, the next start joins the configured addresses, which may
                    # belong to another cluster.
                    self._save({"acls": self.pool.acls})
                self.leave_as_server(finished)

        def removed(error: str | None) -> None:
            if error or not self._had_blocking_query:
                left(error)
            else:
                # Keep serving briefly, so that clients see that their sessions have ended. After a mere connection
                # error, a semaphore's holder would continue for seconds, and a semaphore has no lock delay.
                self.pool.stop_heartbeats()
                self.syncer.stop()
                self._env.call_at(self._env.now() + _DRAIN_TIME, partial(left, None))

        self._env.call_at(self._env.now() + _LEAVE_TIMEOUT, partial(left, "no server responded in time"))
        self.syncer.leave(self._process, removed)

    def stop(self) -> None:
        """Stop without leaving. The node turns critical unless an agent resumes its heartbeats within 8 s."""
        if not self._stopped:
            self._stopped = True
            self.syncer.stop()
            self.pool.stop()

    def _give_up(self, why: str) -> None:
        if not self._stopped:
            log.error("%s", why)
            self._end(1)

    def _heartbeat(self, cluster: str) -> Request:
        body = {"member": self.member, "datacenter": self._config.datacenter, "cluster": cluster}
        body |= {"process": self._process, "secret": self._secret}
        return protocol.request(protocol.HEARTBEAT, body, self.syncer.agent_token)

    # ---- endpoints

    def endpoints(self) -> dict[str, Endpoint]:
        """Return the endpoints by path. ``force-leave`` is checked and carried out by a server."""
        return {
            "/v1/agent/members": Endpoint("GET", self._list_members, PER_RESOURCE),
            "/v1/agent/join/": Endpoint("PUT", self._join, Right("agent", self.member.name)),
            "/v1/agent/leave": Endpoint("PUT", self._leave, Right("agent", self.member.name)),
            "/v1/agent/force-leave/": Endpoint("PUT", self._force_leave, PUBLIC),
        }

    def describe_member(self) -> dict[str, Any]:
        """Return this agent's entry of ``/v1/agent/members``, which is also ``Member`` in ``/v1/agent/self``."""
        return self.member.json(self._config.datacenter, ALIVE, self.access.enabled)

    def _list_members(self, request: Request, rest: str) -> Pending:
        pending = Pending()

        def listed(response: Response) -> None:
            if response.status == 200:
                self._members = json.loads(response.body)
            others = [one for one in self._members if one["Name"] != self.member.name]
            shown = [one for one in (self.describe_member(), *others) if request.authorizer.allows("node", one["Name"])]
            hidden = len(shown) <= len(others)
            if BOOLEANS.get(request.argument("wan") or ""):
                servers = [one for one in shown if self.member.server and one["Tags"]["role"] == "consul"]
                shown = [one | {"Name": f"{one['Name']}.{self._config.datacenter}"} for one in servers]
            pending.respond(mark_filtered(request, json_response(shown), hidden))

        if self.pool.current is None:
            listed(Response(500))
        else:
            self._failover.call(
                protocol.request(protocol.MEMBERS, {}, self.syncer.agent_token), listed, repeatable=True
            )
        return pending

    def _join(self, request: Request, rest: str) -> Pending:
        if BOOLEANS.get(request.argument("wan") or ""):
            raise HttpError(500, "cannot join the WAN: several datacenters are not supported")
        has_port = is_host_port(rest) and not is_address(rest)
        address, pending = rest if has_port else join_host_port(rest.strip("[]"), _AGENT_PORT), Pending()

        def joined(error: str | None) -> None:
            text = f"1 error occurred:\n\t* Failed to join {address}: {error}\n\n"
            pending.respond(HttpError(500, text).response() if error else Response(200))

        if self.join_as_server is not None:
            self.join_as_server(address, joined)
        else:
            self.pool.join(address, lambda error: joined(error) if error else self.syncer.flush(partial(joined, None)))
        return pending

    def _force_leave(self, request: Request, rest: str) -> Response | Pending:
        if rest != self.member.name:
            return self.forward(request)
        # This agent is alive, so force-leave does not remove it. Respond here, because the servers may not know this
        # agent yet.
        self.access.resolve_request(request).require("operator", write=True)
        return Response(200)

    def _leave(self, request: Request, rest: str) -> Pending:
        pending = Pending()

        def left() -> None:
            pending.respond(Response(200))
            self._env.call_soon(partial(self._end, 0))

        self.leave(left)
        return pending
