"""Sends requests to Consul's HTTP API, with failover between members.

Each request has its own connection. Every request of this client is safe to repeat, so one that gets no response is
sent to the next member.
"""

import asyncio
import json
import logging
import os
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote, urlencode

from quorate.clients.registry.errors import RequestRejectedError, UnreachableError
from quorate.common.address import is_host_port, split_host_port
from quorate.common.net.http.client import ClientProtocol
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError, UsageError
from quorate.runtime.net import resolver
from quorate.runtime.process import syscalls

log = logging.getLogger(__name__)

CONNECT_TIMEOUT: Final = 2 * SECOND
BODY_MAX: Final = 64 << 20
_RETRYABLE: Final = (429, 502, 503, 504)
"""The statuses with which a member, or a proxy in front of it, says that it is temporarily unavailable."""
_LEADERLESS: Final = ("No cluster leader", "rpc error getting client", "leadership lost")
"""The error texts, Quorate's and Consul's, after which another member may succeed."""
_PAUSE: Final = 100 * MILLISECOND
_NOT_FOUND: Final = 404


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. ``index`` is its X-Consul-Index, or 0."""

    status: int
    index: int
    body: bytes

    @property
    def missing(self) -> bool:
        """Whether the status is 404."""
        return self.status == _NOT_FOUND

    def json(self) -> Any:
        """Return the decoded body, or None if it is empty. Raises RequestRejectedError if it is not JSON."""
        try:
            return json.loads(self.body) if self.body else None
        except ValueError:
            raise RequestRejectedError(self.status, f"the response is not JSON: {self.body[:80]!r}") from None


def encode_request(
    protocol: ClientProtocol, method: str, target: str, headers: Mapping[str, str], body: bytes
) -> bytes:
    """Return the bytes of a request that is the only one on its connection."""
    fields = [("Connection", "close"), ("Content-Length", str(len(body))), *headers.items()]
    return protocol.send(method, target, fields, body)


def decode_response(protocol: ClientProtocol, data: bytes) -> Response | None:
    """Parse the next bytes from the server, and return the response once it is complete.

    Raises:
        RemoteProtocolError: The response is invalid, incomplete at the end of the stream, or too long.
    """
    if not protocol.receive(data, BODY_MAX + 1):
        return None
    if len(protocol.body) > BODY_MAX:
        raise RemoteProtocolError(f"the response is longer than {BODY_MAX} bytes")
    index = protocol.header(b"x-consul-index")
    return Response(protocol.status, int(index) if index.isdigit() else 0, bytes(protocol.body))


def parse_addresses(addresses: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse "host:port" addresses, given as a sequence or separated by commas. Raises UsageError."""
    found = []
    for text in addresses.split(",") if isinstance(addresses, str) else addresses:
        address = text.strip().removeprefix("http://").removeprefix("https://").rstrip("/")
        if not is_host_port(address):
            raise UsageError(f"{text!r} is not the address of a member, expected host:port")
        found.append(split_host_port(address))
    return found


def require_registry(response: Response) -> Response:
    """Return the response of a registry endpoint. Raises RequestRejectedError for 404."""
    if response.missing:
        raise RequestRejectedError(response.status, "the server has no service registry: expected Consul's HTTP API")
    return response


def _reason(error: Exception) -> str:
    # Look up the system's error text by errno, because asyncio replaces that text. Skip the lookup for TLS errors
    # (errno 1) and resolver errors (a negative errno).
    number = getattr(error, "errno", None) or 0
    return os.strerror(number) if number > 1 else getattr(error, "strerror", None) or str(error)


def escaped(name: str) -> str:
    """Escape ``name`` for use as one path segment."""
    return quote(name, safe="")


class Transport:
    """Sends requests to the members in turn. ``token`` is the ACL token and ``agent`` the User-Agent, or empty."""

    def __init__(
        self, addresses: list[tuple[str, int]], tls: ssl.SSLContext | None, token: str, agent: str = ""
    ) -> None:
        self.addresses = addresses
        self._tls = tls
        self._headers = {name: value for name, value in (("X-Consul-Token", token), ("User-Agent", agent)) if value}
        self._current = 0
        """The position of the member that responded last."""

    async def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, object] | None = None,
        body: object = None,
        *,
        seconds: float,
        wait: float = 0.0,
    ) -> Response:
        """Return the first response that is a success or a 404.

        Args:
            method: The HTTP method.
            path: The escaped path.
            query: The query parameters.
            body: Bytes, or a value to encode as JSON.
            seconds: The timeout for all attempts together.
            wait: The wait time of a blocking query, in seconds. It extends the timeout.

        Raises:
            UnreachableError: No member responded in time.
            RequestRejectedError: A member rejected the request.
        """
        data = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        if wait:
            # Consul adds up to a sixteenth of the wait time as jitter.
            query, seconds = {**(query or {}), "wait": f"{wait:g}s"}, seconds + wait * 17 / 16
        target = f"{path}?{urlencode(query)}" if query else path
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        failed = 0
        while True:
            position = self._current
            address = self.addresses[position % len(self.addresses)]
            left = deadline - loop.time()
            # Limit the time of one attempt, so that another member can be tried if this one hangs.
            share = seconds if wait else left if len(self.addresses) == 1 else left / 2
            try:
                async with asyncio.timeout(share):
                    response = await self._exchange(address, method, target, data)
                text = response.body.decode("utf-8", "replace").strip()
                if response.status < 300 or response.missing:
                    return response
                if response.status not in _RETRYABLE and not any(sign in text for sign in _LEADERLESS):
                    raise RequestRejectedError(
                        response.status, text or f"{method} {path}: HTTP status {response.status}"
                    )
                reason = text or f"HTTP status {response.status}"
            except TimeoutError:
                reason = "no response within the timeout"
            except (OSError, RemoteProtocolError) as error:
                reason = _reason(error)
            # Concurrent requests that fail at one member must advance only once, or they could arrive there again.
            self._current = max(self._current, position + 1)
            failed += 1
            shown = f"{address[0]}:{address[1]}: {reason}"
            log.info("%s %s: %s", method, path, shown)
            if failed % len(self.addresses) == 0:
                await asyncio.sleep(min(_PAUSE / SECOND, max(deadline - loop.time(), 0)))
            if deadline - loop.time() < _PAUSE / SECOND:
                raise UnreachableError(f"no member responded within {seconds:g} s; last error: {shown}")

    async def _exchange(self, address: tuple[str, int], method: str, target: str, body: bytes) -> Response:
        name = address[0] if self._tls else None
        async with asyncio.timeout(CONNECT_TIMEOUT / SECOND):
            reader, writer = await resolver.connect(
                address[0], lambda ip: asyncio.open_connection(ip, address[1], ssl=self._tls, server_hostname=name)
            )
        try:
            # TCP keepalive keeps a blocking query from waiting for a dead host.
            syscalls.keep_alive(writer.get_extra_info("socket"), idle=5, interval=2, count=3)
            host = f"[{address[0]}]" if ":" in address[0] else address[0]
            protocol = ClientProtocol()
            writer.write(
                encode_request(protocol, method, target, {"Host": f"{host}:{address[1]}", **self._headers}, body)
            )
            await writer.drain()
            while (response := decode_response(protocol, await reader.read(1 << 16))) is None:
                pass
            return response
        finally:
            writer.transport.abort()
