"""A registry node's own catalog, as the console's source of services."""

from collections.abc import Sequence

from quorate.inspection.service_model import CheckInfo, InstanceInfo
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.records import Instance


class LocalCatalog:
    """A ``ServiceSource`` that reads from memory. It applies no ACL, so the caller must check the client's token."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    async def services(self) -> Sequence[str]:
        return sorted(self._catalog.services())

    async def instances(self, service: str) -> Sequence[InstanceInfo]:
        return [_instance(instance) for instance in self._catalog.instances(service)]

    async def checks(self) -> Sequence[CheckInfo]:
        services = self._catalog.services().values()
        return [check for service in services for instance in service.instances for check in _checks(instance)]


def _checks(one: Instance) -> list[CheckInfo]:
    return [
        CheckInfo(check.name, check.status, check.output.strip(), one.node, one.service, one.id) for check in one.checks
    ]


def _instance(one: Instance) -> InstanceInfo:
    notes = [(name, text) for name, text in (("Source", one.source), ("Override", one.override)) if text]
    return InstanceInfo(one.id, one.node, one.address, one.port, one.health, one.tags, one.meta, _checks(one), notes)
