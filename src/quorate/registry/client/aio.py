"""The client for asyncio. It speaks Consul's HTTP API, to members of Quorate or to Consul's agents.

async with Client("127.0.0.1:8500") as registry:
    async with await registry.register("web", port=80):
        async for instances in registry.watch("web"):
            print(instances)
"""

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final

from quorate.errors import UsageError
from quorate.registry.client.errors import UnreachableError
from quorate.registry.client.http import Response, Transport, escaped, parse_addresses, require_registry
from quorate.registry.client.locks import Lock
from quorate.registry.client.records import ServiceInstance, instances_of
from quorate.registry.client.registration import Registration
from quorate.registry.client.semaphores import Semaphore, holders

log = logging.getLogger(__name__)

_WAIT_SECONDS: Final = 30.0
"""A blocking read ends after so long: so a member that hangs is noticed."""


class Client:
    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        token: str = "",
    ) -> None:
        """``addresses``: ``host:port`` of as many members as may be asked; of Consul's agents only the one on this host. ``timeout``: seconds for each call.
        ``token``: for Consul's access control lists. Raises UsageError."""
        self.timeout = timeout
        self._transport = Transport(parse_addresses(addresses), tls, token)
        self._held: list[Registration | Lock] = []

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Deregister what is registered, and release what is locked. Raises Unreachable."""
        held, self._held = self._held, []
        ends = [one.release() if isinstance(one, Lock) else one.deregister() for one in held]
        for error in await asyncio.gather(*ends, return_exceptions=True):
            if error is not None:
                raise error

    def _hold(self, one: Registration | Lock) -> None:
        self._held = [before for before in self._held if not before.ended] + [one]

    # ---- registering

    async def register(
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
        """Register an instance, healthy from now on, and send its heartbeats until it is deregistered.

        ``address``: that of this host, as the members see it, if none is given. ``id``: one on each host; ``web-80`` if none is given. ``ttl``: seconds
        without a heartbeat after which it is critical. ``deregister_after``: seconds after which a critical one is removed (0: never).
        Raises Unreachable, Refused, UsageError.
        """
        if ttl <= 0:
            raise UsageError(f"a time to live of {ttl:g} s, expected more than 0")
        check: dict[str, Any] = {"TTL": f"{ttl:g}s"}
        if deregister_after:
            check["DeregisterCriticalServiceAfter"] = f"{deregister_after:g}s"
        definition = definition_of(service, port, address, id, tags, meta) | {"Check": check}
        registration = Registration(self._transport, definition, ttl, self.timeout)
        await registration.start()
        self._hold(registration)
        return registration

    async def define(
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
        """Register an instance that stays until ``deregister``; its id. ``check``: as Consul's API has it, run by the members: ``{"HTTP": url, "Interval": "5s"}``.

        Raises Unreachable, Refused.
        """
        definition = definition_of(service, port, address, id, tags, meta) | ({"Check": dict(check)} if check else {})
        require_registry(await self._request("PUT", "/v1/agent/service/register", body=definition))
        return str(definition["ID"])

    async def deregister(self, id: str) -> bool:
        """Whether there was one. Raises Unreachable, Refused."""
        name = escaped(id)
        if (await self._request("GET", f"/v1/agent/service/{name}")).missing:
            return False
        await self._request("PUT", f"/v1/agent/service/deregister/{name}")
        return True

    # ---- finding

    async def services(self) -> Mapping[str, Sequence[str]]:
        """The names of all services, each with the tags of its instances. Raises Unreachable, Refused."""
        found: dict[str, list[str]] = require_registry(await self._request("GET", "/v1/catalog/services")).json()
        return dict(sorted(found.items()))

    async def instances(self, service: str, *, healthy: bool = True) -> Sequence[ServiceInstance]:
        """Those whose checks all pass, or with ``healthy=False`` all. Raises Unreachable, Refused."""
        return instances_of((await self._read(service, healthy)).json())

    async def watch(self, service: str, *, healthy: bool = True) -> AsyncIterator[Sequence[ServiceInstance]]:
        """The instances now, and again after each change, as ``instances`` gives them. Changes that follow one another fast may come as one; the last state
        always comes. When a member fails, the watch goes on at another one, for as long as it takes.

        Raises Unreachable before the first state; Refused.
        """
        response = await self._read(service, healthy)
        last = instances_of(response.json())
        yield last
        while True:
            try:
                # an index below the one before is taken as it is: the state that came with it was seen
                response = await self._read(service, healthy, max(response.index, 1))
            except UnreachableError as error:
                log.warning("watch of service %s: %s", service, error)
                continue
            found = instances_of(response.json())
            if found != last:
                last = found
                yield found

    # ---- locking

    async def lock(
        self, name: str, *, limit: int = 1, value: str = "", ttl: float = 15.0, wait: float | None = None
    ) -> Lock:
        """Hold the lock ``name``, which excludes ``consul lock`` as well. ``ttl``: how soon another client may have it after this one has died, about;
        Consul wants 10 s or more. ``wait``: seconds, None for as long as it takes. ``limit``: so many clients may have it at once, all with the same limit.
        ``value``: what ``holders`` tells others, such as an address: so a lock elects a leader. This process' host and number if none is given.

        Raises NotAcquired, Unreachable, Refused, UsageError.
        """
        if limit < 1:
            raise UsageError(f"a limit of {limit}, expected at least 1")
        lock = (
            Lock(self._transport, name, ttl, self.timeout, value)
            if limit == 1
            else Semaphore(self._transport, name, limit, ttl, self.timeout, value)
        )
        await lock.acquire(wait)
        self._hold(lock)
        return lock

    async def holders(self, name: str) -> Sequence[str]:
        """The values of those who hold the lock now: none, the leader's, or up to its limit. Raises Unreachable, Refused, UsageError."""
        return await holders(self._transport, name, self.timeout)

    # ---- asking

    async def _request(self, method: str, path: str, body: object = None) -> Response:
        return await self._transport.request(method, path, body=body, seconds=self.timeout)

    async def _read(self, service: str, healthy: bool, index: int = 0) -> Response:
        query: dict[str, object] = {"passing": "1"} if healthy else {}
        if index:
            query["index"] = index
        path = f"/v1/health/service/{escaped(service)}"
        wait = _WAIT_SECONDS if index else 0.0
        return require_registry(await self._transport.request("GET", path, query, seconds=self.timeout, wait=wait))


def definition_of(
    service: str, port: int, address: str, id_: str, tags: Sequence[str], meta: Mapping[str, str] | None
) -> dict[str, Any]:
    """As Consul's ``agent/service/register`` takes it. Raises UsageError."""
    if not service:
        raise UsageError("a service needs a name")
    return {
        "Name": service,
        "ID": id_ or (f"{service}-{port}" if port else service),
        "Address": address,
        "Port": port,
        "Tags": list(tags),
        "Meta": dict(meta or {}),
    }
