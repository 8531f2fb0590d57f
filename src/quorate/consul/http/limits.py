"""The limits that both the servers and the agents that forward to them enforce."""

from typing import Final

SNAPSHOT_PATH: Final = "/v1/snapshot"
SNAPSHOT_MAX: Final = 1 << 30
"""The size limit of a snapshot's compressed file, in bytes."""
CLIENT_SNAPSHOT_MAX: Final = 32 << 20
"""The limit for a restore through a client agent, which must accept the file before it knows the token."""
