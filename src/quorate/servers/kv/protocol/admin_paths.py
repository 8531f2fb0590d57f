"""The socket and the URL paths of the administration API, which ``kv.server.admin`` serves."""

SOCKET = "admin.sock"
"""The name of the socket in the data directory."""
PREFIX = "/quorate/v1/"
SNAPSHOT = "snapshot"
"""The last segment of the snapshot's URL path. That endpoint exposes all data of the store."""
STATUS = f"{PREFIX}status"
HEALTH = "/health"
