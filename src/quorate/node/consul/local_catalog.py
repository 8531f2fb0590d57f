"""A Consul server's own catalog, as the console's source of services."""

import asyncio
from collections.abc import Sequence
from typing import Final

from quorate.cluster.inspection.errors import UnreachableError
from quorate.cluster.inspection.service_model import CheckInfo, InstanceInfo
from quorate.common.time_units import SECOND
from quorate.console.language import _
from quorate.servers.registry.registry import Registry
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import Instance, Node

_STALENESS: Final = 1 * SECOND


class LocalCatalog:
    """A ``ServiceSource`` that reads from memory. It applies no ACL, so the caller must check the client's token.

    Each call raises ``UnreachableError`` if no leader confirms that the catalog is current.
    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    async def _current(self) -> Catalog:
        synced: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._registry.service.read(lambda fresh: None if synced.done() else synced.set_result(fresh), _STALENESS)
        if not await synced:
            raise UnreachableError(_("this node has no leader"))
        return self._registry.catalog

    async def services(self) -> Sequence[str]:
        return sorted((await self._current()).services())

    async def instances(self, service: str) -> Sequence[InstanceInfo]:
        catalog = await self._current()
        return [_instance(instance, catalog.node_of(instance)) for instance in catalog.instances(service)]

    async def checks(self) -> Sequence[CheckInfo]:
        catalog = await self._current()
        of_nodes = [check for node in catalog.nodes().values() for check in _node_checks(node)]
        return [*of_nodes, *(check for instance in catalog.all().values() for check in _checks(instance))]


def _node_checks(node: Node) -> list[CheckInfo]:
    return [CheckInfo(check.name, check.status, check.output.strip(), node.name, "", "") for check in node.checks]


def _checks(one: Instance) -> list[CheckInfo]:
    return [
        CheckInfo(check.name, check.status, check.output.strip(), one.node, one.service, one.id) for check in one.checks
    ]


def _instance(one: Instance, node: Node) -> InstanceInfo:
    notes = [(name, text) for name, text in ((_("Source"), one.source), (_("Override"), one.override)) if text]
    status = one._replace(checks=(*node.checks, *one.checks)).health
    checks = [*_node_checks(node), *_checks(one)]
    return InstanceInfo(
        one.id, one.node, one.address or node.address, one.port, status, one.tags, one.meta, checks, notes
    )
