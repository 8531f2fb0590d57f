#!/usr/bin/env bash
# h2: a PING after a graceful GOAWAY raises ProtocolError, and a complete response from the same read is lost.
#
# RFC 9113, section 6.8, lets a connection continue after GOAWAY, so that open streams can finish. h2 treats the
# connection as closed at once. receive_data() then raises at the PING and returns none of the events before it. So
# whether a client sees the response depends on how TCP splits the bytes. This affects gRPC health checks of a server
# that is shutting down.
#
# Seen with h2 4.4.1: "Invalid input ConnectionInputs.RECV_PING in state ConnectionState.CLOSED".
# Workaround: pass one frame at a time to receive_data(), and stop at the end of the stream.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check h2==4.4.1 hpack==4.2.0 hyperframe==6.2.1

"$folder/venv/bin/python" - <<'PYTHON'
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from hyperframe.frame import GoAwayFrame, PingFrame


def receive(after_response):
    """Return the names of the client's events, or its error, for one read with a response and further frames."""
    client, server = H2Connection(), H2Connection(H2Configuration(client_side=False))
    client.initiate_connection()
    server.initiate_connection()
    request = [(":method", "GET"), (":scheme", "http"), (":authority", "example"), (":path", "/")]
    client.send_headers(1, request, end_stream=True)
    server.receive_data(client.data_to_send())
    server.send_headers(1, [(":status", "200")], end_stream=True)
    try:
        return [type(event).__name__ for event in client.receive_data(server.data_to_send() + after_response)]
    except ProtocolError as error:
        return error


goaway, ping = GoAwayFrame(last_stream_id=2**31 - 1).serialize(), PingFrame().serialize()
without_ping, with_ping = receive(goaway), receive(goaway + ping)
print(f"response, GOAWAY: {without_ping}\nresponse, GOAWAY, PING: {with_ping!r}")
assert "ResponseReceived" in without_ping
assert isinstance(with_ping, ProtocolError) and "RECV_PING" in str(with_ping)
PYTHON
