"""Rewrites the addresses of masters, replicas and sentinels in a sentinel's replies and ``+switch-master`` messages."""

from io import BytesIO
from typing import Any

from quorate.faults.forwarder import Rewriter, Route
from quorate.servers.sentinel.protocol.requests import RequestParser
from quorate.servers.sentinel.protocol.resp import ReplyParser, encode, to_bulk, to_text


class SentinelRewriter(Rewriter):
    """Rewrites the addresses on one connection to a sentinel.

    Replies are recognized by their structure rather than their order, because Pub/Sub messages can arrive between them.
    """

    def __init__(self, route: Route) -> None:
        self._route = route
        self._requests, self._replies = RequestParser(), ReplyParser()
        self._lines: list[bytes] = []
        """The bytes of the incomplete reply. They are sent as they are, unless the reply has an address."""
        self._has_address_request = False
        """True once the client has asked for the address of a master."""

    def request(self, data: bytes) -> bytes:
        self._requests.add(data)
        while (words := self._requests.take()) is not None:
            self._has_address_request |= b" ".join(words[:2]).lower() == b"sentinel get-master-addr-by-name"
        return data

    def response(self, data: bytes) -> bytes:
        pieces = []
        for line in BytesIO(data):
            self._lines.append(line)
            for reply in self._replies.feed(line):
                # Encoding as RESP3 is safe even for a RESP2 client. The replies to such a client contain only types
                # that have the same encoding in both versions.
                pieces += [encode(reply, 3)] if self._rewrite(reply) else self._lines
                self._lines = []
        return b"".join(pieces)

    def _rewrite(self, reply: Any) -> bool:
        """Replace the addresses in a reply, and return whether it has any."""
        match reply:
            case [b"message" | b"pmessage", *_, b"+switch-master", bytes(text)]:
                name, *words = text.split()
                old, new = self._address("redis", *words[:2]), self._address("redis", *words[2:])
                reply[-1] = b" ".join([name, *old, *new])
                return True
            case [b"pong" | b"announce-port" | b"sentinel-user" | b"sentinel-pass", _]:
                return False
            case [bytes(host), bytes(port)] if self._has_address_request and port.isdigit():
                reply[:] = self._address("redis", host, port)
                return True
            case [list() | dict(), *_]:
                return sum(map(self._rewrite, reply)) > 0
            case [b"name", _, b"ip", _, b"port", _, *_]:
                fields = dict(zip(reply[::2], reply[1::2], strict=False))
                self._rewrite(fields)
                reply[:] = [word for pair in fields.items() for word in pair]
                return True
            case {b"name": name, b"ip": host, b"port": port, b"flags": flags}:
                service = "sentinel" if b"sentinel" in flags else "redis"
                reply[b"ip"], reply[b"port"] = address = self._address(service, host, port)
                if name == b"%b:%b" % (host, port):
                    reply[b"name"] = b":".join(address)
                if reply.get(b"master-port", b"0") != b"0":
                    master = self._address("redis", reply[b"master-host"], reply[b"master-port"])
                    reply[b"master-host"], reply[b"master-port"] = master
                return True
        return False

    def _address(self, service: str, host: bytes, port: bytes) -> list[bytes]:
        return [to_bulk(part) for part in self._route(service, to_text(host), int(port))]
