"""One HTTP request on a connection of its own, and its answer: for health checks, and for what members tell one another."""

from collections.abc import Callable, Sequence
from typing import Final

from quorate.common.environment import MILLISECOND, Connection, Environment, Timer

BODY_MAX: Final = 4 << 10
"""Bytes of the answer that are kept, unless more are asked for; the rest is not waited for."""

Told = Callable[[int, bytes], None]
"""Gets the status and the beginning of the body; or 0 and one phrase, when there was no answer."""


class Exchange:
    """The handler of its connection. ``told`` is called once. ``keep``: the connection stays open for ``again``."""

    def __init__(
        self,
        env: Environment,
        address: tuple[str, int],
        method: str,
        target: str,
        headers: Sequence[tuple[str, str]],
        body: bytes,
        timeout_ms: int,
        told: Told,
        body_max: int = BODY_MAX,
        *,
        keep: bool = False,
    ) -> None:
        # imported with the first request, for it takes a tenth of the time a server has to start
        import h11

        self._parser = h11.Connection(h11.CLIENT)
        fields = [(name.lower(), value) for name, value in headers]
        if all(name != "host" for name, _ in fields):
            fields.insert(0, ("host", f"{address[0]}:{address[1]}"))
        if not keep:
            fields.append(("connection", "close"))
        self._env = env
        self._head = method, target, fields
        self._timeout = timeout_ms * MILLISECOND
        self._request = self._pack(body)
        self.location = ""
        """Of the answer, if it names another one."""
        self._status = 0
        self._body = bytearray()
        self._told: Told | None = told
        self._body_max = body_max
        self._connection: Connection | None = None
        self._timer: Timer | None = env.call_at(env.now() + self._timeout, self._late)
        env.connect(*address, self, timeout_ms)

    def again(self, body: bytes, told: Told) -> bool:
        """After an answer, send the same request with another body. False if the connection has ended."""
        if self._connection is None:
            return False
        self._parser.start_next_cycle()
        self._status, self._told = 0, told
        self._body.clear()
        self._timer = self._env.call_at(self._env.now() + self._timeout, self._late)
        self._connection.write(self._pack(body))
        return True

    def _pack(self, body: bytes) -> bytes:
        import h11

        method, target, fields = self._head
        head = h11.Request(method=method, target=target, headers=[*fields, ("content-length", str(len(body)))])
        return b"".join(self._parser.send(event) or b"" for event in (head, h11.Data(body), h11.EndOfMessage()))

    def cancel(self) -> None:
        """Nothing is told any more."""
        self._told = None
        self._end(0, b"")

    def connected(self, connection: Connection) -> None:
        if self._told is None:
            connection.abort()
        else:
            self._connection = connection
            connection.write(self._request)

    def received(self, data: bytes) -> None:
        import h11

        if self._told is None:
            self.cancel()
            return
        try:
            self._parser.receive_data(data)
            while self._told is not None:
                event = self._parser.next_event()
                if isinstance(event, h11.Response):
                    self._status = event.status_code
                    self.location = next(
                        (value.decode("latin-1") for name, value in event.headers if name == b"location"), ""
                    )
                elif isinstance(event, h11.Data):
                    self._body += event.data
                    if len(self._body) >= self._body_max:
                        self._end(self._status, bytes(self._body[: self._body_max]))
                elif isinstance(event, h11.EndOfMessage):
                    self._end(self._status, bytes(self._body), keep=self._parser.our_state is h11.DONE)
                elif not isinstance(event, h11.InformationalResponse):
                    break
        except h11.RemoteProtocolError as error:
            self._end(0, f"no HTTP: {error}".encode())

    def writing_paused(self) -> None:
        """The request is small."""

    def writing_resumed(self) -> None:
        """Nothing waits for it."""

    def closed(self, reason: str) -> None:
        self._connection = None
        if self._status:
            self._end(self._status, bytes(self._body))
        else:
            self._end(0, reason.encode())

    def _late(self) -> None:
        self._timer = None
        self._end(0, b"no answer in time")

    def _end(self, status: int, body: bytes, keep: bool = False) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._connection is not None and not keep:
            self._connection.abort()
            self._connection = None
        told, self._told = self._told, None
        if told is not None:
            told(status, body)
