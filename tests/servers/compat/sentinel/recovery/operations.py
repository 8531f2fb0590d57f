"""The ordinary operations of the differential test, and the generator of their sequences.

An operation names servers by their role, because the deployments choose different masters. Its parameters are literal
types, from which the generator draws. It calls ``Deployment.settle`` wherever an operator would wait, and equally often
in every deployment.
"""

import os
import random
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal, get_args, get_type_hints

from tests.servers.compat.sentinel.recovery.deployment import Deployment
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, REDIS, REDIS_8, VALKEY, DataServer, SentinelNode, client, pairs

Role = Literal["master", "replica"]
Signal = Literal["SIGTERM", "SIGKILL"]
Downtime = Literal["short", "long"]
"""A long downtime lasts until the sentinels have reacted to it."""

PERSISTENCE = {"none": {}, "RDB": {"save": "3600 1"}, "AOF": {"appendonly": "yes", "appendfsync": "no"}}
"""No operation cuts the power, and a slow fsync would stall the master and cause a failover that is not planned."""
UNKNOWN_HOST = "127.0.0.2"
"""A server that listens only here stands for one whose network is not up yet."""
AFTER_STALL = "the stalled replica continues"


def _server(deployment: Deployment, role: Role) -> DataServer:
    return deployment.master if role == "master" else deployment.replicas[0]


def _take_down(deployment: Deployment, role: Role, how: Signal, downtime: Downtime) -> DataServer:
    server = _server(deployment, role)
    deployment.stop(server, how)
    if downtime == "long":
        deployment.settle(f"the {role} is down")
    return server


def _set(server: DataServer, directive: str, value: str | None) -> None:
    """Replace or remove a directive in the server's file."""
    lines = [line for line in server.config.read_text().splitlines() if not line.startswith(f"{directive} ")]
    server.config.write_text("\n".join([*lines, "" if value is None else f"{directive} {value}\n"]))


def _wipe(server: DataServer) -> None:
    (server.folder / "dump.rdb").unlink(missing_ok=True)
    shutil.rmtree(server.folder / "appendonlydir", ignore_errors=True)


def _start_unreachable(deployment: Deployment, server: DataServer) -> None:
    host, server.host = server.host, UNKNOWN_HOST
    _set(server, "bind", UNKNOWN_HOST)
    deployment.note(f"start {server.folder.name} on {UNKNOWN_HOST}")
    server.start()
    server.host = host
    _set(server, "bind", host)


# ---- Servers


def restart(
    deployment: Deployment, role: Role, how: Signal, downtime: Downtime, loses: Literal["nothing", "data", "all files"]
) -> None:
    """Restart a server. Without its rewritten configuration file, it starts as a master."""
    server = _take_down(deployment, role, how, downtime)
    if loses != "nothing":
        _wipe(server)
    if loses == "all files":
        _set(server, "replicaof", None)
    deployment.start(server)
    deployment.settle(f"the {role} is back after a {downtime} downtime, and has lost {loses}")


def restart_twice(deployment: Deployment, role: Role, downtime: Downtime) -> None:
    """Restart a server twice, as a package upgrade and a configuration tool do. No sentinel sees the first run."""
    server = _take_down(deployment, role, "SIGTERM", downtime)
    _start_unreachable(deployment, server)
    deployment.stop(server)
    deployment.start(server)
    deployment.settle(f"the {role} has restarted twice after a {downtime} downtime")


def rename_file(deployment: Deployment, role: Role, downtime: Downtime) -> None:
    server = _take_down(deployment, role, "SIGTERM", downtime)
    server.config = server.config.rename(server.config.with_name(f"new-{server.config.name}"))
    deployment.start(server)
    deployment.settle(f"the {role} is back with a renamed file after a {downtime} downtime")


def upgrade(deployment: Deployment, master: Literal["first", "last"], wait_for: Literal["PING", "recovery"]) -> None:
    """Restart each server in turn. Redis 7.0 comes back as Redis 8, whose snapshots it cannot read."""
    replicas = deployment.replicas
    for server in [deployment.master, *replicas] if master == "first" else [*replicas, deployment.master]:
        deployment.stop(server)
        if server.kind == REDIS and master == "last":
            server.kind = REDIS_8
        deployment.start(server)
        if wait_for == "recovery":
            deployment.settle("a server is upgraded")
    if wait_for == "PING":
        # Only an RDB file that was saved at shutdown shows which writes a restarted server has.
        undecidable = deployment.settings != PERSISTENCE["RDB"]
        deployment.settle(f"all servers are upgraded without a pause, the master {master}", undecidable)


