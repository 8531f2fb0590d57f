"""Clients of the service registry: ``aio.Client`` for asyncio, and the blocking ``sync.Client``.

Both also work with Consul agents.
"""

from quorate.registry.client.errors import LockTimeoutError, RegistryError, RequestRejectedError, UnreachableError
from quorate.registry.client.records import ServiceInstance

# Earlier names of the exceptions, kept for compatibility.
NotAcquired = LockTimeoutError
Refused = RequestRejectedError
Unreachable = UnreachableError

__all__ = [
    "LockTimeoutError",
    "NotAcquired",
    "Refused",
    "RegistryError",
    "RequestRejectedError",
    "ServiceInstance",
    "Unreachable",
    "UnreachableError",
]
