"""A registry node's own catalog, as the console's source of services."""

import asyncio
from collections.abc import Sequence
from typing import Final

from quorate.common.environment import MILLISECOND
from quorate.inspection.errors import UnreachableError
from quorate.inspection.service_model import CheckInfo, InstanceInfo
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.records import Instance
from quorate.registry.registry import Registry

_STALENESS: Final = 1000 * MILLISECOND


class LocalCatalog:
    """A ``ServiceSource`` that reads from memory. It applies no ACL, so the caller must check the client's token.

    Each call raises ``UnreachableError`` if the ensemble cannot confirm that the catalog is current.
    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    async def _current(self) -> Catalog:
        synced: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._registry.sync_read(lambda fresh: None if synced.done() else synced.set_result(fresh), _STALENESS)
        if not await synced:
            raise UnreachableError("this node cannot reach its ZooKeeper ensemble, or has not loaded the catalog yet")
        return self._registry.catalog

    async def services(self) -> Sequence[str]:
        return sorted((await self._current()).services())

    async def instances(self, service: str) -> Sequence[InstanceInfo]:
        return [_instance(instance) for instance in (await self._current()).instances(service)]

    async def checks(self) -> Sequence[CheckInfo]:
        services = (await self._current()).services().values()
        return [check for service in services for instance in service.instances for check in _checks(instance)]


def _checks(one: Instance) -> list[CheckInfo]:
    return [
        CheckInfo(check.name, check.status, check.output.strip(), one.node, one.service, one.id) for check in one.checks
    ]


def _instance(one: Instance) -> InstanceInfo:
    notes = [(name, text) for name, text in (("Source", one.source), ("Override", one.override)) if text]
    return InstanceInfo(one.id, one.node, one.address, one.port, one.health, one.tags, one.meta, _checks(one), notes)
