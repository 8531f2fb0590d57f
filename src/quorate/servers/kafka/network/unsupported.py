"""Log messages that explain why a broker does not serve a request. The client itself shows only "EOF", or nothing."""

from logging import getLogger

from quorate.common.health import UNSUPPORTED_REQUEST
from quorate.servers.kafka.network.request import Request
from quorate.servers.kafka.protocol import ErrorCode

log = getLogger(__name__)

_NO_SHARE_GROUPS = "Quorate has no share groups (KIP-932); use a consumer group"


def version_error(request: Request, oldest: int, newest: int) -> str:
    """Return the log line for a request with an unsupported version. ``newest`` is -1 if its API is not served."""
    version, expected = request.header.version, f"expected version {oldest} to {newest}"
    if newest < 0:
        return _line(request, f"the listener {request.listener} does not serve this API")
    if version < oldest:
        remedy = "upgrade the client, or raise the Kafka version in its settings"
        return _line(request, f"Kafka 4 has dropped that version, {expected}; {remedy}")
    return _line(request, f"{expected}; lower the Kafka version in the client's settings")


def share_group_heartbeat(request: Request) -> None:
    """Refuse a share consumer with the error code of a Kafka whose share groups are disabled.

    The API is advertised only to send this error. Otherwise librdkafka would keep looking for another coordinator.
    """
    log.warning("%s", _line(request, _NO_SHARE_GROUPS))
    request.respond({"error_code": ErrorCode.UNSUPPORTED_VERSION, "error_message": _NO_SHARE_GROUPS})


def _line(request: Request, cause: str) -> str:
    header, software = request.header, " ".join(request.connection.client_software).strip()
    client = repr((header.client_id or "")[:100]) + (f" ({software[:100]})" if software else "")
    api = header.api.name.title().replace("_", "")
    return f"{UNSUPPORTED_REQUEST}the Kafka client {client} sent {api} version {header.version}: {cause}"
