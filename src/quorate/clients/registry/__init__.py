"""Clients of the service registry: ``aio.Client`` for asyncio, and the blocking ``sync.Client``.

Both also work with Consul agents.
"""

from quorate.clients.registry.errors import LockTimeoutError, RegistryError, RequestRejectedError, UnreachableError
from quorate.clients.registry.records import ServiceInstance

__all__ = [
    "LockTimeoutError",
    "RegistryError",
    "RequestRejectedError",
    "ServiceInstance",
    "UnreachableError",
]
