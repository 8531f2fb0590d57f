"""The asyncio client of the registry. It uses Consul's HTTP API, so it works with Quorate and with Consul agents.

::

    async with Client("127.0.0.1:8500") as registry:
        async with await registry.register("web", port=80):
            async for instances in registry.watch("web"):
                print(instances)
"""

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

from quorate.clients.registry.errors import UnreachableError
from quorate.clients.registry.http import Response, Transport, escaped, parse_addresses, require_registry
from quorate.clients.registry.locks import Lock
from quorate.clients.registry.records import ServiceInstance, instances_of
from quorate.clients.registry.registration import Registration
from quorate.clients.registry.semaphores import Semaphore, holders
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.servers.registry.timings import QUERY_WAIT

log = logging.getLogger(__name__)


class Client:
    """Registers services, discovers instances and takes locks.

    Every call that sends a request raises ``UnreachableError`` if no member responds in time, and
    ``RequestRejectedError`` if a member rejects the request.

    Examples:
        >>> from quorate.clients.registry.aio import Client
        >>> async with Client(cluster.registry.hosts) as registry:
        ...     async with await registry.register("billing", port=8080, address="10.0.0.6"):
        ...         print([instance.address for instance in await registry.instances("billing")])
        ['10.0.0.6']
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        timeout: float = 5.0,
        tls: ssl.SSLContext | None = None,
        token: str = "",
    ) -> None:
        """Create a client. It connects only when a call needs to.

        Args:
            addresses: The "host:port" of agents, as a sequence or separated by commas. An instance belongs to the agent
                that registers it, so a program that registers one should name only the agent on its host.
            timeout: The timeout of each call, in seconds.
            tls: The context for HTTPS, or None for plain HTTP.
            token: The ACL token, if the members require one.

        Raises:
            UsageError: An address is malformed.
        """
        self.timeout = timeout
        self._transport = Transport(parse_addresses(addresses), tls, token)
        self._held: list[Registration | Lock] = []

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Deregister this client's registrations and release its locks."""
        held, self._held = self._held, []
        ends = [one.release() if isinstance(one, Lock) else one.deregister() for one in held]
        for error in await asyncio.gather(*ends, return_exceptions=True):
            if error is not None:
                raise error

    def _hold(self, one: Registration | Lock) -> None:
        self._held = [before for before in self._held if not before.ended] + [one]

    # ---- registration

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
        """Register a healthy instance, and send its heartbeats until it is deregistered.

        Args:
            service: The service name.
            port: The instance's port.
            address: The instance's address. The default is that of the agent's node.
            id: An ID that is unique on this host. The default has the form ``web-80``.
            tags: The instance's tags.
            meta: The instance's metadata.
            ttl: The instance turns critical after this many seconds without a heartbeat.
            deregister_after: A critical instance is removed after this many seconds; 0 means never.

        Returns:
            The registration. As a context manager, it deregisters the instance on exit.

        Raises:
            UsageError: ``service`` is empty, or ``ttl`` is not positive.
        """
        if ttl <= 0:
            raise UsageError(f"ttl is {ttl:g} s, expected more than 0")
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
        """Register an instance that stays until ``deregister`` is called, and return its ID.

        Args:
            service: The service name.
            port: The instance's port.
            address: The instance's address. The default is that of the agent's node.
            id: An ID that is unique on this host. The default has the form ``web-80``.
            tags: The instance's tags.
            meta: The instance's metadata.
            check: A Consul check definition that the agent runs, such as ``{"HTTP": url, "Interval": "5s"}``.
        """
        definition = definition_of(service, port, address, id, tags, meta) | ({"Check": dict(check)} if check else {})
        require_registry(await self._request("PUT", "/v1/agent/service/register", body=definition))
        return str(definition["ID"])

    async def deregister(self, id: str, *, node: str = "") -> bool:
        """Deregister the instance with this ID, and return whether it existed.

        By default, the instance is removed from the agent that gets the request. With ``node``, it is removed from that
        node in the catalog. If that node has an agent, that agent then registers the instance again.
        """
        if node:
            found = require_registry(await self._request("GET", f"/v1/catalog/node/{escaped(node)}")).json()
            if found is None or id not in found["Services"]:
                return False
            await self._request("PUT", "/v1/catalog/deregister", body={"Node": node, "ServiceID": id})
            return True
        name = escaped(id)
        if (await self._request("GET", f"/v1/agent/service/{name}")).missing:
            return False
        await self._request("PUT", f"/v1/agent/service/deregister/{name}")
        return True

    # ---- discovery

    async def services(self) -> Mapping[str, Sequence[str]]:
        """Return the tags of each service's instances, by service name."""
        found: dict[str, list[str]] = require_registry(await self._request("GET", "/v1/catalog/services")).json()
        return dict(sorted(found.items()))

    async def instances(self, service: str, *, healthy: bool = True) -> Sequence[ServiceInstance]:
        """Return the service's instances whose checks all pass, or all instances with ``healthy=False``."""
        return instances_of((await self._read(service, healthy)).json())

    async def watch(self, service: str, *, healthy: bool = True) -> AsyncIterator[Sequence[ServiceInstance]]:
        """Yield the result of ``instances`` now and after each change.

        Rapid changes may be merged, but the latest state is always delivered. If a member fails, the watch moves to
        another one and retries indefinitely. ``UnreachableError`` is raised only before the first result.
        """
        response = await self._read(service, healthy)
        last = instances_of(response.json())
        yield last
        while True:
            try:
                # Continue from the latest index even if it went down, because this client has seen that state.
                response = await self._read(service, healthy, max(response.index, 1))
            except UnreachableError as error:
                log.warning("watch of service %s: %s", service, error)
                continue
            found = instances_of(response.json())
            if found != last:
                last = found
                yield found

    # ---- locks

    async def lock(
        self, name: str, *, limit: int = 1, value: str = "", ttl: float = 15.0, wait: float | None = None
    ) -> Lock:
        """Acquire a lock. It is compatible with ``consul lock``.

        Args:
            name: The lock's name, which is a key prefix.
            limit: The number of clients that may hold the lock at once. All clients must use the same limit.
            value: The value that ``holders`` returns for this client, such as a leader's address. The default is this
                process's host name and PID.
            ttl: Roughly how many seconds after this client's death another can acquire the lock. Consul requires at
                least 10.
            wait: The maximum time to wait, in seconds, or None for no limit.

        Returns:
            The held lock. As a context manager, it is released on exit.

        Raises:
            LockTimeoutError: The lock did not become free within ``wait``.
            UsageError: ``name`` is invalid, or ``limit`` is below 1.
        """
        if limit < 1:
            raise UsageError(f"limit is {limit}, expected at least 1")
        lock = (
            Lock(self._transport, name, ttl, self.timeout, value)
            if limit == 1
            else Semaphore(self._transport, name, limit, ttl, self.timeout, value)
        )
        await lock.acquire(wait)
        self._hold(lock)
        return lock

    async def holders(self, name: str) -> Sequence[str]:
        """Return the values of the lock's current holders. Raises UsageError if ``name`` is invalid."""
        return await holders(self._transport, name, self.timeout)

    # ---- requests

    async def _request(self, method: str, path: str, body: object = None) -> Response:
        return await self._transport.request(method, path, body=body, seconds=self.timeout)

    async def _read(self, service: str, healthy: bool, index: int = 0) -> Response:
        query: dict[str, object] = {"passing": "1"} if healthy else {}
        if index:
            query["index"] = index
        path = f"/v1/health/service/{escaped(service)}"
        wait = QUERY_WAIT / SECOND if index else 0.0
        return require_registry(await self._transport.request("GET", path, query, seconds=self.timeout, wait=wait))


def definition_of(
    service: str, port: int, address: str, id_: str, tags: Sequence[str], meta: Mapping[str, str] | None
) -> dict[str, Any]:
    """Return the body for ``/v1/agent/service/register``. Raises UsageError if ``service`` is empty.

    Args:
        service: The service name.
        port: The instance's port, or 0.
        address: The instance's address, or "" for the host's.
        id_: The instance's ID, or "" to derive it from the name and the port.
        tags: The instance's tags.
        meta: The instance's metadata.
    """
    if not service:
        raise UsageError("the service name must not be empty")
    return {
        "Name": service,
        "ID": id_ or (f"{service}-{port}" if port else service),
        "Address": address,
        "Port": port,
        "Tags": list(tags),
        "Meta": dict(meta or {}),
    }
