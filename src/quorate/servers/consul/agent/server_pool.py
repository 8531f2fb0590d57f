"""Finds the servers, sends the agent's heartbeats, and chooses the server that gets its requests.

Every two seconds a *round* starts with a heartbeat to the current server. If that fails, finds no leader or takes more
than a second, the agent sends a heartbeat to all servers every second, and the first that accepts it becomes the
current server. The failure of one server therefore never fails ``serfHealth``, the check that shows that the agent is
alive.
"""

import json
import logging
from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from functools import partial
from itertools import chain
from typing import Any, Final

from quorate.common.address import is_host_port, split_host_port
from quorate.common.environment import Environment, Timer
from quorate.common.names import Resolve
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Request, Response
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul import timings
from quorate.servers.consul.agent.journal import Done
from quorate.servers.consul.protocol.errors import NO_LEADER
from quorate.servers.consul.rpc.join_addresses import NO_ADDRESS, expand, join_all
from quorate.servers.consul.rpc.transport import Callback, Cancel, Failure, HttpTransport, Transport

log = logging.getLogger(__name__)

_START_DELAY: Final = 100 * MILLISECOND
"""The interval at which a server's agent retries the local server while the server is starting."""
_STALL_TIMEOUT: Final = SECOND
"""The stall timeout of the agent's ``Backlog``.

It is shorter than a server's, because a response that waits for this agent also takes up the server's memory.
"""
_SERVERS_MAX: Final = 32
_NOT_ACCEPTED: Final[dict[str, Any]] = {
    "cluster": "",
    "servers": [],
    "acls": False,
    "accepted": False,
    "fingerprint": 0,
}
_OTHER_CLUSTER: Final = (
    "it belongs to another cluster than the one that this agent has joined; if that one is gone, run `consul join`"
)
_STOPPING: Final = "the agent is stopping"
LOCAL: Final = ""
"""The address of the server in the agent's own process."""


class Round(Enum):
    """The progress of a round of heartbeats. Each round starts at ``FIRST_SERVER``, and only advances."""

    FIRST_SERVER = auto()
    """A heartbeat has been sent to one server."""
    ALL_SERVERS = auto()
    """The first server is missing, is slow or has not accepted the heartbeat, so all servers get heartbeats."""
    OVER = auto()
    """A server has accepted a heartbeat, or no round has started yet."""


class Server:
    """One address, and what the agent knows about it."""

    def __init__(self, address: str, transport: Transport, heartbeats: Transport) -> None:
        self.address = address
        self.transport = transport
        self.heartbeats = heartbeats
        """Heartbeats keep their own connection, so they still work if either side runs out of file descriptors."""
        self.cluster = ""
        """The cluster ID in its last response."""
        self.error: str | None = None
        """The error of its last heartbeat, or None."""
        self.failed_at = -1
        self.probe: Cancel | None = None
        """Cancels the heartbeat in flight."""
        self.probed_at = 0
        self.joins: list[Done] = []

    def send(self, request: Request, callback: Callback) -> Cancel:
        """See ``Transport.send``."""
        return self.transport.send(request, callback)

    def close_idle(self, everything: bool) -> None:
        """See ``Transport.close_idle``."""
        self.transport.close_idle(everything)
        self.heartbeats.close_idle(everything)


