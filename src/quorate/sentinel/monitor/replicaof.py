"""The SLAVEOF transaction that changes a Redis server's role (``sentinelSendSlaveOf`` in Redis).

The transaction sets the role, runs CONFIG REWRITE so that the role survives a restart, and closes all client
connections so that clients look up the master again. If the sentinel's user may not run one of these commands, the
server rejects the whole transaction. SLAVEOF is then sent alone.

A server rejects SLAVEOF while its own FAILOVER command is unfinished, so that is aborted first. FAILOVER ABORT is sent
only then, and outside the transaction, because the user may lack the permission and old servers lack the command.

Strict mode depends on CONFIG REWRITE. It therefore also sends it after a lone SLAVEOF, and logs each failure.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor.instances import Instance
from quorate.sentinel.monitor.links import LOST
from quorate.sentinel.monitor.resolver import Endpoint
from quorate.sentinel.protocol.resp import ReplyError, Value

log = getLogger(__name__)

KILL_CLIENTS = (("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub"))
REWRITE = ("CONFIG", "REWRITE")
ABORT_FAILOVER = ("FAILOVER", "ABORT")
PERMANENT_REWRITE_ERRORS = (
    "without a config file",
    "permission denied",
    "operation not permitted",
    "read-only file system",
    "resource busy",  # The file itself is mounted into a container.
    "noperm",
    "unknown command",
)
"""Fragments of the CONFIG REWRITE errors that a server's setup causes. A retry would also fail."""


def warn_unsaved(instance: Instance, reason: str) -> None:
    log.warning(
        "%s cannot save its role (%s): if it restarts during or after a failover, %s can lose writes that WAIT "
        "acknowledged;"
        " strict mode needs a file that CONFIG REWRITE can write",
        instance.address,
        reason,
        instance.master_config.name,
    )


def write_error(instance: Instance, reply: Value) -> str:
    """Process the reply to CONFIG REWRITE in strict mode. Return its error, unless the server can never save."""
    if not isinstance(reply, ReplyError):
        return ""
    if reply is not LOST:
        warn_unsaved(instance, reply)
    return "" if any(part in reply.lower() for part in PERMANENT_REWRITE_ERRORS) else reply


def follow(
    config: SentinelConfig,
    instance: Instance,
    master: Endpoint | None,
    done: Callable[[str], None] | None = None,
    unsaved: Callable[[str], None] | None = None,
) -> bool:
    """Make ``instance`` a replica of ``master``, or a master if ``master`` is None.

    Args:
        config: The sentinel's settings, which select host names or IP addresses.
        instance: The server to reconfigure.
        master: The address to replicate from.
        done: Receives the error of SLAVEOF, or an empty string.
        unsaved: In strict mode, receives a ``write_error`` before any command that ``done`` sends gets its reply.

    Returns:
        False if there is no connection.
    """
    strict = instance.master_config.strict
    role = ("SLAVEOF", "NO", "ONE") if master is None else ("SLAVEOF", master.announced_host(config), str(master.port))

    aborted = False

    def send(abort: bool) -> bool:
        nonlocal aborted
        aborted = abort
        # One write, so that no client's write runs between the end of the FAILOVER's pause and the change of role.
        first = [ABORT_FAILOVER] if abort else []
        return instance.link.send_all(on_exec, *first, ("MULTI",), role, REWRITE, *KILL_CLIENTS, ("EXEC",))

    def on_slaveof(reply: Value) -> None:
        if isinstance(reply, ReplyError) and "while failing over" in reply:
            if not aborted and send(True):
                return
            log.warning(
                "%s has an unfinished FAILOVER that this sentinel could not abort: run FAILOVER ABORT there, or grant "
                "+failover to the sentinel's user",
                instance.address,
            )
        if isinstance(reply, ReplyError):
            log.warning("%s rejected %s: %s", instance.address, " ".join(role), reply)
        if done is not None:
            done(reply if isinstance(reply, ReplyError) else "")

    def rewritten(reply: Value) -> None:
        error = write_error(instance, reply)
        if error and unsaved is not None:
            unsaved(error)

    def on_exec(reply: Value) -> None:
        if isinstance(reply, ReplyError) and reply is not LOST:
            log.warning("%s rejected a command in the transaction for %s: %s", instance.address, " ".join(role), reply)
            if not instance.link.send(on_slaveof, *role) and done is not None:
                done(LOST)
            if strict:
                instance.link.send(rewritten, *REWRITE)
        elif isinstance(reply, list) and len(reply) > 1:
            if strict:
                rewritten(reply[1])
            on_slaveof(reply[0])
        elif done is not None:
            done(LOST)

    return send(instance.report.failing_over)
