"""The search's support for Consul. Its store has the keys in Consul's key-value store."""

from collections.abc import Mapping

from quorate.cluster.inspection.consul import ConsulInspector, ConsulKey
from quorate.explore.common import payloads
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.services.store import Contents, Store, StoreBusyError
from quorate.explore.services.traits import Server, ServiceTraits


def _content(key: ConsulKey) -> bytes:
    return b"%d %s" % (key.flags, key.value)


class Consul(ServiceTraits):
    """Consul. A request with a path has the default footprint, which is the whole service."""

    usual_port = 8500
    variable = address_variables = "CONSUL_HTTP_ADDR"

    def create_store(self, server: Server) -> Store:
        return ConsulStore(server.variables)


class ConsulStore(Store):
    """The keys of one datacenter. Sessions and registrations belong to the running processes, and stay as they are."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        """Connect as the application does. Without its token, Consul would hide the keys and report no error."""
        self.client = ConsulInspector(variables["CONSUL_HOSTS"], token=variables.get("CONSUL_HTTP_TOKEN", ""))

    async def save(self) -> Contents:
        return {name: _content(key) for name, key in (await self._keys()).items()}

    async def restore(self, contents: Contents) -> None:
        present = await self._keys()
        for name in sorted(present.keys() | contents.keys()):
            found, saved = present.get(name), contents.get(name)
            index = found.modified if found else 0
            if saved is None:
                restored = await self.client.delete(name, index)
            elif found is None or _content(found) != saved:
                flags, _, value = saved.partition(b" ")
                restored = await self.client.put(name, value, index, int(flags))
            else:
                continue
            if not restored:
                raise StoreBusyError(f"cannot restore the Consul key {name}: the application is writing it")

    async def read(self) -> list[DataEntry]:
        keys = await self._keys()
        return [
            DataEntry(EntryKind.CONSUL_KEY, name, payloads.fields("value", key.value)) for name, key in keys.items()
        ]

    async def _keys(self) -> dict[str, ConsulKey]:
        return {key.key: key for key in await self.client.all_keys()}
