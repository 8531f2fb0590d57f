"""The ZooKeeper workload: every kind of request, on so few znodes that the clients conflict."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from lab.checkers.history import NEVER, Operation
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.zookeeper.client import ZooKeeperClient

REGISTERS: Final = ("/r0", "/r1", "/r2")
PARENTS: Final = ("/p0", "/p1")
EPHEMERALS: Final = ("/e0", "/e1", "/p0/e")
CHILDREN: Final = ("/p0/a", "/p0/b", "/p1/a")
CONTAINER: Final = "/box"
PATHS: Final = (*REGISTERS, *REGISTERS, *PARENTS, *EPHEMERALS, *CHILDREN, CONTAINER)
WATCHED: Final = ("/", *PARENTS, *REGISTERS, *EPHEMERALS, *CHILDREN)
"""The paths for persistent watches."""
OUTSTANDING_MAX: Final = 12
"""The maximum number of outstanding requests per client."""

_KINDS: Final = (
    *("set",) * 20,
    *("create",) * 12,
    *("sequential",) * 6,
    *("ephemeral",) * 8,
    *("delete",) * 10,
    *("get",) * 20,
    *("exists",) * 8,
    *("children",) * 8,
    *("multi",) * 8,
    *("sync",) * 6,
    "container",
    "close",
)

_WATCH_EVERY: Final = 10
"""The mean number of requests per persistent watch that is added."""


class ZooKeeperWorkload:
    """Generates random requests.

    Args:
        interval: the mean time between two requests over all clients, in nanoseconds.
        watch_stream: the stream that draws persistent watches, or None for no such watches.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        stream: RandomStream,
        clients: Sequence[ZooKeeperClient],
        interval: int,
        watch_stream: RandomStream | None = None,
    ) -> None:
        self._scheduler = scheduler
        self._watch_stream = watch_stream
        self._stream = stream
        self._clients = clients
        self._interval = interval
        self._active = True
        self._values = 0
        self._versions: dict[tuple[ZooKeeperClient, str], int] = {}
        """The last version of each znode that each client has seen."""

    def start(self) -> None:
        self._scheduler.after(self._stream.around(self._interval), self._next)
        if self._watch_stream is not None:
            self._watch(self._watch_stream)

    def quiesce(self) -> None:
        self._active = False

    def _next(self) -> None:
        if not self._active:
            return
        stream = self._stream
        client = stream.choice(self._clients)
        count = stream.between(2, 6) if stream.chance(0.2) else 1
        client.run_in_process(lambda: self._submit(client, count))
        self._scheduler.after(stream.around(self._interval * count), self._next)

    def _watch(self, stream: RandomStream) -> None:
        """Let a random client add a persistent watch, and schedule the next one."""
        if not self._active:
            return
        client, path, recursive = stream.choice(self._clients), stream.choice(WATCHED), stream.chance(0.5)

        def submit_request() -> None:
            if self._active and client.ready and client.session.outstanding < OUTSTANDING_MAX:
                client.submit("add_watch", path, {"recursive": recursive})

        client.run_in_process(submit_request)
        self._scheduler.after(stream.around(_WATCH_EVERY * self._interval), self._watch, stream)

    def _submit(self, client: ZooKeeperClient, count: int) -> None:
        for _ in range(count):
            if self._active and client.ready and client.session.outstanding < OUTSTANDING_MAX:
                getattr(self, f"_{self._stream.choice(_KINDS)}")(client)

    def seen(self, client: ZooKeeperClient, operation: Operation) -> None:
        """Remember the znode version from a successful operation."""
        result = operation.result
        stat = result.get("stat") if isinstance(result, dict) and operation.name in ("get", "set", "exists") else None
        if stat is not None:
            self._versions[client, operation.key] = stat["version"]

    # ---- requests

    def _data(self, client: ZooKeeperClient) -> str:
        """Return a unique value."""
        self._values += 1
        return f"{client.name} {self._values}"

    def _version(self, client: ZooKeeperClient, path: str) -> int:
        return -1 if self._stream.chance(0.4) else self._versions.get((client, path), 0)

    def _set(self, client: ZooKeeperClient) -> None:
        path = self._stream.choice(PATHS)
        client.submit("set", path, {"data": self._data(client), "version": self._version(client, path)})

    def _create(self, client: ZooKeeperClient) -> None:
        client.submit("create", self._stream.choice(PATHS), {"data": self._data(client)})

    def _sequential(self, client: ZooKeeperClient) -> None:
        parent = self._stream.choice(PARENTS)
        value = {"data": self._data(client), "sequential": True, "ephemeral": self._stream.chance(0.5)}
        client.submit("create", f"{parent}/s-", value)

    def _ephemeral(self, client: ZooKeeperClient) -> None:
        client.submit("create", self._stream.choice(EPHEMERALS), {"data": self._data(client), "ephemeral": True})

    def _container(self, client: ZooKeeperClient) -> None:
        client.submit("create", CONTAINER, {"data": self._data(client), "container": True})

    def _delete(self, client: ZooKeeperClient) -> None:
        path = self._stream.choice(PATHS)
        client.submit("delete", path, {"version": self._version(client, path)})

    def _get(self, client: ZooKeeperClient) -> None:
        client.submit("get", self._stream.choice(PATHS), {"watch": self._stream.chance(0.4)})

    def _exists(self, client: ZooKeeperClient) -> None:
        client.submit("exists", self._stream.choice(PATHS), {"watch": self._stream.chance(0.5)})

    def _children(self, client: ZooKeeperClient) -> None:
        path = self._stream.choice(("/", *PARENTS))
        client.submit("children", path, {"watch": self._stream.chance(0.5)})

    def _sync(self, client: ZooKeeperClient) -> None:
        path = self._stream.choice(REGISTERS)
        client.submit("sync", path, {})
        client.submit("get", path, {"watch": False})

    def _close(self, client: ZooKeeperClient) -> None:
        client.submit("close", None, {})

    def _multi(self, client: ZooKeeperClient) -> None:
        stream = self._stream
        ops: list[list[Any]] = []
        for _ in range(stream.between(1, 4)):
            path = stream.choice(PATHS)
            kind = stream.choice(("set", "set", "create", "delete", "check"))
            version = self._version(client, path)
            if kind == "set":
                ops.append([kind, path, {"data": self._data(client), "version": version}])
            elif kind == "create":
                sequential = stream.chance(0.3)
                value = {"data": self._data(client), "ephemeral": stream.chance(0.3), "sequential": sequential}
                ops.append([kind, path, value])
            else:
                ops.append([kind, path, {"version": version}])
        client.submit("multi", None, {"ops": ops})

    # ---- the end of a run

    def one_write(self) -> Callable[[], bool]:
        """Return a function to poll. It retries one write, and returns True once the write has succeeded."""
        submitted: list[Operation] = []
        waiting: list[int] = []

        def submit_request(client: ZooKeeperClient) -> None:
            waiting.clear()
            if client.ready:
                submitted.append(client.submit("set", "/", {"data": self._data(client), "version": -1}))

        def succeeded() -> bool:
            if submitted and submitted[-1].outcome == "ok":
                return True
            if not waiting and (not submitted or submitted[-1].finished != NEVER):
                connected = [client for client in self._clients if client.ready]
                if connected:
                    client = connected[0]
                    waiting.append(1)
                    client.run_in_process(lambda: submit_request(client))
            return False

        return succeeded
