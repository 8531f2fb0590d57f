"""Carries heartbeats and vote requests from one member to another. Each message gets a yes or no in reply.

A link keeps its connection open and has at most one request in flight. Messages that arrive meanwhile are batched into
the next request.
"""

import contextlib
import json
import logging
from collections.abc import Callable
from itertools import islice
from typing import Any, Final, NamedTuple

from quorate.common.address import split_host_port
from quorate.common.environment import Environment
from quorate.net.http import json_body
from quorate.net.http.client import Exchange
from quorate.registry.catalog.records import Key, encode_name

log = logging.getLogger(__name__)

TIMEOUT_MS: Final = 1000
MISDIRECTED: Final = 421
"""The HTTP status for a request that names another member."""
_BATCH_MAX: Final = 500
"""The maximum number of messages per request. Their replies fit in ``net.http.client.BODY_MAX``."""
_BATCH_BYTES_MAX: Final = 64 << 10
"""The size limit of a request with more than one message."""

ReplyCallback = Callable[[bool], None]


class CheckMessage(NamedTuple):
    """A heartbeat for a check, or a request for a vote on its expiry."""

    key: Key
    check: str
    state: str
    """The sender's view of the check: its status for a heartbeat, or its stamp for a vote."""


def _pack(messages: list[CheckMessage]) -> bytes:
    rows = [[*key, check, state] for key, check, state in messages]
    return json.dumps(rows, separators=(",", ":"), ensure_ascii=False).encode(errors="replace")


def unpack_messages(body: bytes) -> list[CheckMessage]:
    """Decode a request body. Raises ValueError or RecursionError."""
    rows = json_body.loads(body)
    if not isinstance(rows, list) or not all(
        isinstance(row, list) and all(isinstance(part, str) for part in row) for row in rows
    ):
        raise ValueError
    return [CheckMessage(Key(service, id, node), check, state) for service, id, node, check, state in rows]


class PeerLink:
    """A connection to ``path`` on the member ``name`` at ``address``, which is "host:port"."""

    def __init__(self, env: Environment, name: str, address: str, path: str, token: str) -> None:
        self.address = address
        self.broken = False
        """True if the latest request got no valid response."""
        self._env = env
        self._name = name
        self._path = path
        self._status = 0
        """The HTTP status of the latest response."""
        self._headers = (("X-Consul-Token", token),) if token else ()
        self._waiting: dict[CheckMessage, list[ReplyCallback]] = {}
        self._exchange: Exchange | None = None
        self._busy = False
        self._closing = False

    def send(self, message: CheckMessage, on_reply: ReplyCallback) -> None:
        """Queue a message. ``on_reply`` receives False if no reply arrives."""
        self._waiting.setdefault(message, []).append(on_reply)
        if not self._busy:
            self._busy = True
            self._env.call_soon(self._flush)

    def close(self) -> None:
        """Close the connection once all messages have replies."""
        self._closing = True
        if not self._busy and self._exchange is not None:
            self._exchange.cancel()

    def _flush(self) -> None:
        batch = list(islice(self._waiting, _BATCH_MAX))
        while len(body := _pack(batch)) > _BATCH_BYTES_MAX and len(batch) > 1:
            del batch[len(batch) // 2 :]
        callbacks_by_message = [self._waiting.pop(message) for message in batch]

        def callback(status: int, body: bytes) -> None:
            self._on_response(callbacks_by_message, status, body)

        if self._exchange is None or not self._exchange.resend(body, callback):
            address = split_host_port(self.address)
            target = f"{self._path}?to={encode_name(self._name)}"
            self._exchange = Exchange(
                self._env, address, "POST", target, self._headers, body, TIMEOUT_MS, callback, keep=True
            )

    def _on_response(self, callbacks_by_message: list[list[ReplyCallback]], status: int, body: bytes) -> None:
        replies: Any = None
        if status == 200:
            with contextlib.suppress(ValueError, RecursionError):
                replies = json_body.loads(body)
        broken = not isinstance(replies, list) or len(replies) != len(callbacks_by_message)
        if broken:
            if status == MISDIRECTED != self._status:
                log.warning(
                    "the address %s of member %s leads to another member, so dead instances may not expire:"
                    " set `http` in that node's configuration to an address that the other nodes can reach",
                    self.address,
                    self._name,
                )
            elif not self.broken:
                log.warning(
                    "the member at %s does not respond to %s: %s", self.address, self._path, status or body.decode()
                )
            # Queued messages fail too, because a late heartbeat would keep a dead instance alive.
            callbacks_by_message += self._waiting.values()
            self._waiting = {}
            replies = [False] * len(callbacks_by_message)
        self.broken, self._status = broken, status
        self._busy = bool(self._waiting)
        if self._busy:
            self._env.call_soon(self._flush)
        elif self._closing:
            self.close()
        for callbacks, response in zip(callbacks_by_message, replies, strict=True):
            for on_reply in callbacks:
                on_reply(response is True)