def restart_all_servers(deployment: Deployment, how: Signal) -> None:
    servers = [deployment.master, *deployment.replicas]
    for server in servers:
        deployment.stop(server, how)
    for server in servers:
        deployment.start(server)
    deployment.settle(f"all servers are back after {how}", undecidable=True)


def add_replica(deployment: Deployment) -> None:
    server = deployment.fleet.add_server(deployment.master.kind, deployment.master.address)
    deployment.start(server)
    for sentinel in deployment.sentinels if deployment.fleet.strict else ():
        deployment.command(sentinel, "SENTINEL", "ADD-REPLICA", MASTER_NAME, *server.address)
    deployment.settle("a replica is added")


def replace_host(deployment: Deployment, role: Role) -> None:
    """Lose a server for good, and add an empty one at another address."""
    deployment.retire(_server(deployment, role))
    deployment.settle(f"the {role} is down")
    add_replica(deployment)


def attach_to_old_master(deployment: Deployment) -> None:
    """Let a new replica with an outdated file attach to a returning master before any sentinel reaches that."""
    old = _take_down(deployment, "master", "SIGKILL", "long")
    _start_unreachable(deployment, old)
    replica = deployment.fleet.add_server(old.kind, (UNKNOWN_HOST, old.port))
    deployment.start(replica)
    deployment.ignored.add(replica)
    with client(UNKNOWN_HOST, old.port, socket_timeout=TIMEOUT_S) as connection:
        if not deployment.fleet.strict:  # In strict mode, the old master admits no replica.
            wait_until(lambda: replica.follows((UNKNOWN_HOST, old.port)), TIMEOUT_S, "the new replica attaches")
        connection.config_set("bind", old.host)
    deployment.down.remove(old)
    deployment.settle("the old master is back with a new replica")
    deployment.retire(replica)
    deployment.ignored.remove(replica)
    deployment.settle("the new replica is removed")


def stall(deployment: Deployment, role: Literal["master", "replica", "sentinel"]) -> None:
    """Pause a process until the sentinels have reacted. A replica then lags by more than the backlog holds."""
    node = deployment.sentinels[0] if role == "sentinel" else _server(deployment, role)
    node.pause()
    deployment.down.add(node)
    deployment.settle(f"the {role} stalls")
    for _ in range(12 if role == "replica" else 0):
        deployment.master.try_execute("SETRANGE", "large", 0, "x" * 1_000_000)
    node.resume()
    deployment.down.remove(node)
    deployment.settle(f"the stalled {role} continues")


def crash_during_full_sync(deployment: Deployment) -> None:
    """Kill the master while a replica loads its snapshot. The load outlasts the time limit, unless it is sped up."""
    data: list[str | int] = [word for key in range(2000) for word in (key, os.urandom(600).hex())]
    deployment.command(deployment.master, "MSET", *data)
    replica = _take_down(deployment, "replica", "SIGKILL", "long")
    _wipe(replica)
    _set(replica, "loading-process-events-interval-bytes", "1024")
    _set(replica, "key-load-delay", "100000")
    deployment.ignored.add(replica)
    deployment.down.remove(replica)
    replica.start(wait=False)

    # Strict mode must have seen the load, which is one of its documented limits.
    wait_until(lambda: replica.info("persistence").get("loading_loaded_perc", 0) >= 1, TIMEOUT_S, "the replica loads")
    deployment.settle("a replica loads a snapshot")
    master = _take_down(deployment, "master", "SIGKILL", "short")
    deployment.settle("the master is down while a replica loads")
    _set(replica, "key-load-delay", None)
    deployment.command(replica, "CONFIG", "SET", "key-load-delay", 0)
    deployment.ignored.remove(replica)
    deployment.start(master)
    deployment.settle("the load has ended, and the master is back")


def fail_over(deployment: Deployment) -> None:
    old, sentinel = deployment.master, deployment.sentinels[0]
    deployment.command(sentinel, "SENTINEL", "FAILOVER", MASTER_NAME)

    def ended() -> bool:
        return sentinel.master_address() not in (old.address, None) or not any(
            "failover_in_progress" in one.master()["flags"] for one in deployment.sentinels
        )

    wait_until(ended, TIMEOUT_S, "the failover ends")
    deployment.settle("a failover was requested")


def crash_master(deployment: Deployment) -> None:
    """End a sequence. This shows that the sentinels, whose health checks pass, can still fail over."""
    _take_down(deployment, "master", "SIGKILL", "long")


