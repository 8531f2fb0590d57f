"""The same questions over TLS, in a module of its own: few programs that ask need it, and it takes time to load."""

import selectors
import socket
import ssl

from quorate.cluster.status import Asked, Asker


class TlsAsker(Asker):
    nothing_yet = (BlockingIOError, ssl.SSLWantReadError)

    def __init__(self, selector: selectors.BaseSelector, context: ssl.SSLContext) -> None:
        super().__init__(selector)
        self._context = context

    def begin(self, asked: Asked, sock: socket.socket) -> None:
        try:
            asked.sock = self._context.wrap_socket(sock, server_hostname=asked.host, do_handshake_on_connect=False)
        except (OSError, ValueError) as error:
            self.finish(asked, b"", str(error))
            return
        self._shake_hands(asked, asked.sock)

    def _shake_hands(self, asked: Asked, sock: socket.socket) -> None:
        assert isinstance(sock, ssl.SSLSocket)
        try:
            sock.do_handshake()
        except ssl.SSLWantReadError:
            self.watch(asked, sock, selectors.EVENT_READ, self._shake_hands)
        except ssl.SSLWantWriteError:
            self.watch(asked, sock, selectors.EVENT_WRITE, self._shake_hands)
        except ssl.SSLCertVerificationError as error:
            self.finish(asked, b"", f"its certificate is refused: {error.verify_message}")
        except OSError as error:
            self.finish(asked, b"", f"no TLS: {error.strerror or error}")
        else:
            self.send(asked, sock)
