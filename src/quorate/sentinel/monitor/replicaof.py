"""What a sentinel tells a Redis server to do: whom to follow.

The order is one transaction: the new role, CONFIG REWRITE so that it outlives a restart, and the end of all client connections, so that clients ask a sentinel
for the master again. Where the user that sentinels log in as may not run a part of it, the server refuses the whole; then SLAVEOF is sent alone.

Strict mode depends on CONFIG REWRITE. There it also follows a SLAVEOF that is sent alone, and each failure is logged.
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
PERMANENT_REWRITE_ERRORS = (
    "without a config file",
    "permission denied",
    "operation not permitted",
    "read-only file system",
    "resource busy",  # a container has the file itself mounted
    "noperm",
    "unknown command",
)
"""Parts of the errors of CONFIG REWRITE that come from a server's setup. A later attempt would fail, too."""


def warn_unsaved(instance: Instance, reason: str) -> None:
    log.warning(
        "%s cannot save its role (%s): if it restarts during or after a failover, %s can lose writes that WAIT acknowledged;"
        " strict mode needs a file that CONFIG REWRITE can write",
        instance.address,
        reason,
        instance.master_config.name,
    )


def write_error(instance: Instance, reply: Value) -> str:
    """Take in the answer to CONFIG REWRITE in strict mode. Its error, unless the server is set up never to save."""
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
    """Make ``instance`` a replica of ``master``, or a master if that is None. ``done`` gets why it was refused, or an empty text.

    In strict mode ``unsaved`` gets a ``write_error``, before any command that ``done`` sends is answered. False if there is no connection.
    """
    strict = instance.master_config.strict
    role = ("SLAVEOF", "NO", "ONE") if master is None else ("SLAVEOF", master.announced_host(config), str(master.port))

    def on_slaveof(reply: Value) -> None:
        if isinstance(reply, ReplyError):
            log.warning("%s refuses %s: %s", instance.address, " ".join(role), reply)
        if done is not None:
            done(reply if isinstance(reply, ReplyError) else "")

    def rewritten(reply: Value) -> None:
        error = write_error(instance, reply)
        if error and unsaved is not None:
            unsaved(error)

    def on_exec(reply: Value) -> None:
        if isinstance(reply, ReplyError) and reply is not LOST:
            log.warning("%s refuses a part of the transaction for %s: %s", instance.address, " ".join(role), reply)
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

    return instance.link.send_all(on_exec, ("MULTI",), role, REWRITE, *KILL_CLIENTS, ("EXEC",))