class ServerPool:
    """The servers of one agent.

    Args:
        env: The clock, and the connections to the servers.
        resolve: Looks up the names in join addresses.
        heartbeat: Returns a heartbeat request, given the ID of the agent's cluster, which is empty at first.
        save: Receives what ``start`` needs after a restart, whenever that changes.
    """

    def __init__(
        self,
        env: Environment,
        resolve: Resolve,
        heartbeat: Callable[[str], Request],
        save: Callable[[dict[str, Any]], None],
    ) -> None:
        self.current: Server | None = None
        self.healthy = False
        """Whether the current server has accepted the latest heartbeat. Otherwise it may still serve stale reads."""
        self.changed_at = env.now()
        """The time at which ``current`` last changed."""
        self.confirmed_at = 0
        """The time at which the current server last responded to a heartbeat."""
        self.known: list[str] = []
        """The list of server addresses that a server has sent to this agent."""
        self.acls: bool | None = None
        """Whether the servers enforce ACLs; None if no server has ever responded."""
        self.listeners: list[Callable[[], None]] = []
        """Called after each heartbeat's outcome, and at least once per round."""
        self.accepted: Callable[[Mapping[str, Any], int], None] = lambda response, sent_at: None
        """Called with the response to each accepted heartbeat, and the time at which the heartbeat was sent."""
        self.backlog = Backlog(env, _STALL_TIMEOUT)
        """The memory budget for the servers' large responses. A client agent's HTTP ports must use it too."""
        self._env = env
        self._resolve = resolve
        self._heartbeat = heartbeat
        self._save = save
        self._cluster = ""
        self._saved: dict[str, Any] = {}
        self._seeds: dict[str, list[str]] = {}
        """The last known IP addresses, with the port, of each join address."""
        self._resolving: set[str] = set()
        self._unresolved: set[str] = set()
        """The join addresses for which a failed lookup has been logged."""
        self._servers: dict[str, Server] = {}
        self._timer: Timer | None = None
        self._round_started = 0
        self._round = Round.OVER
        self._joining = True
        """True until a server of the agent's cluster has responded since the start."""
        self._rebalance_at = 0
        self._hedge_delay = timings.HEDGE_DELAY
        self._stopped = False

    @property
    def expected(self) -> bool:
        """Whether a server may be found soon, so that a request should wait for it."""
        probing = any(one.probe for one in self._servers.values())
        return not self._stopped and bool(self.known or self._resolving or probing)

    @property
    def starting(self) -> bool:
        """Whether the server in this process has yet to accept its agent."""
        return self._hedge_delay == _START_DELAY and not self._stopped

    def start(self, seeds: Iterable[str], saved: Mapping[str, Any]) -> None:
        """Start with the configured "host:port" addresses, and with what ``save`` received last."""
        self._saved = dict(saved)
        self._cluster, self.known, self.acls = saved.get("cluster", ""), saved.get("servers", []), saved.get("acls")
        self._seeds = {seed: [] for seed in seeds}
        self._update_servers()
        self._start_round()

    def start_local(self, transport: Transport) -> None:
        """Start with the server in this process as the only one."""
        self._servers[LOCAL] = self.current = Server(LOCAL, transport, transport)
        self._hedge_delay = _START_DELAY
        self._start_round()

    def join(self, seed: str, joined: Done) -> None:
        """Try all IP addresses of a "host:port" now. Refuse any that is not in the current server's cluster."""

        def resolved(addresses: list[str]) -> None:
            def ended(error: str | None) -> None:
                if not error:
                    self._seeds[seed] = addresses
                    self._update_servers()
                joined(error)

            join_all(addresses, self.try_now, ended)

        expand(self._resolve, seed, resolved)

    def try_now(self, address: str, joined: Done) -> None:
        """Send a heartbeat to one server now. ``joined`` receives its error, or None."""
        if self._stopped:
            joined(_STOPPING)
            return
        self._add(address)
        self._servers[address].joins.append(joined)
        self._probe(self._servers[address])

    def check(self) -> None:
        """Start a round now, because a request to the current server has failed."""
        if self._round is Round.OVER and not self._stopped:
            self._start_round()

    def move(self) -> None:
        """Prefer a server other than the current one from now on."""
        self._rebalance_at = 0
        self.check()

    def referral(self) -> dict[str, Any]:
        """Return a client agent's response to a heartbeat. The response tells the sender where the servers are."""
        return _NOT_ACCEPTED | {"cluster": self._cluster, "servers": self.known, "client": True}

    def stop_heartbeats(self) -> None:
        """Stop the heartbeats. Requests still go to the current server."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for server in list(self._servers.values()):
            self._close(server)

    def stop(self) -> None:
        """Stop the heartbeats and close the connections."""
        self.stop_heartbeats()
        for server in list(self._servers.values()):
            while server.joins:
                server.joins.pop()(_STOPPING)
        self._choose(None, healthy=False)
        self._notify()

    # ---- rounds

    def _start_round(self) -> None:
        now = self._round_started = self._env.now()
        self._round = Round.FIRST_SERVER
        first = self.current
        if self.known and (first is None or now >= self._rebalance_at):
            self._rebalance_at = (
                now + timings.REBALANCE_INTERVAL + self._env.random.randrange(timings.REBALANCE_INTERVAL)
            )
            others = [address for address in self.known if self._servers[address] is not first]
            first = self._servers[self._env.random.choice(others or self.known)]
        self._schedule(now + self._hedge_delay, self._hedge)
        if first is None:
            self._widen()
        else:
            self._probe(first)
        self._maintain()

    def _hedge(self) -> None:
        self._schedule(self._env.now() + self._hedge_delay, self._hedge)
        self._maintain()
        self._widen()

    def _widen(self) -> None:
        self._round = Round.ALL_SERVERS
        servers = list(self._servers.values())
        self._env.random.shuffle(servers)
        for server in servers:
            self._probe(server)
        self._resolve_seeds()

    def _resolve_seeds(self) -> None:
        for seed in [seed for seed in self._seeds if seed not in self._resolving]:
            self._resolving.add(seed)
            expand(self._resolve, seed, partial(self._resolved, seed))

    def _resolved(self, seed: str, addresses: list[str]) -> None:
        self._resolving.remove(seed)
        if not addresses:
            if seed not in self._unresolved:
                self._unresolved.add(seed)
                log.warning("cannot join server %s: %s", seed, NO_ADDRESS)
            self._notify()
            return
        new = [address for address in addresses if address not in self._servers]
        self._seeds[seed] = addresses
        self._update_servers()
        for address in new:
            self._probe(self._servers[address])

    def _maintain(self) -> None:
        for server in list(self._servers.values()):
            server.close_idle(everything=False)
            if server.probe is not None and self._env.now() - server.probed_at >= timings.HEARTBEAT_TIMEOUT:
                server.probe()
                self._probed(server, Failure(f"no response within {timings.HEARTBEAT_TIMEOUT // SECOND} s", sent=True))
        self._notify()

    def _schedule(self, when: int, callback: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._env.call_at(when, callback)

    def _probe(self, server: Server) -> None:
        if server.probe is None and not self._stopped:
            server.probed_at = self._env.now()
            server.probe = server.heartbeats.send(self._heartbeat(self._cluster), partial(self._probed, server))

    # ---- responses

    def _probed(self, server: Server, outcome: Response | Failure) -> None:
        server.probe = None
        found = _parse(outcome)
        if not isinstance(found, str) and self._cluster and found["cluster"] != self._cluster:
            server.cluster = found["cluster"]
            if self._may_adopt(server):
                log.warning("joining another cluster than before: registering again")
                self._cluster = server.cluster
                self._probe(server)
                return
            if server.cluster:
                found = _OTHER_CLUSTER
            elif server.address not in (LOCAL, *self.known):
                found = "it has no leader"
        error = found if isinstance(found, str) else None
        if isinstance(found, str):
            self._failed(server, found)
        elif found.get("client"):
            self._referred(server, found)
        else:
            self._responded(server, found)
        joins, server.joins = server.joins, []
        self._update_servers()
        if self._round is Round.FIRST_SERVER and server.probed_at >= self._round_started:
            self._widen()
        self._notify()
        for joined in joins:
            joined(error)

    def _may_adopt(self, server: Server) -> bool:
        """Return whether the agent may switch to this server's cluster.

        The agent switches only if all other servers of its own cluster have failed, unless ``server`` is the local
        server or the target of an explicit ``join``.

        As in Consul, an agent reconnects to the addresses of its servers, and ``retry_join`` counts only at the start.
        A join address may have been reassigned to another cluster, so a server at a new address is accepted only if a
        majority of the join addresses lead to its cluster.
        """
        if not server.cluster:
            return False
        if server.address == LOCAL or (server.joins and self.current in (None, server)):
            return True
        remembered = [self._servers[address] for address in self.known if address != server.address]
        if not all(one.error and one.failed_at >= self._round_started for one in remembered):
            return False
        clusters = [[self._servers[address].cluster for address in addresses] for addresses in self._seeds.values()]
        agreeing = sum(server.cluster in found for found in clusters)
        return server.address in self.known or (self._joining and 2 * agreeing > len(self._seeds))

    def _failed(self, server: Server, error: str) -> None:
        if error != server.error:
            log.warning("cannot join server %s: %s", server.address or "in this process", error)
        server.error, server.failed_at = error, self._env.now()
        server.close_idle(everything=True)
        if server is self.current:
            self._choose(server if server.address == LOCAL else None, healthy=False)

    def _referred(self, client: Server, found: Mapping[str, Any]) -> None:
        """Add the servers that another client agent knows. They are used until a server sends its own list."""
        client.error = None
        if client is self.current:
            self._choose(None, healthy=False)
        if not self.healthy:
            self.known = _addresses([*found["servers"], *self.known])

    def _responded(self, server: Server, found: Mapping[str, Any]) -> None:
        server.error, server.cluster = None, found["cluster"]
        if server.cluster:
            self._cluster, self._joining, self.acls = server.cluster, False, found["acls"]
        if server.address != LOCAL and (found["accepted"] or not self.known):
            self.known = _addresses(found["servers"]) or self.known
        state = {"cluster": self._cluster, "servers": self.known, "acls": self.acls}
        if server.address != LOCAL and state != self._saved:
            self._saved = state
            self._save(state)
        if self.current in (None, server):
            self.confirmed_at = self._env.now()
        if not found["accepted"]:
            if self.current in (None, server):
                self._choose(server, healthy=False)
            return
        if self._round is not Round.OVER or not self.healthy:
            self._round, self._hedge_delay = Round.OVER, timings.HEDGE_DELAY
            self._choose(server, healthy=True)
            self._schedule(max(self._round_started, server.probed_at) + timings.HEARTBEAT_INTERVAL, self._start_round)
        if server is self.current:
            self.accepted(found, server.probed_at)

    def _choose(self, server: Server | None, *, healthy: bool) -> None:
        if server is not self.current:
            self.changed_at = self._env.now()
            if server is not None:
                log.info("using server %s", server.address)
        self.current, self.healthy = server, healthy

    def _update_servers(self) -> None:
        addresses = dict.fromkeys(chain(*self._seeds.values(), self.known))
        for address, server in list(self._servers.items()):
            if address not in addresses and server is not self.current and not server.joins:
                self._close(self._servers.pop(address))
        for address in addresses:
            self._add(address)

    def _add(self, address: str) -> None:
        if address not in self._servers:
            transport = partial(HttpTransport, self._env, self.backlog, *split_host_port(address))
            self._servers[address] = Server(address, transport(), transport())

    def _close(self, server: Server) -> None:
        if server.probe is not None:
            server.probe()
            server.probe = None
        server.close_idle(everything=True)

    def _notify(self) -> None:
        for listener in self.listeners:
            listener()


def _addresses(listed: Iterable[object]) -> list[str]:
    return list(dict.fromkeys(one for one in listed if isinstance(one, str) and is_host_port(one)))[:_SERVERS_MAX]


def _parse(outcome: Response | Failure) -> Mapping[str, Any] | str:
    """Return the response to a heartbeat, or the reason why there is none."""
    if isinstance(outcome, Failure):
        return outcome.reason
    if outcome.body == NO_LEADER.encode():
        # The server has not formed a cluster yet.
        return _NOT_ACCEPTED
    if outcome.status != 200:
        return outcome.body[:500].decode(errors="replace").strip() or f"status {outcome.status}"
    try:
        found = json.loads(outcome.body)
        types = {"cluster": str, "servers": list, "acls": bool, "accepted": bool, "fingerprint": int}
        if all(isinstance(found[name], kind) for name, kind in types.items()):
            return dict(found)
    except ValueError, TypeError, KeyError, RecursionError:
        pass
    return "it is not a Quorate server"
