"""The blocking client of the registry, with the same calls as ``aio.Client``.

For example::

    with Client("127.0.0.1:8500") as registry, registry.register("web", port=80):
        for instances in registry.watch("web"):
            print(instances)

Any thread may use a client. Each client runs an event loop in its own thread, which sends the heartbeats.

After a fork, the child can use the client too. Registrations, locks and watches stay with the process that started
them.
"""

import os
import ssl
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from quorate.clients.registry import aio, locks, registration
from quorate.clients.registry.errors import RegistryError
from quorate.clients.registry.records import ServiceInstance
from quorate.runtime.loop_thread import LoopThread

Value = TypeVar("Value")


class Registration:
    """The blocking form of ``registration.Registration``."""

    def __init__(self, client: Client, inner: registration.Registration) -> None:
        self.id = inner.id
        self._client = client
        self._inner = inner

    def report(self, status: str, output: str = "") -> None:
        """Set the status that heartbeats report: "passing", "warning" or "critical". ``output`` is the reason."""
        self._client.run(self._inner.report(status, output))

    def deregister(self) -> None:
        """Stop the heartbeats and deregister the instance."""
        self._client.run(self._inner.deregister())

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *exc: object) -> None:
        self.deregister()


class Lock:
    """The blocking form of ``locks.Lock``. ``token`` is the fencing token.

    Examples:
        >>> from quorate.clients.registry.sync import Client
        >>> with Client(cluster.registry.hosts) as registry, registry.lock("nightly-report", wait=60):
        ...     print(len(registry.holders("nightly-report")))
        1
    """

    def __init__(self, client: Client, inner: locks.Lock) -> None:
        self.name = inner.name
        self.token = inner.token
        self._client = client
        self._inner = inner

    @property
    def lost(self) -> bool:
        """Whether another client may soon hold the lock."""
        return self._inner.lost.is_set()

    def release(self) -> None:
        """Release the lock."""
        self._client.run(self._inner.release())

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, *exc: object) -> None:
        self.release()


class Client:
    """The blocking client. See ``aio.Client`` for the arguments and errors of each call.

    Examples:
        >>> from quorate.clients.registry.sync import Client
        >>> with Client(cluster.registry.hosts) as registry, registry.register("web", port=80, address="10.0.0.5"):
        ...     print([instance.address for instance in registry.instances("web")])
        ['10.0.0.5']
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        token: str = "",
    ) -> None:
        self._inner = aio.Client(addresses, timeout=timeout, tls=tls, token=token)
        self._thread = LoopThread("quorate-registry-client", partial(RegistryError, "this client is closed"))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def run(self, work: Coroutine[Any, Any, Value]) -> Value:
        """Run ``work`` on this client's event loop and return its result. Raises RegistryError if it is closed."""
        return self._thread.run(work)

    def close(self) -> None:
        """Deregister this client's registrations, release its locks and stop its thread."""
        self._thread.close(self._inner.close)

    def register(
        self,
        service: str,
        *,
        port: int = 0,
        address: str = "",
        id: str = "",
        tags: Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        ttl: float = 10.0,
        deregister_after: float = 0.0,
    ) -> Registration:
        """Register a healthy instance, and send heartbeats until it is deregistered. See ``aio.Client.register``."""
        registered = self._inner.register(
            service,
            port=port,
            address=address,
            id=id,
            tags=tags,
            meta=meta,
            ttl=ttl,
            deregister_after=deregister_after,
        )
        return Registration(self, self.run(registered))

    def define(
        self,
        service: str,
        *,
        port: int = 0,
        address: str = "",
        id: str = "",
        tags: Sequence[str] = (),
        meta: Mapping[str, str] | None = None,
        check: Mapping[str, Any] | None = None,
    ) -> str:
        """Register an instance that stays until it is deregistered, and return its ID. See ``aio.Client.define``."""
        return self.run(
            self._inner.define(service, port=port, address=address, id=id, tags=tags, meta=meta, check=check)
        )

    def deregister(self, id: str, *, node: str = "") -> bool:
        """Deregister the instance with this ID at the agent or on ``node``, and return whether it existed."""
        return self.run(self._inner.deregister(id, node=node))

    def services(self) -> Mapping[str, Sequence[str]]:
        """Return the tags of each service's instances, by service name."""
        return self.run(self._inner.services())

    def instances(self, service: str, *, healthy: bool = True) -> Sequence[ServiceInstance]:
        """Return the service's instances whose checks all pass, or all instances with ``healthy=False``."""
        return self.run(self._inner.instances(service, healthy=healthy))

    def watch(self, service: str, *, healthy: bool = True) -> Iterator[Sequence[ServiceInstance]]:
        """Yield the instances now and after each change. Closing the iterator ends the watch."""
        states = self._inner.watch(service, healthy=healthy)
        process = os.getpid()
        try:
            while True:
                if os.getpid() != process:
                    raise RegistryError("this watch was started by the parent process, before the fork")
                yield self.run(_next(states))
        finally:
            if os.getpid() == process and not self._thread.closed:
                self.run(_close(states))

    def lock(self, name: str, *, limit: int = 1, value: str = "", ttl: float = 15.0, wait: float | None = None) -> Lock:
        """Acquire a lock, waiting up to ``wait`` seconds. See ``aio.Client.lock``."""
        return Lock(self, self.run(self._inner.lock(name, limit=limit, value=value, ttl=ttl, wait=wait)))

    def holders(self, name: str) -> Sequence[str]:
        """Return the values of the lock's current holders."""
        return self.run(self._inner.holders(name))


async def _next(states: Any) -> Sequence[ServiceInstance]:
    found: Sequence[ServiceInstance] = await anext(states)
    return found


async def _close(states: Any) -> None:
    await states.aclose()
