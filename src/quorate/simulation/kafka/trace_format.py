"""Formats the Kafka protocol for the trace: the API and correlation id of each request, and the id of each response."""

from quorate.errors import RemoteProtocolError
from quorate.kafka.protocol import read_header
from quorate.kafka.protocol.frames import FrameReader
from quorate.simulation.kafka.world import PORT

_FRAME_MAX = 1 << 30


class KafkaFormatter:
    """Formats one direction of one connection.

    Traffic on the controller port, which may be Paxos, shows only its size.
    """

    def __init__(self, port: int, toward_server: bool) -> None:
        self._frames = FrameReader(_FRAME_MAX)
        self._requests = toward_server
        self._plain = port != PORT

    def feed(self, data: bytes) -> str:
        if self._plain:
            return f"{len(data)} bytes"
        self._frames.add(data)
        parts = []
        while self._frames.complete:
            frame = self._frames.complete.popleft()
            parts.append(_request(frame) if self._requests else f"response {int.from_bytes(frame[:4])}")
        return "; ".join(parts) or f"partial frame, {len(data)} bytes"


def _request(frame: bytes) -> str:
    try:
        header = read_header(frame)[0]
    except RemoteProtocolError as error:
        return str(error)
    return f"{header.api.name} {header.correlation_id} of {header.client_id}"