# ---- Sentinels


def _forget_state(deployment: Deployment, sentinel: SentinelNode, master: DataServer) -> None:
    others = [server for server in deployment.servers if server is not master]
    sentinel.configure(deployment.fleet.sentinel_lines(sentinel.kind, master, others))


def restart_sentinels(
    deployment: Deployment, pace: Literal["in turn", "at once"], how: Signal, state: Literal["kept", "lost"]
) -> None:
    """Restart all sentinels. Those without a volume get a new file that names the current master."""
    sentinels = deployment.sentinels
    for group in [sentinels] if pace == "at once" else [[one] for one in sentinels]:
        for sentinel in group:
            deployment.stop(sentinel, how)
            if state == "lost":
                _forget_state(deployment, sentinel, deployment.master)
        for sentinel in group:
            deployment.start(sentinel)
        undecidable = pace == "at once" and state == "lost"
        deployment.settle(f"sentinels restart {pace}, and their state is {state}", undecidable)


def restart_outdated_sentinel(deployment: Deployment) -> None:
    """Restart a sentinel from a file that names a replica as the master, as its first file does after a failover."""
    fail_over(deployment)
    sentinel = deployment.sentinels[0]
    deployment.stop(sentinel)
    _forget_state(deployment, sentinel, deployment.replicas[0])
    deployment.start(sentinel)
    deployment.settle("a sentinel restarts from an outdated file")


def replace_sentinel(deployment: Deployment) -> None:
    """Lose a sentinel for good, add one at another address, and make the others forget the old one."""
    old, *others = deployment.sentinels
    deployment.retire(old)
    deployment.start(deployment.fleet.add_sentinel(old.kind, deployment.master, deployment.replicas))
    deployment.settle("a sentinel is replaced")
    for sentinel in others:
        deployment.command(sentinel, "SENTINEL", "RESET", MASTER_NAME)
        deployment.settle("a sentinel is reset")


def reboot_host(
    deployment: Deployment, role: Role, how: Signal, downtime: Downtime, volume: Literal["kept", "lost"]
) -> None:
    """Restart a server together with a sentinel. In strict mode, that is the leader."""
    sentinel = deployment.sentinels[0]
    if deployment.fleet.strict:
        leader = pairs(sentinel.execute("SENTINEL", "VOTERS", MASTER_NAME))["leader"]
        sentinel = next((one for one in deployment.sentinels if one.execute("SENTINEL", "MYID") == leader), sentinel)
    deployment.stop(sentinel, how)
    server = _take_down(deployment, role, how, downtime)
    if volume == "lost":
        _wipe(server)
        _forget_state(deployment, sentinel, deployment.master)
    deployment.start(sentinel)
    deployment.start(server)
    deployment.settle(f"the {role} and a sentinel are back after a {downtime} downtime, their volume {volume}")


# ---- Sequences

OPERATIONS: dict[Callable[..., None], int] = {
    restart: 5,
    restart_twice: 2,
    rename_file: 2,
    upgrade: 3,
    restart_all_servers: 1,
    add_replica: 1,
    replace_host: 2,
    attach_to_old_master: 1,
    stall: 3,
    crash_during_full_sync: 1,
    fail_over: 1,
    restart_sentinels: 3,
    restart_outdated_sentinel: 1,
    replace_sentinel: 1,
    reboot_host: 4,
}
"""The relative frequency of each operation."""


@dataclass(frozen=True)
class Step:
    operation: Callable[..., None]
    arguments: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.operation.__name__}({', '.join(self.arguments)})"


@dataclass(frozen=True)
class Sequence:
    """The kind of the servers, their persistence, and the operations on them."""

    servers: str
    persistence: str
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return f"{self.servers}, persistence {self.persistence}: {', '.join(map(str, self.steps))}"


def generate(seed: int, length: int) -> Sequence:
    """Return ``length`` random operations, followed by a crash of the master."""
    chance = random.Random(seed)
    servers, persistence = chance.choice((REDIS, REDIS_8, VALKEY)), chance.choice(list(PERSISTENCE))
    steps = []
    for operation in chance.choices(list(OPERATIONS), list(OPERATIONS.values()), k=length):
        choices = [get_args(hint) for hint in get_type_hints(operation).values()]
        steps.append(Step(operation, tuple(chance.choice(values) for values in choices if values)))
    return Sequence(servers, persistence, (*steps, Step(crash_master)))
