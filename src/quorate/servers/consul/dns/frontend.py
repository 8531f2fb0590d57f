"""The logic of a DNS port: sends each query to the catalog or to the recursors. It reads only the query's name.

Recursors are the upstream DNS servers for names outside Consul's domain. They are queried from the host that has the
DNS port, so those names still resolve while no Consul server responds.
"""

import json
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response, Router
from quorate.common.time_units import SECOND
from quorate.servers.consul.dns import protocol
from quorate.servers.consul.dns.protocol import (
    QR,
    RA,
    REFUSED,
    SERVFAIL,
    Lookup,
    LookupResult,
    code_of,
    failure,
    first_question,
)
from quorate.servers.consul.dns.settings import DnsSettings, dump

log = logging.getLogger(__name__)

IN_FLIGHT_MAX: Final = 256
"""At most this many queries may wait for servers, and as many again for recursors. Further queries get SERVFAIL."""
UPSTREAM_TIMEOUT: Final = 4 * SECOND
"""The time after which a client gets SERVFAIL. Stub resolvers wait for 5 s by default."""

Respond = Callable[[bytes | None], None]
"""Receives a response, or None if there is none."""
LookUp = Callable[[DnsSettings, Lookup, Callable[[LookupResult | None], None]], None]
"""Asks the catalog. The callback receives None on a failure."""
Exchange = Callable[[tuple[str, int], bytes, bool, int, Respond], None]
"""Sends a query to an address, over TCP if the flag is set, with a timeout in nanoseconds."""


class DnsFrontend:
    """Handles the queries of any number of ports. ``settings`` returns the current settings."""

    def __init__(
        self, env: Environment, settings: Callable[[], DnsSettings], look_up: LookUp, exchange: Exchange
    ) -> None:
        self._env = env
        self._settings = settings
        self._look_up = look_up
        self._exchange = exchange
        self._recursing = 0

    def handle(self, query: bytes, respond: Respond, tcp: bool = False) -> None:
        """Call ``respond`` once, now or later. It receives None if ``query`` is not a DNS query."""
        parsed = first_question(query)
        if parsed is None or query[2] & QR:
            respond(None)
            return
        (labels, question), settings = parsed, self._settings()

        def finish(response: bytes | None) -> None:
            response = response or failure(query, question, SERVFAIL)
            respond(response[:3] + bytes((response[3] | RA,)) + response[4:] if settings.recursors else response)

        def relay(response: bytes | None) -> None:
            (finish if response is None else respond)(response)

        def on_result(resolved: Callable[[list[bytes]], None] | None, result: LookupResult | None) -> None:
            if not ours and (result is None or code_of(result.response) == REFUSED):
                self._recurse(settings, settings.recursors, query, tcp, relay)
            elif result is not None and resolved is not None and result.recursor_queries and settings.recursors:
                self._resolve(settings, result.recursor_queries, resolved)
            else:
                finish(None if result is None else result.response)

        # Pass this function to ``on_result`` as an argument. If the two functions referred to each other by name, each
        # query would leave a reference cycle.
        def look_up_again(resolved: list[bytes]) -> None:
            self._look_up(settings, Lookup(query, tcp, resolved), partial(on_result, None))

        ours = settings.inside(labels) is not None
        if ours or labels[-1:] == [b"arpa"]:
            self._look_up(settings, Lookup(query, tcp), partial(on_result, look_up_again))
        elif settings.recursors:
            self._recurse(settings, settings.recursors, query, tcp, relay)
        else:
            finish(failure(query, question, REFUSED))

    def _resolve(self, settings: DnsSettings, queries: Sequence[bytes], done: Callable[[list[bytes]], None]) -> None:
        responses: list[bytes | None] = []

        def one(response: bytes | None) -> None:
            responses.append(response)
            if len(responses) == len(queries):
                done([response for response in responses if response])

        for query in queries:
            self._recurse(settings, settings.recursors, query, False, one)

    def _recurse(
        self, settings: DnsSettings, recursors: Sequence[tuple[str, int]], query: bytes, tcp: bool, done: Respond
    ) -> None:
        """Try the recursors in order, until one says that the name exists or that it does not."""
        if not recursors or self._recursing >= IN_FLIGHT_MAX:
            done(None)
            return
        # A new ID makes it hard to forge the response (RFC 5452).
        id_ = self._env.secret(2)

        def received(response: bytes | None) -> None:
            self._recursing -= 1
            if response and response[:2] == id_ and _is_final(response, query):
                done(query[:2] + response[2:])
            else:
                self._recurse(settings, recursors[1:], query, tcp, done)

        self._recursing += 1
        self._exchange(recursors[0], id_ + query[2:], tcp, settings.recursor_timeout, received)


def _is_final(response: bytes, query: bytes) -> bool:
    repeated, original = first_question(response), first_question(query)
    if repeated is None or original is None or repeated[1].lower() != original[1].lower():
        return False
    return bool(response[2] & QR) and code_of(response) in (protocol.NOERROR, protocol.NXDOMAIN)


class RemoteCatalog:
    """An agent's ``LookUp``. ``upstream`` sends a request to a server, with the agent's token for DNS."""

    def __init__(self, env: Environment, upstream: Router) -> None:
        self._env = env
        self._upstream = upstream
        self._waiting = 0
        self._failing = False
        self._encoded: tuple[DnsSettings | None, bytes] = None, b""

    def __call__(self, settings: DnsSettings, lookup: Lookup, done: Callable[[LookupResult | None], None]) -> None:
        if settings is not self._encoded[0]:
            self._encoded = settings, json.dumps(dump(settings)).encode()
        if self._waiting >= IN_FLIGHT_MAX or len(self._encoded[1]) > protocol.MESSAGE_SIZE_MAX:
            done(None)
            return
        body = protocol.pack_frames([self._encoded[1], lookup.query, *lookup.resolved])
        query = [("tcp", "")] if lookup.tcp else []
        found = self._upstream(Request("POST", protocol.PATH, query, {}, body, ("127.0.0.1", 0)))
        if not isinstance(found, Pending):
            done(self._result(found))
            return

        def received(response: Response) -> None:
            timer.cancel()
            self._waiting -= 1
            done(self._result(response))

        def expired() -> None:
            found.cancel()
            received(Response(500, b"no server responded in time"))

        self._waiting += 1
        timer = self._env.call_at(self._env.now() + UPSTREAM_TIMEOUT, expired)
        found.attach(received)

    def _result(self, response: Response) -> LookupResult | None:
        if response.status != 200:
            # Do not warn about status 400, which only means that one query was invalid.
            if response.status != 400 and not self._failing:
                self._failing = True
                log.warning(
                    "DNS queries fail with status %d: %s", response.status, response.body[:200].decode("latin-1")
                )
            return None
        self._failing = False
        try:
            message, *recursor_queries = protocol.unpack_frames(response.body, 1)
        except ValueError:
            return None
        return LookupResult(message, recursor_queries) if len(message) >= protocol.HEADER_SIZE else None
