"""A TLS connection. OpenSSL implements the protocol (``ssl.SSLObject``), and this module moves its bytes over TCP.

The event loop's own TLS support is not used. It reports a connection only after the handshake, which is too late for
admission control, and it costs more per request.

OpenSSL's memory buffers never shrink, so the bytes pass through them in small pieces.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, Final

from quorate.common.environment import Handler
from quorate.common.time_units import SECOND
from quorate.runtime.net.stream import Stream, describe_error

HANDSHAKE_TIMEOUT = 10 * SECOND
"""A client whose handshake takes longer is dropped."""
_HANDSHAKE: Final = b"\x16"
"""The first byte of every TLS connection."""
_RECORD: Final = 1 << 14
"""The maximum plaintext size of a record (RFC 8446, 5.1). A read of this size leaves nothing buffered in OpenSSL."""
_CHUNK_BYTES: Final = 2 * _RECORD
"""The maximum number of bytes that are encrypted or decrypted at once.

The limit saves memory, because OpenSSL's buffers never shrink, even while a connection is idle.
"""

ClientCheck = Callable[[dict[str, Any], str], Awaitable[None]]
"""Takes a client's verified certificate and its IP address, and raises ssl.SSLError to refuse the client."""


class TlsStream(Stream):
    """A stream with TLS. The handler gets ``connected`` after the handshake."""

    def __init__(
        self,
        accept: Callable[[], Handler],
        context: ssl.SSLContext,
        *,
        server: str | None = None,
        allow_plaintext: bool = False,
        check_client: ClientCheck | None = None,
    ) -> None:
        """Create a stream.

        Args:
            accept: Creates the connection's handler.
            context: The TLS settings and certificates.
            server: The host name for an outgoing connection, or None for an incoming one.
            allow_plaintext: Whether the client may use plain TCP instead.
            check_client: The last step of the handshake, if the client has presented a certificate.
        """
        super().__init__(accept)
        self._context = context
        self._check_client = check_client
        self._checking: asyncio.Task[None] | None = None
        """The running ``check_client``. Reading is paused meanwhile, and the handshake's timeout applies."""
        self._server = server
        self._plain_too = allow_plaintext
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        """None before the first byte, and for a plaintext client."""
        self._peer_closed = False
        """True if close_notify arrived while reading was paused.

        The handler finishes its requests before the connection closes, as it does without TLS.
        """
        self._settled = asyncio.Event()
        """Set when the handshake has succeeded or failed."""

    @property
    def encrypted(self) -> bool:
        return self._tls is not None

    # ---- Handshake

    def _begin(self, transport: asyncio.Transport) -> None:
        if self._server is None:
            self._timer = self._loop.call_later(HANDSHAKE_TIMEOUT / SECOND, self.abort)
        else:
            self._handshake(b"")

    async def ready(self) -> None:
        await self._settled.wait()
        if not self.made:
            raise ConnectionError(self.reason or "closed during the handshake")

    def _handshake(self, data: bytes) -> None:
        assert self._transport is not None
        if self._tls is None and self._plain_too and not data.startswith(_HANDSHAKE):
            self._settle()
            self._open(self._transport.write)
            self._incoming.write(data)
            self._catch_up()
            return
        self._incoming.write(data)
        if self._checking is not None:
            return
        try:
            if self._tls is None:
                self._tls = self._context.wrap_bio(self._incoming, self._outgoing, self._server is None, self._server)
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
        except (ssl.SSLError, ValueError) as error:
            self._broken(error)
        else:
            self._flush()
            self.certificate = self._tls.getpeercert(binary_form=True) or b""
            if self._check_client is not None and self.certificate:
                self._transport.pause_reading()
                self._checking = self._loop.create_task(self._check(self._check_client, self._tls))
            else:
                self._admit()

    async def _check(self, check_client: ClientCheck, tls: ssl.SSLObject) -> None:
        assert self._transport is not None
        try:
            await check_client(tls.getpeercert() or {}, self.peer[0])
        except ssl.SSLError as error:
            self._broken(error)
            return
        finally:
            self._checking = None
        if not self._closed and not self._transport.is_closing():
            self._transport.resume_reading()
            self._admit()

    def _admit(self) -> None:
        self._settle()
        self._open(self._encrypt)
        self._catch_up()

    def _settle(self) -> None:
        self._settled.set()
        self._cancel_timer()

    # ---- Input

    def data_received(self, data: bytes) -> None:
        tls, incoming = self._tls, self._incoming
        if not self.made:
            if not self._closed:
                self._handshake(data)
            return
        if tls is None:
            Stream.data_received(self, incoming.read() + data)
            return
        records = []
        ended = False
        try:
            for start in range(0, len(data) or 1, _CHUNK_BYTES):
                incoming.write(data if len(data) <= _CHUNK_BYTES else memoryview(data)[start : start + _CHUNK_BYTES])
                try:
                    while incoming.pending and not ended:
                        record = tls.read(_RECORD)
                        records.append(record)
                        ended = not record
                except ssl.SSLWantReadError:
                    self._flush()
        except ssl.SSLZeroReturnError:
            ended = True
        except ssl.SSLError as error:
            self._deliver_last(b"".join(records), error)
            return
        if text := b"".join(records):
            Stream.data_received(self, text)
        if ended and (self._reading or self._closed):
            self._ended()
        elif ended:
            self._peer_closed = True

    def _deliver_last(self, text: bytes, error: ssl.SSLError) -> None:
        """Deliver the valid records that preceded ``error``, as if an earlier read had returned them.

        No response is possible.
        """
        # Send the alert and set the reason first, because the handler may close the connection.
        self._flush()
        self.reason = self.reason or describe_error(error)
        self._stop_sending()
        if text:
            Stream.data_received(self, text)
        self._broken(error)

    def resume_reading(self) -> None:
        super().resume_reading()
        if self._incoming.pending or self._peer_closed:
            self._loop.call_soon(self._catch_up)

    def _catch_up(self) -> None:
        """Deliver the bytes that arrived with the end of the handshake, or a close that arrived during a pause."""
        if not self._reading or self._closed:
            return
        if self._peer_closed:
            self._ended()
        elif self._incoming.pending:
            self.data_received(b"")

    # ---- Output

    def _encrypt(self, data: bytes) -> None:
        tls, transport = self._tls, self._transport
        assert tls is not None
        assert transport is not None
        try:
            if len(data) <= _CHUNK_BYTES:
                tls.write(data)
                transport.write(self._outgoing.read())
                return
            # Encrypt everything before writing, because the handler may write again from ``writing_paused``.
            pieces, view = [], memoryview(data)
            for start in range(0, len(view), _CHUNK_BYTES):
                tls.write(view[start : start + _CHUNK_BYTES])
                pieces.append(self._outgoing.read())
            transport.writelines(pieces)
        except ssl.SSLError as error:
            self._broken(error)

    def _flush(self) -> None:
        """Send the data that OpenSSL has generated itself."""
        if self._outgoing.pending and self._transport is not None and not self._transport.is_closing():
            self._transport.write(self._outgoing.read())

    # ---- Closing

    def _finish(self, transport: asyncio.Transport) -> None:
        """Send close_notify, and keep the socket open until the peer responds.

        Closing with unread bytes, such as session tickets, would discard the data that is still to be sent.
        """
        if self._tls is None or transport.is_closing():
            transport.close()
            return
        self._notify_close()
        transport.resume_reading()

    def _notify_close(self) -> None:
        assert self._tls is not None
        # Take the unread records out of the buffer during ``unwrap``, because OpenSSL would treat them as an error.
        unread = self._incoming.read()
        with contextlib.suppress(ssl.SSLError):
            self._tls.unwrap()
        self._incoming.write(unread)
        self._flush()
        self._linger()

    def _ended(self) -> None:
        """Handle the peer's close_notify."""
        self._notify_close()
        self._hang_up("closed by the peer")

    def _broken(self, error: Exception) -> None:
        """Send OpenSSL's alert, which describes the error to the peer, and close."""
        self._flush()
        self._hang_up(describe_error(error))

    def _hang_up(self, reason: str) -> None:
        assert self._transport is not None
        self.reason = self.reason or reason
        self._closed = True
        self._stop_sending()
        self._linger()
        self._transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._checking is not None:
            self._checking.cancel()
            self._checking = None
        self._settle()
        super().connection_lost(exc)
