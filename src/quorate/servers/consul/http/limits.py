"""The limits that are enforced both by the servers and by the agents that forward requests to them."""

from typing import Final

EUREKA_PATH: Final = "/eureka/"
EUREKA_BODY_MAX: Final = 8 << 20
"""The size limit of a Eureka request body. Eureka's peers send up to 250 instances at once."""
CONSOLE_PATH: Final = "/ui/"
FORWARDED_PATHS: Final = ("/v1/", EUREKA_PATH, CONSOLE_PATH)
"""The prefixes of the requests that an agent passes to a server for its clients."""
SNAPSHOT_PATH: Final = "/v1/snapshot"
SNAPSHOT_MAX: Final = 1 << 30
"""The size limit of a snapshot's compressed file, in bytes."""
CLIENT_SNAPSHOT_MAX: Final = 32 << 20
"""The size limit for a restore through a client agent, which must accept the file before the token is checked."""
