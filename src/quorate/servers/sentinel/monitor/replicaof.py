"""The SLAVEOF transaction that changes a Redis server's role (``sentinelSendSlaveOf`` in Redis).

The transaction sets the role, runs CONFIG REWRITE so that the role survives a restart, and closes all client
connections so that clients look up the master again. If the sentinel's user may not run one of these commands, the
server rejects the whole transaction. SLAVEOF is then sent alone.

A server rejects SLAVEOF while its own FAILOVER command is unfinished, so that is aborted first. FAILOVER ABORT is sent
only then, and outside the transaction, because the user may lack the permission and old servers lack the command.
"""

from logging import getLogger

from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.monitor.instances import Instance, RedisReplica
from quorate.servers.sentinel.monitor.links import LOST
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.protocol.info_parser import ParsedInfo
from quorate.servers.sentinel.protocol.resp import Completion, ReplyError, Value

log = getLogger(__name__)

KILL_CLIENTS = (("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub"))
REWRITE = ("CONFIG", "REWRITE")
ABORT_FAILOVER = ("FAILOVER", "ABORT")
FENCE_ADDRESS = Endpoint("127.0.0.1", 1)
"""The master address of a detached replica. Nothing listens there."""


def follow(
    config: SentinelConfig,
    instance: Instance,
    master: Endpoint | None,
    done: Completion | None = None,
) -> bool:
    """Make ``instance`` a replica of ``master``, or a master if ``master`` is None.

    Args:
        config: The sentinel's settings, which select host names or IP addresses.
        instance: The server to reconfigure.
        master: The address to replicate from.
        done: Receives the error of SLAVEOF, or None.

    Returns:
        False if there is no connection.
    """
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
            done(reply if isinstance(reply, ReplyError) else None)

    def on_exec(reply: Value) -> None:
        if isinstance(reply, ReplyError) and reply is not LOST:
            log.warning("%s rejected a command in the transaction for %s: %s", instance.address, " ".join(role), reply)
            if not instance.link.send(on_slaveof, *role) and done is not None:
                done(LOST)
        elif isinstance(reply, list) and len(reply) > 1:
            on_slaveof(reply[0])
        elif done is not None:
            done(LOST)

    return send(instance.report.failing_over)


def log_divergence(replica: RedisReplica, last: ParsedInfo) -> None:
    """Log the range of offsets that only the old master had, and that is now lost."""
    master = replica.master
    if last.replid and last.replid == master.branched_from and last.offset >= master.branched_at > 0:
        log.warning(
            "%s kept acting as the master of %s: its writes from offset %d to %d are lost",
            replica.address,
            master.name,
            master.branched_at,
            last.offset,
        )
