"""The search's support for ZooKeeper. Its store has the persistent znodes of an ensemble."""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from quorate.cluster.inspection.errors import NotFoundError
from quorate.cluster.inspection.zookeeper import Znode, ZooKeeperClient
from quorate.explore.common import payloads
from quorate.explore.common.data import NEW_ID, DataEntry, EntryKind
from quorate.explore.services.store import Contents, Store
from quorate.explore.services.traits import Server, ServiceTraits

_SEQUENCE_NUMBER: Final = re.compile(r"(?<!-[0-9a-f]{4}-[0-9a-f]{2})\d{10}(?=/|$)")
"""Ten digits at the end of a name, unless they are the end of a UUID."""


class ZooKeeper(ServiceTraits):
    """ZooKeeper. A request with a path has the default footprint, which is the whole service."""

    usual_port = 2181
    variable = address_variables = "ZOOKEEPER_HOSTS"
    upkeep = ("ping",)
    subscriptions = ("addWatch",)

    def create_store(self, server: Server) -> Store:
        return ZooKeeperStore(server.variables)


class ZooKeeperStore(Store):
    """One ensemble. Ephemeral znodes belong to the running processes, and are neither restored nor compared."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        """Connect as the application does, with the ``variables`` of ``ZooKeeperService.env``."""
        credentials = []
        if password := variables.get("ZOOKEEPER_PASSWORD"):
            credentials.append(("sasl", f"{variables['ZOOKEEPER_USERNAME']}:{password}".encode()))
        self._client = ZooKeeperClient(variables["ZOOKEEPER_HOSTS"], credentials=credentials)
        self._seed: Contents = {}
        self._folders: set[str] = set()
        """The empty znodes that have had children.

        They are never deleted, because a client recipe, such as a lock, creates its parent znode only once.
        """

    async def save(self) -> Contents:
        return {znode.path: znode.data for znode in await self._znodes()}

    async def restore(self, contents: Contents) -> None:
        self._seed = contents
        present = {znode.path: znode.data for znode in await self._znodes()}
        for path in reversed(present):
            if path not in self._seed and path not in self._folders:
                with suppress(NotFoundError):
                    await self._client.delete(path, recursive=True)
        for path, data in self._seed.items():
            if path not in present:
                await self._client.create(path, data)
            elif present[path] != data:
                await self._client.set(path, data)

    async def read(self) -> list[DataEntry]:
        present = {znode.path: znode.data for znode in await self._znodes()}
        # An empty znode in the seed may get children in any run, so it is reported only if it has been deleted.
        empty_in_seed = {path for path, data in self._seed.items() if not data}
        entries = [_entry(path, {"deleted": "true"}) for path in sorted(empty_in_seed - present.keys())]
        for path, data in present.items():
            if data or not (path in self._folders or path in empty_in_seed):
                entries.append(_entry(path, payloads.fields("data", data)))
        return entries

    async def close(self) -> None:
        await self._client.close()

    async def _znodes(self) -> list[Znode]:
        """Return the application's persistent znodes, parents first."""
        await self._client.sync()
        znodes = []
        for path in await self._client.descendants("/"):
            if path.split("/")[1] != "zookeeper":
                with suppress(NotFoundError):
                    znodes.append(await self._client.get(path))
        self._folders = {znode.path for znode in znodes if znode.stat.cversion and not znode.data}
        return [znode for znode in znodes if not znode.stat.ephemeral_owner]


def _entry(path: str, fields: dict[str, str]) -> DataEntry:
    return DataEntry(EntryKind.ZNODE, _SEQUENCE_NUMBER.sub(NEW_ID, path), fields)
