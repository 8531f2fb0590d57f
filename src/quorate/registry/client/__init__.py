"""Clients of the service registry: ``aio.Client`` for asyncio, ``sync.Client`` for everyone else; they work with Consul's agents as well."""

from quorate.registry.client.errors import LockTimeoutError, RegistryError, RequestRejectedError, UnreachableError
from quorate.registry.client.records import ServiceInstance

__all__ = ["LockTimeoutError", "RegistryError", "RequestRejectedError", "ServiceInstance", "UnreachableError"]
