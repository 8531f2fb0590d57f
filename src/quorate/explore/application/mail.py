"""The SMTP server behind ``$SMTP_PORT``. It records each mail, and treats its delivery like any other write."""

import asyncio
import socket
import warnings

from quorate.explore.application.traffic import PAUSE, Injection, Tap
from quorate.explore.services import messages
from quorate.faults.request import Request, RequestOutcome

with warnings.catch_warnings():
    # aiosmtpd 1.4.6 imports typing.ByteString, about which Python 3.15 warns.
    warnings.filterwarnings("ignore", ".*ByteString", DeprecationWarning)
    from aiosmtpd.smtp import SMTP, AuthResult, Envelope, Session


async def start_mail_server(tap: Tap, listener: socket.socket) -> asyncio.Server:
    """Start a server on a listening socket. It accepts any login, and delivers nothing."""

    def connection() -> SMTP:
        return SMTP(
            _Handler(tap),
            hostname="localhost",
            enable_SMTPUTF8=True,
            authenticator=lambda *_: AuthResult(success=True),
            auth_require_tls=False,
        )

    return await asyncio.get_running_loop().create_server(connection, sock=listener)


class _Handler:
    def __init__(self, tap: Tap) -> None:
        self._tap = tap

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:  # noqa: N802
        traffic = self._tap.traffic
        call = self._tap.call("smtp", Request("DATA", {}, write=True))
        try:
            injection = traffic.before(call)
            if injection and injection.failure:
                return "451 4.3.0 Refused by quorate explore"
            await self._pause_for(injection)
            traffic.messages.add(messages.mail(envelope.rcpt_tos, envelope.original_content or b""))
            injection = traffic.after(call, RequestOutcome(effect=True))
            await self._pause_for(injection)
        finally:
            traffic.abandon(call)  # aiosmtpd cancels this method if the client disconnects.
        if injection and injection.failure and server.transport:
            server.transport.close()
        return "250 OK"

    async def _pause_for(self, injection: Injection | None) -> None:
        if injection is PAUSE:
            released = asyncio.Event()
            self._tap.traffic.run.pauses.append(released.set)
            await released.wait()
