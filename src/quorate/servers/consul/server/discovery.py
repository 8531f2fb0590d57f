"""Finds the other servers and polls their status.

A join address names a server's agent port, which is used only to look up the address of the server port. Everything
else is exchanged on the server port, where servers are authenticated. A poll identifies the server that sends it, and
the response lists the servers that the responder reaches. So all servers find one another as long as their join
addresses link them together. It does not matter which of two servers names the other.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from quorate.common.address import is_host_port, join_host_port, split_host_port
from quorate.common.environment import Environment
from quorate.common.names import Resolve
from quorate.common.net.http.client import Exchange, ResponseCallback
from quorate.common.net.http.message import Pending, Request, Response, Router, error_response, not_found
from quorate.common.net.http.server import HttpServer
from quorate.servers.consul.rpc.join_addresses import expand, join_all
from quorate.servers.consul.server import state as records
from quorate.servers.consul.server.multiplexer import Channel, Multiplexer, Route
from quorate.servers.consul.server.state import Status
from quorate.servers.consul.timings import FORGET_AFTER, JOIN_INTERVAL, STATUS_INTERVAL, STATUS_TIMEOUT
from quorate.servers.registry.registry import Done

log = logging.getLogger(__name__)

ADDRESS_PATH: Final = "/quorate/v1/server-address"
"""The path on the agent port whose response is the "host:port" of the server port."""
_STATUS_PATH: Final = "/status"
_STATUS_AGE_MAX: Final = 2 * STATUS_INTERVAL + STATUS_TIMEOUT
_STATUS_BYTES_MAX: Final = 256 << 10
_PEERS_MAX: Final = 64


class Peer:
    """A server address that is being polled."""

    def __init__(self, now: int) -> None:
        self.status: Status | None = None
        """The response to the latest poll, or None if that failed."""
        self.heard_at = now
        """The time of the latest response. Before the first one, it is the time at which the address was learned."""
        self.since = now
        """The time since which the same server has responded without a failure."""
        self.exchange: Exchange | None = None
        self.busy = self.tried = False
        self.again = False
        """True if the status has changed since the poll in flight was sent."""


class Discovery:
    """The other servers, as this one sees them.

    Args:
        agents: The environment for connections to agent ports.
        resolve: Looks up the names in join addresses.
        multiplexer: The server port.
        own: Returns this server's status.
        changed: Called after each poll, and at least every ``STATUS_INTERVAL``.
    """

    def __init__(
        self,
        agents: Environment,
        resolve: Resolve,
        multiplexer: Multiplexer,
        own: Callable[[], Status],
        changed: Callable[[], None],
    ) -> None:
        self.peers: dict[str, Peer] = {}
        """By server address."""
        self.routes: dict[str, Router] = {_STATUS_PATH: self._polled}
        """The handlers of the requests that servers send with ``request``, by path."""
        self.joined = False
        """True once a join address has responded."""
        self._env = agents
        self._servers = multiplexer.environment(lambda host, port: Route(join_host_port(host, port), Channel.DISCOVERY))
        self._resolve = resolve
        self._own = own
        self._changed = changed
        self._joins: dict[tuple[str, int], int] = {}
        """The time of the next request to each join address."""
        self._joining: set[tuple[str, int]] = set()
        self._exchanges: list[Exchange] = []
        """The requests to agent ports that are in flight."""
        self._untried: set[tuple[str, int]] = set()
        self._warned: dict[str, int] = {}
        self._stopped = False

    def start(self, joins: Iterable[tuple[str, int]]) -> None:
        """Listen, and start polling. ``joins`` are the agent ports that are asked again and again."""
        self._joins = dict.fromkeys(joins, self._env.now())
        self._untried = set(self._joins)
        server = HttpServer(self._env, self._route, max_body=_STATUS_BYTES_MAX)
        self._listener = self._servers.listen("", Channel.DISCOVERY, server.accept)
        self._tick()

    def stop(self) -> None:
        self._stopped = True
        self._timer.cancel()
        self._listener.close()
        for exchange in [*self._exchanges, *[peer.exchange for peer in self.peers.values()]]:
            if exchange is not None:
                exchange.cancel()

    def statuses(self) -> list[Status]:
        """Return the current status of each other server that responds."""
        oldest = self._env.now() - _STATUS_AGE_MAX
        return [peer.status for peer in self.peers.values() if peer.status is not None and peer.heard_at >= oldest]

    @property
    def complete(self) -> bool:
        """Whether each join address has been tried, and each known server responds."""
        return not self._untried and len(self.statuses()) == len(self.peers)

    @property
    def tried(self) -> bool:
        """Whether each join address and each known server has been tried."""
        return not self._untried and all(peer.tried for peer in self.peers.values())

    def warn(self, message: str) -> None:
        """Log a warning about a lasting condition, at most once in ``FORGET_AFTER``."""
        now = self._env.now()
        self._warned = {text: at for text, at in self._warned.items() if now - at < FORGET_AFTER}
        if message not in self._warned:
            self._warned[message] = now
            log.warning("%s", message)

    def join(self, address: tuple[str, int], done: Done) -> None:
        """Contact the agent port on each of a host's IP addresses, to learn the address of the server port.

        ``done`` receives an error text, or None.
        """
        name = join_host_port(*address)

        def resolved(addresses: list[str]) -> None:
            if not self._stopped:
                join_all(addresses, self._join_one, lambda error: done(error and f"{name}: {error}"))

        expand(self._resolve, name, resolved)

    def _join_one(self, address: str, done: Done) -> None:
        def responded(status: int, body: bytes) -> None:
            self._exchanges.remove(exchange)
            text = body.decode(errors="replace").strip()
            if status != 200 or not is_host_port(text):
                done(f"{f'status {status}: ' if status else ''}{text[:200]}")
                return
            self.joined = True
            self.add(text)
            done(None)

        target = split_host_port(address)
        exchange = Exchange(self._env, target, "GET", ADDRESS_PATH, (), b"", STATUS_TIMEOUT, responded)
        self._exchanges.append(exchange)

    def request(self, address: str, path: str, body: bytes, timeout: int, callback: ResponseCallback) -> None:
        """Send a request to a handler in the ``routes`` of the server at ``address``."""
        Exchange(self._servers, split_host_port(address), "POST", path, (), body, timeout, callback)

    def announce(self) -> None:
        """Poll all servers now. They poll back if this server's state has changed."""
        for address in list(self.peers):
            self._poll(address, again=True)

    def _tick(self) -> None:
        now, own = self._env.now(), self._own()
        self._timer = self._env.call_at(self._env.next_period(STATUS_INTERVAL), self._tick)
        for join, due in self._joins.items():
            if join not in self._joining and (now >= due or not own.healthy):
                self._joins[join] = now + JOIN_INTERVAL
                self._joining.add(join)
                self.join(join, partial(self._joined, join))
        voters = [contact.address for contact in own.state.contacts]
        for address, peer in list(self.peers.items()):
            if address not in voters and now - peer.heard_at > FORGET_AFTER and not peer.busy:
                if peer.exchange is not None:
                    peer.exchange.cancel()
                del self.peers[address]
            else:
                self._poll(address)
        for address in voters:
            self.add(address)
        self._changed()

    def _joined(self, address: tuple[str, int], error: str | None) -> None:
        self._joining.remove(address)
        self._untried.discard(address)
        if error and not self._own().healthy:
            self.warn(f"cannot join {error}")
        self._changed()

    def add(self, address: str) -> None:
        """Start polling a server address, unless it is known or invalid."""
        known = address in self.peers or address == self._own().contact.address
        valid = is_host_port(address) and address.isascii() and address.isprintable() and " " not in address
        if not known and not self._stopped and valid and len(self.peers) < _PEERS_MAX:
            self.peers[address] = Peer(self._env.now())
            self._poll(address)

    def _poll(self, address: str, again: bool = False) -> None:
        peer = self.peers[address]
        if peer.busy or self._stopped:
            peer.again |= again
            return
        peer.busy, peer.again = True, False
        own = self._own()
        body = f"{own.contact.address} {_revision(own)}".encode()
        callback = partial(self._responded, address, peer)
        if peer.exchange is None or not peer.exchange.resend(body, callback):
            target = split_host_port(address)
            peer.exchange = Exchange(
                self._servers,
                target,
                "POST",
                _STATUS_PATH,
                (),
                body,
                STATUS_TIMEOUT,
                callback,
                _STATUS_BYTES_MAX,
                keep=True,
            )

    def _responded(self, address: str, peer: Peer, code: int, body: bytes) -> None:
        peer.busy, peer.tried = False, True
        before, peer.status = peer.status, None
        try:
            status = peer.status = self._parse(address, code, body)
        except ValueError as error:
            if not self._own().healthy:
                self.warn(f"no contact with the server at {address}: {error}")
        else:
            peer.heard_at = self._env.now()
            if before is None or before.contact.id != status.contact.id:
                peer.since = peer.heard_at
            for other in status.peers:
                self.add(other)
        if peer.again:
            self._poll(address)
        self._changed()

    def _parse(self, address: str, code: int, body: bytes) -> Status:
        """Return the status of a server that may be in the same cluster. Raises ValueError."""
        if code != 200:
            raise ValueError(f"status {code}" if code else body.decode(errors="replace"))
        status, own = records.decode(Status, body), self._own()
        if status.contact.address != address:
            raise ValueError(f"it advertises the address {status.contact.address}")
        if status.datacenter != own.datacenter:
            # Forget this server. Otherwise it would count as unresponsive, and delay a bootstrap.
            self._forget(address)
            raise ValueError(f"it is in datacenter {status.datacenter!r}, expected {own.datacenter!r}")
        return status

    def _forget(self, address: str) -> None:
        peer = self.peers.pop(address)
        peer.again = False
        if peer.exchange is not None:
            peer.exchange.cancel()

    def _route(self, request: Request) -> Response | Pending:
        handler = self.routes.get(request.path)
        return not_found() if handler is None else handler(request)

    def _polled(self, request: Request) -> Response:
        own = self._own()
        words = request.body.decode(errors="replace").split(" ")
        if len(words) != 3:
            return error_response(400, "expected an address, a datacenter and a revision")
        address, peer = words[0], self.peers.get(words[0])
        if peer is None:
            if words[1] == own.datacenter:
                self.add(address)
        elif peer.status is None:
            self._poll(address)
        elif _revision(peer.status) != " ".join(words[1:]):
            self._poll(address, again=True)
        peers = tuple([status.contact.address for status in self.statuses()])
        return Response(200, records.encode(own._replace(peers=peers)), "application/json")


def _revision(status: Status) -> str:
    """Return two words that change with the server's state."""
    return f"{status.datacenter} {status.contact.id}/{status.state.version}/{status.healthy:d}"
