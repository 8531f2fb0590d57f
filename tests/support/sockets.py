"""What the kernel and a TLS client can observe of a server's port."""

import re
import socket
import ssl
import subprocess
from pathlib import Path

from tests.support.key_stores import Holder
from tests.support.limits import TIMEOUT_S


def listeners(port: int) -> dict[str, int]:
    """The addresses that listen on a TCP port (``*`` for all), each with the size of its accept queue."""
    rows = subprocess.run(["ss", "-Hltn", f"sport = :{port}"], capture_output=True, text=True, check=True).stdout
    found = {row.split()[3].rpartition(":")[0]: int(row.split()[2]) for row in rows.splitlines()}
    return {"*" if host in ("0.0.0.0", "[::]") else host: backlog for host, backlog in found.items()}


def buffer_sizes(selector: str) -> set[tuple[int, int]]:
    """The receive and send buffer sizes of the connections that an ``ss`` filter such as ``sport = :9092`` selects.

    Linux reports twice the size that was set, because it includes its own overhead.
    """
    command = ["ss", "-Htnm", "state", "established", selector]
    rows = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return {(int(receive) // 2, int(send) // 2) for receive, send in re.findall(r",rb(\d+),t\d+,tb(\d+)", rows)}


def is_closed_by_peer(connection: socket.socket, seconds: float = TIMEOUT_S) -> bool:
    """Read until the peer closes the connection. False if it is still open after ``seconds``."""
    connection.settimeout(seconds)
    try:
        while connection.recv(1 << 16):
            pass
    except TimeoutError:
        return False
    except OSError:
        return True
    return True


def tls_client(authority: Path, holder: Holder | None = None) -> ssl.SSLContext:
    """Return a context that trusts ``authority`` for any host and presents the certificate of ``holder``."""
    context = ssl.create_default_context(cafile=authority)
    context.check_hostname = False
    if holder is not None:
        context.load_cert_chain(holder.pem, holder.key)
    return context


def negotiated(port: int, context: ssl.SSLContext) -> tuple[str, str] | None:
    """The protocol version and the cipher suite of a handshake with a local port. None if the server refuses it.

    With TLS 1.3 a client finishes its handshake before the server has checked the client's certificate.
    """
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as plain:
        try:
            with context.wrap_socket(plain) as secure:
                suite, _, _ = secure.cipher() or ("", "", 0)
                return secure.version() or "", suite
        except ssl.SSLError, ConnectionError:
            return None
