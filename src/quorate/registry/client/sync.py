"""The client without asyncio: the same calls, blocking. Any thread may use a client; each client's loop has a thread, which sends the heartbeats.

    with Client("127.0.0.1:8500") as registry, registry.register("web", port=80):
        for instances in registry.watch("web"):
            print(instances)

After a fork, the child can use the client too. Registrations, locks and watches stay with the process that began them.
"""

import os
import ssl
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from quorate.registry.client import aio, locks, registration
from quorate.registry.client.errors import RegistryError
from quorate.registry.client.records import ServiceInstance
from quorate.runtime.loop_thread import LoopThread

Value = TypeVar("Value")


class Registration:
    """As ``registration.Registration``."""

    def __init__(self, client: "Client", inner: registration.Registration) -> None:
        self.id = inner.id
        self._client = client
        self._inner = inner

    def report(self, status: str, output: str = "") -> None:
        self._client.run(self._inner.report(status, output))

    def deregister(self) -> None:
        self._client.run(self._inner.deregister())

    def __enter__(self) -> "Registration":
        return self

    def __exit__(self, *exc: object) -> None:
        self.deregister()


class Lock:
    """As ``locks.Lock``."""

    def __init__(self, client: "Client", inner: locks.Lock) -> None:
        self.name = inner.name
        self.token = inner.token
        self._client = client
        self._inner = inner

    @property
    def lost(self) -> bool:
        return self._inner.lost.is_set()

    def release(self) -> None:
        self._client.run(self._inner.release())

    def __enter__(self) -> "Lock":
        return self

    def __exit__(self, *exc: object) -> None:
        self.release()


class Client:
    """See ``aio.Client`` for what the calls do and raise."""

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

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def run(self, work: Coroutine[Any, Any, Value]) -> Value:
        """Carry out ``work`` on this client's loop. Raises RegistryError if the client is closed."""
        return self._thread.run(work)

    def close(self) -> None:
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
        return self.run(
            self._inner.define(service, port=port, address=address, id=id, tags=tags, meta=meta, check=check)
        )

    def deregister(self, id: str) -> bool:
        return self.run(self._inner.deregister(id))

    def services(self) -> Mapping[str, Sequence[str]]:
        return self.run(self._inner.services())

    def instances(self, service: str, *, healthy: bool = True) -> Sequence[ServiceInstance]:
        return self.run(self._inner.instances(service, healthy=healthy))

    def watch(self, service: str, *, healthy: bool = True) -> Iterator[Sequence[ServiceInstance]]:
        """Blocks between states; closing the iterator ends the watch."""
        states = self._inner.watch(service, healthy=healthy)
        process = os.getpid()
        try:
            while True:
                if os.getpid() != process:
                    raise RegistryError("this watch was begun by the process that this one was forked from")
                yield self.run(_next(states))
        finally:
            if os.getpid() == process and not self._thread.closed:
                self.run(_close(states))

    def lock(self, name: str, *, limit: int = 1, value: str = "", ttl: float = 15.0, wait: float | None = None) -> Lock:
        return Lock(self, self.run(self._inner.lock(name, limit=limit, value=value, ttl=ttl, wait=wait)))

    def holders(self, name: str) -> Sequence[str]:
        return self.run(self._inner.holders(name))


async def _next(states: Any) -> Sequence[ServiceInstance]:
    found: Sequence[ServiceInstance] = await anext(states)
    return found


async def _close(states: Any) -> None:
    await states.aclose()
