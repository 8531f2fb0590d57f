"""The session handshake: ConnectRequest and ConnectResponse (zookeeper.jute, module proto).

    ConnectRequest:  int protocolVersion, long lastZxidSeen, int timeOut, long sessionId, buffer passwd, bool readOnly
    ConnectResponse: int protocolVersion, int timeOut, long sessionId, buffer passwd, bool readOnly

Clients older than 3.4 omit readOnly, so the response to them must omit it too.
"""

from struct import Struct
from typing import Final

from quorate.common.jute import Reader
from quorate.common.security.digest_md5 import Service
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.protocol.session_password import PASSWORD_BYTES

MAX_REQUEST_BYTES = 1024
"""The size limit of a ConnectRequest, which normally has 45 bytes.

It limits how much server memory a client can occupy before it has a session.
"""

_FIXED: Final = Struct(">iqiqi")
_RESPONSE: Final = Struct(">iiiqi16s")
_RESPONSE_READ_ONLY: Final = Struct(">iiiqi16s?")

NO_PASSWORD = bytes(PASSWORD_BYTES)

SASL_SERVICE = Service("zookeeper", "zk-sasl-md5")
"""The SASL service and server name, which are the same for all servers."""


class ConnectRequest:
    """A client's first request.

    ``timeout`` is the requested session timeout in ms, ``session`` is 0 for a new session, and ``last_zxid`` is the
    newest zxid that the client has seen. ``read_only`` says whether a read-only server is acceptable, and is None if
    the client omitted the field.
    """

    def __init__(
        self, protocol: int, last_zxid: int, timeout: int, session: int, password: bytes, read_only: bool | None
    ) -> None:
        self.protocol = protocol
        self.last_zxid = last_zxid
        self.timeout = timeout
        self.session = session
        self.password = password
        self.read_only = read_only


def decode_connect_request(frame: bytes) -> ConnectRequest:
    """Decode the first frame of a connection, without its length prefix. Raises RemoteProtocolError.

    Like Apache's servers, it ignores bytes after the record.
    """
    if len(frame) > MAX_REQUEST_BYTES:
        raise RemoteProtocolError(f"connect request of {len(frame)} bytes, expected at most {MAX_REQUEST_BYTES}")
    if len(frame) < _FIXED.size:
        raise RemoteProtocolError(f"connect request of {len(frame)} bytes, expected at least {_FIXED.size}")
    protocol, last_zxid, timeout, session, _ = _FIXED.unpack_from(frame)
    reader = Reader(frame, _FIXED.size - 4)
    password = reader.buffer() or b""
    read_only = reader.boolean() if reader.remaining() else None
    return ConnectRequest(protocol, last_zxid, timeout, session, password, read_only)


def encode_connect_response(timeout: int, session: int, password: bytes, read_only: bool | None) -> bytes:
    """Encode the whole frame. ``timeout`` is the negotiated timeout in ms, and ``password`` has 16 bytes.

    ``read_only`` says whether this server is read-only. None omits the field, for a client that omitted it.
    """
    assert len(password) == PASSWORD_BYTES, f"a session password of {len(password)} bytes"
    if read_only is None:
        return _RESPONSE.pack(_RESPONSE.size - 4, 0, timeout, session, PASSWORD_BYTES, password)
    return _RESPONSE_READ_ONLY.pack(
        _RESPONSE_READ_ONLY.size - 4, 0, timeout, session, PASSWORD_BYTES, password, read_only
    )


def encode_expired_response(read_only: bool | None) -> bytes:
    """Encode the response for an expired session or a wrong password. The connection is closed after it."""
    return encode_connect_response(0, 0, NO_PASSWORD, read_only)


def negotiate_timeout(client_timeout: int, minimum: int, maximum: int) -> int:
    """Return the requested session timeout in ms, clamped to the server's bounds."""
    if client_timeout < minimum:
        return minimum
    return min(client_timeout, maximum)
