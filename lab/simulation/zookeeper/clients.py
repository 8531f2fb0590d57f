"""The clients of a run, each on its own machine, with their workload and their shared history."""

from collections.abc import Callable
from random import Random

from lab.checkers.history import History, Operation
from lab.checkers.zookeeper.order import WRITES
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.zookeeper.client import ZooKeeperClient
from lab.simulation.zookeeper.workload import ZooKeeperWorkload
from lab.simulation.zookeeper.world import World
from quorate.common.time_units import MILLISECOND


class ZooKeeperClients:
    """The ZooKeeper clients of a run, and the history of their operations."""

    def __init__(self, world: World) -> None:
        options = world.options
        self._world = world
        self.history = History(clock=lambda: world.scheduler.now)
        servers = world.client_addresses()
        timeout_ms = options["session_ticks"] * options["tick"] // MILLISECOND
        self._clients: list[ZooKeeperClient] = []
        for number in range(1, options["clients"] + 1):
            machine = world.client_machine(number)
            env = machine.start(Random(f"{world.seed}/client {number}"))
            stream = RandomStream(world.seed, f"client {number}")
            resets_xid = stream.chance(0.5)
            self._clients.append(
                ZooKeeperClient(env, stream, f"c{number}", servers, timeout_ms, self.history, self._ended, resets_xid)
            )
        read_only = RandomStream(world.seed, "read-only clients")
        for client in self._clients:
            client.local_sessions = options["local_sessions"]
            client.session.accepts_read_only = options["read_only"] and read_only.chance(0.7)
        self._by_name = {f"c{number}": client for number, client in enumerate(self._clients, 1)}
        interval = max(options["duration"] // max(options["requests"], 1), 1)
        watch_stream = RandomStream(world.seed, "watches that stay") if options["lasting_watches"] else None
        self._workload = ZooKeeperWorkload(
            world.scheduler, RandomStream(world.seed, "workload"), self._clients, interval, watch_stream
        )

    def _ended(self, operation: Operation) -> None:
        """Pass a completed operation to the checker and the workload. An acknowledged write must never be lost."""
        world = self._world
        if operation.outcome == "ok":
            if operation.name in WRITES and "zxid" in operation.result:
                world.checker.acknowledged(operation.result["zxid"])
            self._workload.seen(self._by_name[operation.process.partition(".")[0]], operation)
        if world.trace.events is not None:
            name = operation.process.partition(".")[0]
            world.trace.show(world.scheduler.now, kinds.CLIENT, name, "", repr(operation), 0)

    def start(self) -> None:
        for client in self._clients:
            client.start()
        self._workload.start()

    # ---- the end of a run

    def quiesce(self) -> None:
        """Stop sending new requests. Outstanding requests still complete."""
        self._workload.quiesce()

    def write(self) -> Callable[[], bool]:
        """Start one write. Return a function that reports whether it has succeeded."""
        return self._workload.one_write()

    def idle(self) -> bool:
        return all(client.session.outstanding == 0 and client.ready for client in self._clients)

    def chunks_received(self) -> list[int]:
        """Return the number of chunks that each client has received."""
        return [client.chunks_received for client in self._clients]

    def sessions(self) -> set[int]:
        """Return the ids of the sessions that the clients hold."""
        return {client.session.id for client in self._clients}

    def read_only_zxids(self) -> dict[int, int]:
        """Return the last zxid seen by each client that accepts a read-only member, by session id."""
        sessions = [client.session for client in self._clients]
        return {session.id: session.last_zxid for session in sessions if session.accepts_read_only}

    @property
    def expiries(self) -> int:
        """The number of session expirations that clients have seen."""
        return sum(operation.name == "expired" for operation in self.history.operations)

    def state(self) -> str:
        return ", ".join(
            f"{client.name} {'connected' if client.ready else 'away'} {client.session.outstanding} open"
            for client in self._clients
        )
