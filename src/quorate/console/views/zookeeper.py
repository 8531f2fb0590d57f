"""The view of the znode tree, which is expanded along the path of the selected znode."""

import asyncio
from bisect import bisect_left
from typing import Final

from quorate.cluster.inspection.errors import AccessDeniedError, NotFoundError
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.console.language import _, counted
from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context, Summary, health

_LEVELS: Final = 4
"""The number of ancestors that the tree shows."""
_SIBLINGS: Final = 12
"""The maximum number of children that the tree shows under each ancestor."""


async def _synced(sources: Sources) -> ZooKeeperClient:
    """Return the client after a sync, because a member that is cut off serves old data until it notices."""
    client = require(sources.zookeeper)
    await client.sync()
    return client


async def summary(sources: Sources) -> Summary:
    root = await (await _synced(sources)).stat("/")
    count = root.num_children if root else 0
    return Summary(*health(0, ""), count, counted(count, "znode", "znodes"), _("below the root"))


async def znode(sources: Sources, query: Query) -> Context | bytes:
    client, path = await _synced(sources), query.text("path") or "/"
    if query.text("download"):
        return (await client.get(path)).data
    context: Context = {"path": path, "znode": None, "acl": None, "denied": ""}
    try:
        context["znode"] = await client.get(path)
        context["acl"] = await client.acl(path)
    except AccessDeniedError as error:
        context["denied"] = str(error)
    names = path.split("/")[1:] if path != "/" else []
    ancestors = ["/" + "/".join(names[:depth]) for depth in range(len(names))]
    page = query.page(await _children(client, path), str)
    levels = {path: await _rows(client, path, list(page.rows))}
    hidden = {}
    for ancestor, child in list(zip(ancestors, names, strict=True))[-_LEVELS:]:
        siblings = await _children(client, ancestor) or [child]
        first = max(min(bisect_left(siblings, child) - _SIBLINGS // 2, len(siblings) - _SIBLINGS), 0)
        levels[ancestor] = await _rows(client, ancestor, siblings[first : first + _SIBLINGS])
        hidden[ancestor] = max(len(siblings) - _SIBLINGS, 0)
    context |= {"levels": levels, "hidden": hidden, "top": [*ancestors[-_LEVELS:], path][0], "page": page}
    context["ancestors"] = list(zip(names[:-1], ancestors[1:], strict=True))[-20:]
    return context | {"title": names[-1]} if names else context


async def _children(client: ZooKeeperClient, path: str) -> list[str]:
    try:
        return await client.children(path)
    except AccessDeniedError:
        return []


async def _rows(client: ZooKeeperClient, parent: str, names: list[str]) -> list[Context]:
    async def row(name: str) -> Context:
        path = f"{parent.rstrip('/')}/{name}"
        try:
            stat = await client.stat(path)
        except AccessDeniedError, NotFoundError:
            stat = None
        return {"name": name, "path": path, "stat": stat}

    return await asyncio.gather(*map(row, names))
