"""The settings that control request processing, from zoo.cfg and Apache's system properties."""

from dataclasses import dataclass

from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.servers.zookeeper.config.sasl import NO_LOGINS, Logins

MAX_BUFFER = 0xFFFFF
"""The default of jute.maxbuffer, in bytes."""
MULTI_READ_MAX_OPS = 1000
MULTI_READ_MAX_BYTES = 64 << 20
CONTAINER_NEVER_USED = 5 * MINUTE  # Apache's znode.container.maxNeverUsedIntervalMs, since 3.10.


@dataclass(slots=True, eq=False, repr=False, kw_only=True)
class RequestSettings:
    """The settings that control request processing.

    Attributes:
        max_buffer: jute.maxbuffer, in bytes.
        super_digest: The superuser's ``user:base64(sha1("user:password"))``, or None.
        logins: The ways in which clients may authenticate.
        x509_super_user: The certificate subject that bypasses all ACLs.
        local_sessions: Whether new sessions are local.
        upgrade_local_sessions: Whether a local session becomes global when it creates an ephemeral node.
        multi_read_max_ops: The maximum number of reads in a multiRead; 0 or less means no limit.
        multi_read_max_bytes: The maximum bytes of data and names in its response; 0 or less means no limit.
        container_never_used_ms: The age at which a container that never had a child is removed; 0 means never.
        safeguards: False if children and ephemerals have Apache's hash order (tests/servers/compat/safeguards.md).
    """

    super_digest: str | None = None
    extended_types_enabled: bool = False
    enforce_quota: bool = False
    digest_enabled: bool = True
    max_buffer: int = MAX_BUFFER
    skip_acl: bool = False
    logins: Logins = NO_LOGINS
    x509_super_user: str | None = None
    local_sessions: bool = False
    upgrade_local_sessions: bool = False
    multi_read_max_ops: int = MULTI_READ_MAX_OPS
    multi_read_max_bytes: int = MULTI_READ_MAX_BYTES
    container_never_used_ms: int = CONTAINER_NEVER_USED // MILLISECOND
    safeguards: bool = True
