"""Status probes over TLS. This is a separate module because ssl is slow to import and rarely needed."""

import selectors
import socket
import ssl

from quorate.cluster.status import PendingProbe, Prober


class TlsProber(Prober):
    """A prober that performs a TLS handshake before a request, if the probe or the prober has a context."""

    would_block = (BlockingIOError, ssl.SSLWantReadError)

    def __init__(self, selector: selectors.BaseSelector, context: ssl.SSLContext | None = None) -> None:
        super().__init__(selector)
        self._context = context

    def begin(self, pending_probe: PendingProbe, sock: socket.socket) -> None:
        context = pending_probe.probe.tls or self._context
        if context is None:
            self.send(pending_probe, sock)
            return
        try:
            pending_probe.sock = context.wrap_socket(
                sock, server_hostname=pending_probe.host, do_handshake_on_connect=False
            )
        except (OSError, ValueError) as error:
            self.finish(pending_probe, b"", str(error))
            return
        self._handshake(pending_probe, pending_probe.sock)

    def _handshake(self, pending_probe: PendingProbe, sock: socket.socket) -> None:
        assert isinstance(sock, ssl.SSLSocket)
        try:
            sock.do_handshake()
        except ssl.SSLWantReadError:
            self.watch(pending_probe, sock, selectors.EVENT_READ, self._handshake)
        except ssl.SSLWantWriteError:
            self.watch(pending_probe, sock, selectors.EVENT_WRITE, self._handshake)
        except ssl.SSLCertVerificationError as error:
            self.finish(pending_probe, b"", f"its certificate is refused: {error.verify_message}")
        except OSError as error:
            self.finish(pending_probe, b"", f"no TLS: {error.strerror or error}")
        else:
            self.send(pending_probe, sock)
